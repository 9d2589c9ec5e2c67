//! The settings of `quorate serve`. Each is taken from the last of these that has it: default, zoo.cfg, file, environment,
//! flag.
//!
//! clap (flags, environment), serde (file) and [`zoo_cfg`] parse the settings; [`Settings`] is the typed and checked result.

use std::{path::Path, time::Duration};

use quorate_sidecar::{
    CheckError, CheckWarning, Feed, Jwt, Settings, Voters,
    internal::{AvailableMemory, IncompleteJwt, MemoryLimit},
};
use quorate_tree::MemberId;

use crate::telemetry::{self, LogFormat};

mod effective;
mod environment;
mod file;
mod file_mode;
mod gateway;
mod layer;
mod network;
mod printable;
mod secret;
mod zoo_cfg;

pub(crate) use effective::{Effective, Variables};
pub(crate) use environment::{bare, path, typed};
use file::FileError;
pub(crate) use layer::Layer;
pub(crate) use secret::secret;
use zoo_cfg::ZooCfgError;

/// All settings of the process.
#[derive(Debug)]
pub(crate) struct Resolved {
    pub(crate) settings: Settings,
    pub(crate) gateway: quorate_gateway::Settings,
    /// How long a member that is shutting down serves clients with no other endpoint, if set.
    pub(crate) leave_within: Option<Duration>,
    pub(crate) telemetry: telemetry::Options,
    pub(crate) warnings: Vec<CheckWarning>,
    /// Notes about the zoo.cfg, one line each.
    pub(crate) notes: Vec<String>,
    available_memory: Option<AvailableMemory>,
    /// The name and contents of each source, highest precedence first.
    layers: Vec<(String, Layer)>,
}

impl Resolved {
    /// A warning if the memory limit does not protect the process from being killed.
    pub(crate) fn memory_warning(&self) -> Option<String> {
        let Some(limit) = self.settings.memory_limit.map(MemoryLimit) else {
            return Some(
                "cannot detect the available memory, so the tree can grow without limit; set --memory-limit".into(),
            );
        };
        let AvailableMemory { limit: available, source } = self.available_memory.as_ref()?;
        (limit > *available).then(|| {
            format!(
                "the memory limit of {limit} exceeds the {available} available to this process ({source}), so it may be \
                 killed under load; give it more memory, or lower --memory-limit"
            )
        })
    }
}

