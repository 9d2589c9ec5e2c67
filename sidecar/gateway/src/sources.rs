//! The views of services and settings.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use quorate::Client;
use quorate_recipes::{
    config::{Config, ConfigBuilder, ConfigSnapshot},
    discovery::{Discovery, Freshness, Instance, ServiceList, ServiceSnapshot, ServiceSummary, ServiceView},
    internal::{SnapshotSource, changed_instances, snapshot_with_source},
};
use quorate_reports::{Area, omission};

use crate::{error::ApiError, inputs::Inputs, pool::Purpose, views::Source};

/// Estimates of the memory that the recipes use.
const INSTANCE_BYTES: usize = 1_024;
const LISTED_BYTES: usize = 256;
const SETTING_BYTES: usize = 512;
/// A key is stored in paths, as written and in parts.
const KEY_COPIES: usize = 10;

/// The view of one service's instances. Its key is the name of the service.
#[derive(Debug)]
pub struct Instances(ServiceInstances);

/// The instances of a service. Nothing that a change does to them takes time in proportion to their number.
#[derive(Clone, Debug)]
pub struct ServiceInstances {
    /// Those that are up and have a valid address are its usable ones.
    pub listed: ServiceSnapshot,
    bytes: usize,
    /// The live view, which knows whether it retains instances that are no longer listed.
    view: ServiceView,
}

impl ServiceInstances {
    pub(crate) fn is_empty(&self) -> bool {
        self.listed.total_count() == 0
    }

    /// Returns the instances that are up or else all of them, sorted by id.
    pub(crate) fn iter(&self, only_up: bool) -> impl Iterator<Item = &Arc<Instance>> {
        let up = only_up.then(|| self.listed.instances());
        let all = (!only_up).then(|| self.listed.all());
        up.into_iter().flatten().chain(all.into_iter().flatten())
    }
}

impl PartialEq for ServiceInstances {
    fn eq(&self, other: &Self) -> bool {
        changed_instances(&self.listed, &other.listed).all(|(old, new)| old == new)
    }
}

fn instance_bytes(instance: &Instance) -> usize {
    INSTANCE_BYTES + instance.metadata_entries().map(|(key, value)| key.len() + value.len()).sum::<usize>()
}

impl Source for Instances {
    type Value = ServiceInstances;

    fn roots(key: &str) -> Vec<String> {
        vec![format!("/services/{}", key.trim_matches('/'))]
    }

    fn describe(key: &str) -> String {
        format!("the instances of {key:?}")
    }

    async fn open(client: &Client, key: &str) -> Result<Self, ApiError> {
        let view = Discovery::spring(client).service(key).watch().await?;
        let listed = view.snapshot();
        let bytes = listed.all().map(|instance| instance_bytes(instance)).sum();
        Ok(Self(ServiceInstances { listed, bytes, view }))
    }

    fn read(&mut self) -> (u64, ServiceInstances) {
        let ServiceInstances { listed, bytes, view } = &mut self.0;
        let previous = std::mem::replace(listed, view.snapshot());
        for (old, new) in changed_instances(&previous, listed) {
            *bytes = *bytes + new.map_or(0, instance_bytes) - old.map_or(0, instance_bytes);
        }
        (listed.revision(), self.0.clone())
    }

    fn changed_keys<'a>(old: &'a ServiceInstances, new: &'a ServiceInstances) -> Option<Vec<&'a str>> {
        changed_instances(&old.listed, &new.listed).map(|(old, new)| old.or(new).map(Instance::id)).collect()
    }

    async fn changed(&mut self, revision: u64, _: &Inputs) -> Result<(), ApiError> {
        Ok(self.0.view.changed_since(revision).await.map(drop)?)
    }

    async fn refresh(&mut self) -> Result<(), ApiError> {
        Ok(self.0.view.refresh().await?)
    }

    fn freshness(value: &ServiceInstances) -> Freshness {
        value.view.freshness()
    }

    fn bytes(value: &ServiceInstances) -> usize {
        value.bytes
    }
}

/// The view of the services that the caller may read. Its key is empty.
#[derive(Debug)]
pub struct Services(ServiceList);

/// The list of services.
#[derive(Debug)]
pub struct Catalog {
    /// The services, sorted by name.
    pub services: Vec<ServiceSummary>,
    /// The live list, which may be newer.
    pub list: ServiceList,
}

impl Catalog {
    pub(crate) fn has_instances(&self) -> bool {
        self.services.iter().any(|service| service.instances > 0)
    }
}

impl PartialEq for Catalog {
    fn eq(&self, other: &Self) -> bool {
        self.services == other.services
    }
}

impl Source for Services {
    type Value = Catalog;

    fn roots(_key: &str) -> Vec<String> {
        vec!["/services".to_owned()]
    }

    fn describe(_key: &str) -> String {
        "the services".to_owned()
    }

    async fn open(client: &Client, _key: &str) -> Result<Self, ApiError> {
        Ok(Self(Discovery::spring(client).watch_readable_services().await?))
    }

    fn read(&mut self) -> (u64, Catalog) {
        let (revision, services) = self.0.services();
        (revision, Catalog { services, list: self.0.clone() })
    }

    async fn changed(&mut self, revision: u64, _: &Inputs) -> Result<(), ApiError> {
        Ok(self.0.changed_since(revision).await.map(drop)?)
    }

    async fn refresh(&mut self) -> Result<(), ApiError> {
        Ok(self.0.refresh().await?)
    }

    fn freshness(value: &Catalog) -> Freshness {
        value.list.freshness()
    }

