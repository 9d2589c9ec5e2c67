//! Reads the starter's own settings, each from the sources that the list of keys allows.

pub(crate) mod check;
pub(crate) mod client;
pub(crate) mod job;
mod keys;
mod sources;

use std::{any::Any, collections::BTreeMap, path::PathBuf, time::Duration};

use parking_lot::Mutex;
use quorate::Client;
use quorate_recipes::{Config, task::OnOverrun};
use serde::{Deserialize, de::DeserializeOwned};

use self::keys::Scope;
pub(crate) use self::sources::Sources;
use crate::{Result, error::context};

const CONNECT_WITHIN: Duration = Duration::from_secs(60);
const DRAIN_DEFAULT: Duration = Duration::from_secs(5);
const STOP_WITHIN_DEFAULT: Duration = Duration::from_secs(15);

/// The settings that are known before the client connects.
pub(crate) struct LocalSettings {
    pub(crate) name: String,
    pub(crate) config: Config,
    pub(crate) start_offline: StartOffline,
    pub(crate) cache_dir: Option<PathBuf>,
    pub(crate) profiles: Vec<String>,
    sources: Sources,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum StartOffline {
    Never,
    Cache,
    Defaults,
}

impl LocalSettings {
    pub(crate) async fn load(sources: Sources) -> Result<Self> {
        let without_profiles = sources.add_to(Config::local()).build().await?;
        let mut profiles: Vec<String> = read(&without_profiles, "spring.profiles.active")?.unwrap_or_default();
        profiles.retain(|profile| !profile.is_empty());
        sources.reject_unread_files(&profiles)?;
        let config = sources.add_to(Config::local()).profiles(profiles.clone()).build().await?;
        check::reject_mistakes(&config, None)?;
        let name: String = read(&config, "spring.application.name")?.ok_or_else(|| {
            let file = sources.file.as_ref().map(|file| file.display().to_string());
            let file = file.as_deref().unwrap_or("application.yml, which is missing from the working directory");
            format!("spring.application.name is not set; set it in {file}")
        })?;
        quorate::internal::path::check(&format!("/{name}"))
            .map_err(|error| context("spring.application.name is not valid in a path", error))?;
        let cache_dir: Option<PathBuf> = read(&config, "quorate.cache-dir")?;
        let (start_offline, cache_dir) = match (read(&config, "quorate.start-offline")?, cache_dir) {
            (Some(StartOffline::Never), _) | (None, None) => (StartOffline::Never, None),
            (Some(StartOffline::Cache), None) => {
                return Err("quorate.start-offline is `cache`, but there is no cache; set quorate.cache-dir".into());
            }
            (mode, directory) => (mode.unwrap_or(StartOffline::Cache), directory),
        };
        Ok(Self { name, config, start_offline, cache_dir, profiles, sources })
    }

    pub(crate) fn get<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>> {
        assert_eq!(scope(key), Scope::Local, "{key}");
        read(&self.config, key)
    }

    pub(crate) fn variable(&self, name: &str) -> Option<&str> {
        self.sources.variables.get(name).map(String::as_str)
    }

    pub(crate) fn has_variable(&self, name: &str) -> bool {
        self.sources.variables.contains_key(name)
    }
}

/// The settings from all sources, including the ensemble.
pub(crate) struct Settings {
    pub(crate) local: LocalSettings,
    pub(crate) config: Config,
    pub(crate) drain: Duration,
    pub(crate) stop_within: Duration,
    pub(crate) on_overrun: OnOverrun,
    /// A `Live` for each startup key, which reports a change that would fail the next start as rejected.
    validators: Mutex<BTreeMap<String, Box<dyn Any + Send>>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
enum OverrunSetting {
    Warn,
    Exit,
}

impl Settings {
    pub(crate) async fn load(local: LocalSettings, client: &Client) -> Result<Self> {
        let builder = Config::spring(client).application(&local.name).profiles(local.profiles.clone());
        let mut builder = local.sources.add_to(builder);
        if let Some(directory) = &local.cache_dir {
            builder = builder.cache_in(directory);
        }
        match local.start_offline {
            // Unlike a read that times out, this reports why there is no connection.
            StartOffline::Never => {
                let ready = client.ready(CONNECT_WITHIN).await;
                ready.map_err(|error| context("cannot connect to the ensemble (quorate.endpoint)", error))?;
            }
            StartOffline::Cache => {}
            StartOffline::Defaults => builder = builder.optional(),
        }
        let config =
            builder.build().await.map_err(|error| context("cannot read the settings from the ensemble", error))?;
        let mut settings = Self {
            local,
            config,
            drain: DRAIN_DEFAULT,
            stop_within: STOP_WITHIN_DEFAULT,
            on_overrun: OnOverrun::Warn,
            validators: Mutex::default(),
        };
        settings.drain = settings.get("quorate.drain")?.unwrap_or(settings.drain);
        settings.stop_within =
            settings.get("spring.lifecycle.timeout-per-shutdown-phase")?.unwrap_or(settings.stop_within);
        if let Some(OverrunSetting::Exit) = settings.get("quorate.on-overrun")? {
            settings.on_overrun = OnOverrun::Exit(1);
        }
        Ok(settings)
    }

    pub(crate) fn get<T: DeserializeOwned + Send + Sync + 'static>(&self, key: &str) -> Result<Option<T>> {
        if scope(key) == Scope::Local { self.local.get(key) } else { self.validated(key, |_| Ok(())) }
    }

    /// Reads a time limit that must not be zero.
    pub(crate) fn timeout(&self, key: &str) -> Result<Option<Duration>> {
        self.validated(key, |limit| match *limit {
            Some(Duration::ZERO) => Err("the limit is zero, so everything would time out; raise it"),
            _ => Ok(()),
        })
    }

    fn validated<T: DeserializeOwned + Send + Sync + 'static>(
        &self,
        key: &str,
        check: fn(&Option<T>) -> Result<(), &'static str>,
    ) -> Result<Option<T>> {
        let value = read(&self.config, key)?;
        let live = self.config.live::<Option<T>>(key).validate(check).into_future().into_inner()?;
        self.validators.lock().insert(key.to_owned(), Box::new(live));
        Ok(value)
    }

    /// Reads a time for which work may continue, and warns if a shutdown does not wait that long.
    pub(crate) fn limit(&self, key: &str, default: Duration) -> Result<Duration> {
        let limit = self.get(key)?.unwrap_or(default);
        self.warn_if_too_long(key, limit);
        Ok(limit)
    }

    pub(crate) fn warn_if_too_long(&self, key: &str, limit: Duration) {
        if limit > self.stop_within {
            tracing::warn!(
                key, ?limit, shutdown_timeout = ?self.stop_within,
                "limit exceeds the shutdown timeout, so a shutdown can interrupt the work; lower it, or raise \
                 spring.lifecycle.timeout-per-shutdown-phase"
            );
        }
    }
}

fn scope(key: &str) -> Scope {
    keys::find(key).expect("the starter reads only listed keys").scope
}

/// Reads a key. An empty value counts as unset.
fn read<T: DeserializeOwned>(config: &Config, key: &str) -> Result<Option<T>> {
    let snapshot = config.snapshot();
    match snapshot.setting(key).map(|setting| (setting.value, setting.origin)) {
        Some((Some(value), _)) if value.trim().is_empty() => Ok(None),
        // It would be valid in a path or a namespace, and separate this replica from the others.
        Some((Some(value), origin)) if value.contains("${") => {
            Err(format!("cannot resolve a placeholder in {key} (from {origin}); set what it refers to").into())
        }
        _ => Ok(snapshot.get::<Option<T>>(key)?),
    }
}