/// Why a member cannot start with these settings.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConfigError {
    /// The configuration file is invalid.
    #[error(transparent)]
    File(#[from] FileError),
    /// The zoo.cfg is invalid.
    #[error(transparent)]
    ZooCfg(#[from] ZooCfgError),
    /// A required setting is missing.
    #[error(
        "cannot start the server: {what} is not set; pass --{flag}, set {env}, or set `{key}` in the configuration file"
    )]
    Missing {
        /// What the setting is.
        what: &'static str,
        /// The flag for it.
        flag: &'static str,
        /// The environment variable for it.
        env: &'static str,
        /// The key for it in the file.
        key: &'static str,
    },
    /// Only a file can set this, because clap rejects empty paths.
    #[error("cannot start the server: `data_dir` is empty in the configuration file; set it, or pass --data-dir")]
    EmptyDataDir,
    /// Without certificates, observers cannot be identified.
    #[error(
        "cannot start the server: --feed-to requires TLS, because observers are identified by their certificates; \
         enable TLS with --tls-authority or --tls-cert, or remove --feed-to"
    )]
    FeedToWithoutTls,
    /// Only some of the JWT settings are set.
    #[error("cannot start the server: {0}")]
    Jwt(#[from] IncompleteJwt),
    /// The settings contradict each other.
    #[error("cannot start the server: {0}")]
    Check(#[from] CheckError),
}

/// Merges the layers and validates the result.
pub(crate) fn resolve(
    flags_and_env: Layer,
    file: Option<&Path>,
    zoo_cfg: Option<&Path>,
) -> Result<Resolved, ConfigError> {
    let mut layers = vec![
        ("flag".to_owned(), flags_and_env),
        ("environment RUST_LOG".into(), Layer { log_level: telemetry::log_level_of_env(), ..Layer::default() }),
        (
            "environment OTEL_EXPORTER_OTLP_*".into(),
            Layer { otlp_endpoint: telemetry::otlp_endpoint_of_env(), ..Layer::default() },
        ),
    ];
    if let Some(path) = file {
        layers.push((format!("file {}", path.display()), file::read(path)?));
    }
    let mut layer = layers.iter().fold(Layer::default(), |above, (_, below)| above.over(below.clone()));
    let mut notes = Vec::new();
    let mut zookeeper_request_bytes_max = None;
    let mut stores = zoo_cfg::Stores::default();
    if let Some(path) = zoo_cfg {
        let zoo = zoo_cfg::read(path, &layer)?;
        layers.push((format!("zoo.cfg {}", path.display()), zoo.layer.clone()));
        layer = layer.over(zoo.layer);
        stores = zoo.stores;
        notes = zoo.notes;
        zookeeper_request_bytes_max = zoo.request_bytes_max;
    }
    let available_memory = AvailableMemory::detect();
    if let Some(AvailableMemory { limit, source }) = &available_memory {
        let detected = Layer { memory_limit: Some(MemoryLimit::MIN.max(*limit)), ..Layer::default() };
        layers.push((source.clone(), detected.clone()));
        layer = layer.over(detected);
    }
    let leave_within = layer.leave_within_ms.map(Duration::from_millis);
    let gateway = gateway::settle(&layer);
    let (mut settings, telemetry) = settle(layer.clone())?;
    stores.apply(&mut settings.tls);
    settings.zookeeper.request_bytes_max = zookeeper_request_bytes_max;
    if zoo_cfg.is_some() {
        // ZooKeeper has no such ports, and the defaults would collide between members on one host.
        settings.listeners.client_addr = layer.client_addr;
        settings.listeners.admin_addr = layer.admin_addr;
        let Settings { id, ensemble, storage, .. } = &settings;
        notes.insert(0, format!("member {id} of {}, data in {}", ensemble.voters, storage.data_dir.display()));
    }
    if settings.ensemble.feed.as_ref().is_some_and(|feed| !feed.admitted.is_empty()) && !settings.tls.is_on() {
        return Err(ConfigError::FeedToWithoutTls);
    }
    let warnings = settings.check()?;
    Ok(Resolved { settings, gateway, leave_within, telemetry, warnings, notes, available_memory, layers })
}

/// Fills in the defaults.
fn settle(layer: Layer) -> Result<(Settings, telemetry::Options), ConfigError> {
    let missing = |what, flag, env, key| ConfigError::Missing { what, flag, env, key };
    // With --ensemble, a missing id is a mistake and does not mean an observer.
    let observes = layer.join.as_ref().is_some_and(|join| !join.is_empty()) && layer.ensemble.is_none();
    let id = layer.id.or(observes.then_some(MemberId::OBSERVER.0));
    let id = id.ok_or_else(|| missing("the member ID", "id N", "QUORATE_ID", "id"))?;
    let data_dir =
        layer.data_dir.ok_or_else(|| missing("the data directory", "data-dir DIR", "QUORATE_DATA_DIR", "data_dir"))?;
    if data_dir.as_os_str().is_empty() {
        return Err(ConfigError::EmptyDataDir);
    }
    let voters = layer
        .ensemble
        .or_else(|| layer.join.as_ref().map(|_| Voters::default()))
        .ok_or_else(|| missing("the member list", "ensemble 1=HOST:PORT,2=...", "QUORATE_ENSEMBLE", "[ensemble]"))?;
    let mut settings = Settings::new(MemberId(id), data_dir, voters);
    let Settings { ensemble, listeners, zookeeper, sessions, tls, auth, .. } = &mut settings;
    let millis = |ms: Option<u64>| ms.map(Duration::from_millis);

    set(&mut ensemble.join, layer.join);
    set(&mut ensemble.peer_addr, layer.peer_addr);
    set(&mut ensemble.election_timeout, millis(layer.election_timeout_ms));
    set(&mut ensemble.reap_period, millis(layer.reap_period_ms));
    set(&mut ensemble.initial_feature_level, layer.initial_feature_level);
    if let Some(address) = layer.feed_addr {
        let feed = ensemble.feed.insert(Feed::new(address));
        set(&mut feed.observers_max, layer.feed_max);
        set(&mut feed.admitted, layer.feed_to);
    }

    set(&mut listeners.client_addr, layer.client_addr.map(Some));
    set(&mut listeners.admin_addr, layer.admin_addr.map(Some));
    listeners.client_socket = layer.client_socket;
    set(&mut listeners.client_socket_mode, layer.client_socket_mode.map(|mode| mode.0));
    listeners.http_addr = layer.http_addr;
    set(&mut listeners.connections_per_address, layer.connections_per_address);
    set(&mut listeners.insecure, layer.insecure);

    zookeeper.address = layer.zookeeper_addr;
    set(&mut zookeeper.four_letter_words, layer.four_letter_words);
    set(&mut zookeeper.reconfig, layer.reconfig);

    set(&mut sessions.tick, millis(layer.tick_ms));
    sessions.timeout_min = millis(layer.session_timeout_min_ms);
    sessions.timeout_max = millis(layer.session_timeout_max_ms);
    set(&mut sessions.per_second, layer.sessions_per_second);
    sessions.burst = layer.sessions_burst;

    tls.authority = layer.tls_authority;
    tls.certificate = layer.tls_cert;
    tls.key = layer.tls_key;
    tls.ca = layer.tls_ca;
    tls.peer_ca = layer.tls_peer_ca;
    tls.crl = layer.tls_crl;
    tls.zookeeper_addr = layer.zookeeper_tls_addr;
    set(&mut tls.names, layer.tls_names);
    set(&mut tls.operators, layer.operators);
    set(&mut tls.backup_clients, layer.backup_clients);
    set(&mut tls.only, layer.tls_only);
    set(&mut tls.client_auth, layer.client_auth);

    auth.super_digest = layer.super_digest;
    auth.jwt = Jwt::from_parts(layer.jwt_keys, layer.jwt_issuer, layer.jwt_audience)?;
    auth.service_accounts = layer.service_accounts;
    settings.memory_limit = layer.memory_limit.map(|limit| limit.0);
    settings.audit.what = layer.audit;
    settings.audit.file = layer.audit_file;

    let telemetry = telemetry::Options {
        log_level: layer.log_level.unwrap_or_else(|| "info".into()),
        log_format: layer.log_format.unwrap_or(LogFormat::Auto),
        otlp_endpoint: layer.otlp_endpoint,
    };
    Ok((settings, telemetry))
}

/// Replaces a default if a layer has a value.
fn set<T>(setting: &mut T, value: Option<T>) {
    if let Some(value) = value {
        *setting = value;
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use quorate_sidecar::Address;

    use super::*;

    #[test]
    fn every_setting_is_read() {
        let code = concat!(include_str!("mod.rs"), include_str!("gateway.rs"));
        let words: Vec<_> = code.split(|c: char| !(c.is_alphanumeric() || matches!(c, '_' | '.'))).collect();

        for key in Layer::keys() {
            assert!(words.iter().any(|word| word.split('.').take(2).eq(["layer", &key])), "{key} has no effect");
        }
    }

    fn smallest() -> Layer {
        Layer {
            id: Some(1),
            data_dir: Some("data".into()),
            ensemble: Some("1=127.0.0.1:7201".parse().unwrap()),
            ..Layer::default()
        }
    }

    #[test]
    fn defaults_apply_to_settings_that_no_layer_sets() {
        let resolved = resolve(smallest(), None, None).unwrap();

        let mut expected = Settings::new(MemberId(1), "data", "1=127.0.0.1:7201".parse().unwrap());
        expected.memory_limit = Some(AvailableMemory::detect().unwrap().limit.0);
        assert_eq!(resolved.settings, expected);
        assert_eq!(resolved.warnings, [CheckWarning::Alone]);
    }

    #[test]
    fn a_flag_wins_over_the_file_and_the_file_over_the_default() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(b"tick_ms = 500\nelection_timeout_ms = 300\nclient_addr = '127.0.0.1:1'").unwrap();
        let flags = Layer { tick_ms: Some(1000), ..smallest() };

        let member = resolve(flags, Some(file.path()), None).unwrap().settings;

        assert_eq!(member.sessions.tick, Duration::from_secs(1));
        assert_eq!(member.ensemble.election_timeout, Duration::from_millis(300));
        assert_eq!(member.listeners.client_addr, Some(Address::loopback(1)));
        assert_eq!(member.ensemble.peer_addr, Address::loopback(7201));
    }

    #[test]
    fn memory_limit_of_the_file_replaces_the_detected_one() {
        for value in ["'64Mi'", "67108864"] {
            let mut file = tempfile::NamedTempFile::new().unwrap();
            write!(file, "memory_limit = {value}").unwrap();

            assert_eq!(resolve(smallest(), Some(file.path()), None).unwrap().settings.memory_limit, Some(64 << 20));
        }
    }

    #[test]
    fn missing_setting_error_names_its_flag_variable_and_file_key() {
        let error = resolve(Layer { id: None, ..smallest() }, None, None).unwrap_err();

        assert_eq!(
            error.to_string(),
            "cannot start the server: the member ID is not set; pass --id N, set QUORATE_ID, or set `id` in the \
             configuration file"
        );
    }
}