    fn bytes(value: &Catalog) -> usize {
        value.services.iter().map(|service| (service.instances + service.tags.len() + 1) * LISTED_BYTES).sum()
    }
}

/// The view of an application's effective settings. See [`Configuration::key`].
#[derive(Debug)]
pub struct Configuration {
    config: Config,
    client: Client,
}

/// The effective settings of an application.
#[derive(Debug)]
pub struct ConfigValue {
    /// The settings. They are compared by their revision.
    pub config: Arc<ConfigSnapshot>,
    /// The ensemble and the contexts that they come from.
    pub source: SnapshotSource,
    /// Whether ACLs hide some of them from the caller.
    pub is_partial: bool,
}

impl PartialEq for ConfigValue {
    fn eq(&self, other: &Self) -> bool {
        self.config.revision() == other.config.revision()
            && self.source == other.source
            && self.is_partial == other.is_partial
    }
}

impl Configuration {
    /// Returns the key of the view for an application and its active profiles.
    pub fn key(application: &str, profiles: &[impl AsRef<str>]) -> String {
        let names: Vec<_> = [application].into_iter().chain(profiles.iter().map(AsRef::as_ref)).collect();
        serde_json::to_string(&names).expect("strings can be serialized")
    }

    /// Returns the application and the profiles in a key.
    fn parse(key: &str) -> (String, Vec<String>) {
        let mut names: Vec<String> = serde_json::from_str(key).expect("the key comes from `Configuration::key`");
        (names.remove(0), names)
    }

    /// Reads the settings without reporting as a replica, and without resolving the sidecar's environment variables.
    fn viewer(client: &Client, key: &str) -> ConfigBuilder {
        let (application, profiles) = Self::parse(key);
        Config::spring(client).application(application).profiles(profiles).viewer().debounce(Duration::ZERO)
    }

    /// Reads the settings without resolving their placeholders.
    pub(crate) async fn stored(client: &Client, key: &str) -> Result<Config, ApiError> {
        Ok(Self::viewer(client, key).resolve_placeholders(false).await?)
    }
}

impl Source for Configuration {
    type Value = ConfigValue;

    fn roots(key: &str) -> Vec<String> {
        let (own, profiles) = Self::parse(key);
        let mut roots = Vec::new();
        for application in BTreeSet::from([own.as_str(), "application"]) {
            roots.push(format!("/config/{application}"));
            roots.extend(profiles.iter().map(|profile| format!("/config/{application},{profile}")));
        }
        roots
    }

    fn describe(key: &str) -> String {
        format!("the settings of {:?}", Self::parse(key).0)
    }

    async fn open(client: &Client, key: &str) -> Result<Self, ApiError> {
        Ok(Self { config: Self::viewer(client, key).keep_unresolved(false).await?, client: client.clone() })
    }

    fn read(&mut self) -> (u64, ConfigValue) {
        let (config, source) = snapshot_with_source(&self.config);
        (config.revision(), ConfigValue { config, source, is_partial: false })
    }

    fn changed_keys<'a>(old: &'a ConfigValue, new: &'a ConfigValue) -> Option<Vec<&'a str>> {
        // A hidden node changes how other keys are listed.
        if old.is_partial || new.is_partial {
            return None;
        }
        let mut removed: HashMap<_, _> = old.config.settings().map(|setting| (setting.key, setting)).collect();
        // The reason why a setting has no value can change too.
        let changed = new.config.settings().filter(|one| removed.remove(one.key) != Some(*one) || one.value.is_none());
        let mut keys: Vec<_> = changed.map(|setting| setting.key).collect();
        keys.extend(removed.into_keys());
        Some(keys)
    }

    async fn complete(&mut self, value: &mut ConfigValue) {
        let contexts = self.config.contexts();
        let contexts: Vec<_> = contexts.iter().map(String::as_str).collect();
        value.is_partial = omission(&self.client, Area::Settings, &contexts).await.is_some();
    }

    async fn changed(&mut self, revision: u64, _: &Inputs) -> Result<(), ApiError> {
        Ok(self.config.changed_since(revision).await.map(drop)?)
    }

    fn bytes(value: &ConfigValue) -> usize {
        settings_bytes(&value.config)
    }
}

fn settings_bytes(config: &ConfigSnapshot) -> usize {
    let length = |text: Option<&str>| text.map_or(0, str::len);
    config.settings().map(|one| SETTING_BYTES + KEY_COPIES * one.key.len() + length(one.raw) + length(one.value)).sum()
}

/// The view from which edits start, so that each does not load all settings. See [`Configuration::key`].
#[derive(Clone, Debug)]
pub(crate) struct Editable(pub(crate) Config);

/// Its value is a live handle, so it has a single snapshot.
impl PartialEq for Editable {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Source for Editable {
    type Value = Self;

    const PURPOSE: Option<Purpose> = Some(Purpose::Requests);

    fn roots(key: &str) -> Vec<String> {
        Configuration::roots(key)
    }

    fn describe(key: &str) -> String {
        Configuration::describe(key)
    }

    async fn open(client: &Client, key: &str) -> Result<Self, ApiError> {
        Configuration::stored(client, key).await.map(Self)
    }

    fn read(&mut self) -> (u64, Self) {
        (self.0.revision(), self.clone())
    }

    async fn changed(&mut self, revision: u64, _: &Inputs) -> Result<(), ApiError> {
        Ok(self.0.changed_since(revision).await.map(drop)?)
    }

    fn bytes(value: &Self) -> usize {
        settings_bytes(&value.0.snapshot())
    }
}
