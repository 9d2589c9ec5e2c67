//! The effective settings of a server and the source of each, for `quorate serve --print-settings`.

use std::{collections::BTreeMap, time::Duration};

use clap::{ArgMatches, Args, Command, FromArgMatches, parser::ValueSource};
use quorate_sidecar::{Audited, Settings, internal::limits};
use serde::Serialize;

use super::{Layer, Resolved, file_mode::FileMode};
use crate::telemetry::without_credentials;

/// One setting.
#[derive(Debug, Serialize)]
pub(crate) struct Effective {
    pub(crate) key: String,
    /// `None` if the setting is unset or disabled.
    pub(crate) value: Option<String>,
    pub(crate) source: String,
}

/// The settings that clap took from the environment instead of a flag, with the names of their variables. It defines no
/// arguments, and must be flattened before the [`Layer`], which consumes the matches.
#[derive(Debug, Default)]
pub(crate) struct Variables(BTreeMap<String, String>);

impl FromArgMatches for Variables {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let command = Layer::augment_args(Command::new("settings"));
        let used = command
            .get_arguments()
            .filter(|arg| matches.value_source(arg.get_id().as_str()) == Some(ValueSource::EnvVariable));
        Ok(Self(used.filter_map(|arg| Some((arg.get_id().to_string(), arg.get_env()?.to_str()?.into()))).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|variables| *self = variables)
    }
}

impl Args for Variables {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}

impl Resolved {
    /// Every setting, in the order of `--help`.
    pub(crate) fn effective(&self, variables: &Variables) -> Vec<Effective> {
        let defaults = ("default".to_owned(), self.defaults());
        let setting = |key: String| {
            let mut layers = self.layers.iter().chain([&defaults]);
            let found = layers.find_map(|(source, layer)| Some((source.clone(), layer.printable(&key)?)));
            let (source, value) = found.unzip();
            let source = variables.0.get(&key).map(|name| format!("environment {name}")).or(source);
            let value = if key == "otlp_endpoint" { value.as_deref().map(without_credentials) } else { value };
            Effective { key, value, source: source.unwrap_or_else(|| defaults.0.clone()) }
        };
        Layer::keys().into_iter().map(setting).collect()
    }

    /// The effective values of the settings that have a default, including those derived from other settings.
    fn defaults(&self) -> Layer {
        let Settings { ensemble, listeners, zookeeper, sessions, tls, .. } = &self.settings;
        let millis = |duration: Duration| u64::try_from(duration.as_millis()).ok();
        Layer {
            client_addr: listeners.client_addr.clone(),
            client_socket_mode: Some(FileMode(listeners.client_socket_mode)),
            peer_addr: (!self.settings.is_observer()).then(|| ensemble.peer_addr.clone()),
            admin_addr: listeners.admin_addr.clone(),
            feed_max: ensemble.feed.as_ref().map(|feed| feed.observers_max),
            four_letter_words: Some(zookeeper.four_letter_words.clone()),
            reconfig: Some(zookeeper.reconfig),
            insecure: Some(listeners.insecure),
            connections_per_address: Some(listeners.connections_per_address),
            sessions_per_second: Some(sessions.per_second),
            sessions_burst: Some(sessions.per_second).filter(|rate| *rate > 0),
            deregister_on_stop: Some(self.gateway.registrar.deregister_on_stop),
            tls_ca: tls.authority.clone(),
            tls_peer_ca: tls.ca.clone().or_else(|| tls.authority.clone()),
            tls_only: Some(tls.only),
            client_auth: Some(tls.client_auth),
            operators: Some(tls.effective_operators()).filter(|operators| !operators.is_empty()),
            audit: tls.is_on().then_some(Audited::Access),
            tick_ms: millis(sessions.tick),
            session_timeout_min_ms: millis(*sessions.timeouts().start()),
            session_timeout_max_ms: millis(*sessions.timeouts().end()),
            election_timeout_ms: millis(ensemble.election_timeout),
            reap_period_ms: millis(ensemble.reap_period),
            initial_feature_level: Some(ensemble.initial_feature_level),
            leave_within_ms: millis(limits::LEAVE_WITHIN),
            log_level: Some(self.telemetry.log_level.clone()),
            log_format: Some(self.telemetry.log_format),
            ..Layer::default()
        }
    }
}
