//! `quorate`.

use std::{
    fmt::Display,
    hash::Hash,
    path::PathBuf,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use quorate::{
    clock::BootInstant,
    metrics::{Labels, Metrics, OtelRecorder, Recorder},
    retry::{RetryBudget, Verdict, retry_within},
    *,
};
use quorate_proto::v1;
use tokio::task::JoinHandle;

use super::{any, future};

api! {
    (it: Admin, text: impl Into<String>, file: impl Into<PathBuf>, user: impl Into<Vec<u8>>) {
        it.tls(Tls::new()) => Admin;
        it.token(text) => Admin;
        it.token_file(file) => Admin;
        it.user(user) => Admin;
    }
    (it: &Admin, text: &str, members: impl IntoIterator<Item = (u32, String)>) {
        it.backup().await => Result<Backup>;
        it.finish_upgrade().await => Result<FinishedUpgrade>;
        it.access().await => Result<AccessInfo>;
        it.set_access(text, Some(1u64)).await => Result<u64>;
        it.can(text, text, text).await => Result<Option<String>>;
        it.issue_token(text).await => Result<String>;
        it.end_tokens(text, Some(text)).await => Result<u32>;
        it.enroll(vec![0u8], vec![0u8]).await => Result<Vec<Vec<u8>>>;
        it.members().await => Result<Seats>;
        it.change_members(members, 1u64).await => Result<u64>;
    }
    (it: &mut Backup) {
        (it.zxid(), it.bytes()) => (u64, u64);
        it.next().await => Result<Option<Bytes>>;
    }
    (it: ClientBuilder, seeds: impl IntoSeeds, text: impl Into<String>, file: impl Into<PathBuf>, to: impl Recorder) {
        it.fallback(seeds).connect_within(Duration::ZERO).one_ensemble(true) => ClientBuilder;
        it.recorder(to).tls(Tls::from_env()).token(text).token_file(file) => ClientBuilder;
        Client::from_env() => ClientBuilder;
    }
    (it: &Client, path: &str, text: impl Into<String>, local: impl Future<Output = u8>) {
        it.holdings() => Vec<Holding>;
        it.declare("kind", path, text) => Declared;
        it.metrics() => &Metrics;
        it.spawn_keeper(async { 0u8 }) => JoinHandle<u8>;
        it.unowned() => Client;
        future(it.sleep(Duration::ZERO)) => ();
        it.within(Duration::ZERO, local).await => Option<u8>;
        future(it.watch(path).once_deleted_among()) => Result<Option<Vec<String>>>;
    }
    (it: &Metrics, labels: &[(&'static str, &str)]) {
        it.count("name", labels) => ();
        it.gauge("name", 1u64, labels) => ();
        it.observe("name", Duration::ZERO, labels) => ();
        OtelRecorder::new(any()) => OtelRecorder;
    }
    (a: impl Into<PathBuf>, b: impl Into<PathBuf>, c: impl Into<PathBuf>) {
        Tls::new().ca(a).certificate(b, c) => Tls;
    }
    (now: BootInstant, guard: ReleaseOnDrop, declared: &Declared, policy: &RetryPolicy, budget: &RetryBudget) {
        now.reading() => Duration;
        guard.instead(Release::node("/a").and(Release::node("/b"))) => ReleaseOnDrop;
        declared.set_detail(String::new()) => ();
        retry_within(policy, Some(budget), |_: &u8| Verdict::Permanent, || async { Ok(()) }).await => Result<(), u8>;
    }
    (message: String, problem: TlsProblem, status: &MemberStatus) {
        Error::Busy { message } => Error;
        Error::NotPermitted { message } => Error;
        Error::Refused { message } => Error;
        Error::Tls { problem, message } => Error;
        problem => quorate_tls::Problem;
        [LostReason::Disregarded.name(), LostReason::OtherEnsemble.name()] => [&'static str; 2];
        ChangeReason::Returning => ChangeReason;
        [AccessMode::Off, AccessMode::Trial, AccessMode::On, v1::AccessMode::On.into()] => [AccessMode; 4];
        (v1::Token::default().into(), v1::Role::Leader.into()) => (TokenInfo, Role);
    }
}

fields! {
    MemberStatus {
        may_fail: Option<u32>, warnings: Vec<String>, doors: Vec<DoorInfo>, level: u32, clock: SystemTime,
        slowest_flush: Duration, upstream: Option<String>, hops: u32, fed: u32,
    }
    MemberInfo {
        up: Option<bool>, trouble: Option<String>, role: Role, zxid: Option<u64>, ready: Option<bool>,
        version: Option<String>, disk_free_bytes: Option<u64>,
    }
    DoorInfo { name: String, connections: u64, connections_max: u64, turned_away: u64 }
    AccessInfo { mode: AccessMode, rules: String, version: u64, tokens: Vec<TokenInfo> }
    TokenInfo { name: String, id: String, since: SystemTime }
    FinishedUpgrade { level: u32, level_before: u32 }
    Holding { kind: &'static str, path: String, detail: String, since: SystemTime }
    Seats { seats: Vec<Seat>, version: u64 }
    Seat { id: u32, peer_address: String, wanted: bool, voter: bool, waits_for: Option<String> }
}

implements! {
    [Clone + Eq] for AccessInfo, TokenInfo, DoorInfo, Seat, Seats;
    [Clone + Eq + Display] for Holding;
    [Copy + Eq] for FinishedUpgrade;
    [Copy + Eq + Hash] for AccessMode, TlsProblem;
    [Clone + Default] for Metrics, Tls;
    [Recorder] for OtelRecorder, MyRecorder;
    [] for Backup, Declared;
}

#[derive(Debug)]
struct MyRecorder;

impl Recorder for MyRecorder {
    fn count(&self, _: &'static str, _: Labels<'_>) {}
    fn gauge(&self, _: &'static str, _: u64, _: Labels<'_>) {}
    fn observe(&self, _: &'static str, _: Duration, _: Labels<'_>) {}
}
