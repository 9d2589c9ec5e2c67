//! `quorate_sidecar`, with the test kit. The hidden `internal` module is not public API.

use std::{error::Error, net::SocketAddr, path::PathBuf, str::FromStr, time::Duration};

use quorate_sidecar::{
    testing::{TestEnsemble, TestEnsembleBuilder, TestStatus, is_free},
    *,
};

api! {
    (it: &Config, tls: &Tls, feed: &Feed, address: Address, directory: impl Into<PathBuf>) {
        [it.check_with(tls), it.check_joining(tls, true)] => [Result<Vec<CheckWarning>, CheckError>; 2];
        Config::observer(directory) => Config;
        [it.is_observer(), tls.is_on()] => [bool; 2];
        tls.warnings() => Vec<String>;
        Feed::new(address) => Feed;
        feed.check(it, tls) => Result<Option<CheckWarning>, CheckError>;
    }
    (it: BuildOptions, join: impl IntoIterator<Item = Address>, feed: impl Into<Option<Feed>>, bytes: impl Into<Option<usize>>) {
        it.join(join).feed(feed).audit(Audit::default()).tls(Tls::default()).reconfig(true) => BuildOptions;
        it.zookeeper_request_bytes_max(bytes).snapshot_log_bytes(1u64).segment_bytes(1u32) => BuildOptions;
    }
    (config: Config, options: BuildOptions, reason: &str) {
        Sidecar::build_with(config, options).await => Result<Running, SidecarError>;
        Sidecar::check(&config, &options).await => Result<(), SidecarError>;
        Sidecar::replace_disk(&config, &options, reason).await => Result<bool, SidecarError>;
        raise_open_files() => ();
    }
    (it: Running) {
        (it.is_live(), it.feed_address()) => (bool, Option<SocketAddr>);
        it.shutdown_within(Duration::ZERO).await => ();
        it.shutdown_with_all().await => ();
        it.shutdown_removed().await => ();
    }
    (it: TestEnsembleBuilder, ensemble: &TestEnsemble) {
        it.observers(1u8).feed_max(1usize).leave_within(Duration::ZERO) => TestEnsembleBuilder;
        ensemble.observers().next() => Option<u8>;
        is_free(1u16) => bool;
    }
    () {
        [SidecarError::Removed(String::new()), SidecarError::Tls(String::new())] => [SidecarError; 2];
        [Audited::Off, Audited::Access, Audited::Writes, Audited::All] => [Audited; 4];
        [ClientAuth::Certificate, ClientAuth::Required, ClientAuth::Optional] => [ClientAuth; 3];
    }
}

fields! {
    Audit { what: Option<Audited>, file: Option<PathBuf> }
    Feed { address: Address, observers_max: usize, admitted: Vec<String> }
    Tls {
        authority: Option<PathBuf>, certificate: Option<PathBuf>, key: Option<PathBuf>, ca: Option<PathBuf>,
        peer_ca: Option<PathBuf>, crl: Option<PathBuf>, names: Vec<String>, zookeeper_addr: Option<Address>,
        only: bool, client_auth: ClientAuth, operators: Vec<String>, jwt_keys: Option<PathBuf>,
        jwt_issuer: Option<String>, jwt_audience: Option<String>,
    }
    TestStatus { hops: u32, upstream: Option<u8> }
}

implements! {
    [Clone + Eq + Default] for Audit, Tls;
    [Clone + Eq] for Feed;
    [Clone + Default] for BuildOptions;
    [Copy + Ord + FromStr<Err = NotAudited> + serde::de::DeserializeOwned] for Audited;
    [Copy + Eq + Default + FromStr<Err = NotAClientAuth> + serde::de::DeserializeOwned] for ClientAuth;
    [Clone + Eq + Error] for NotAudited, NotAClientAuth;
}
