//! The views of services and settings.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use quorate::Client;
use quorate_recipes::{
    config::{Config, ConfigBuilder, ConfigSnapshot},
    discovery::{Discovery, Instance, ServiceList, ServiceSummary, ServiceView},
};

use crate::{
    error::ApiError,
    inputs::Inputs,
    inspect::{Area, omission},
    views::Source,
};

/// Estimates of the memory that the recipes use.
const INSTANCE_BYTES: usize = 1_024;
const LISTED_BYTES: usize = 256;
const SETTING_BYTES: usize = 512;
/// A key is stored in paths, as written and in parts.
const KEY_COPIES: usize = 10;

/// The view of one service's instances. Its key is the name of the service.
#[derive(Debug)]
pub struct Instances {
    view: ServiceView,
    revision: u64,
}

/// The instances of a service, sorted by id.
#[derive(Debug)]
pub struct ServiceInstances {
    /// All instances.
    pub all: Vec<Arc<Instance>>,
    /// The instances that are up and have a valid address.
    pub up: Vec<Arc<Instance>>,
    /// The live view, which knows whether it retains instances that are no longer listed.
    pub view: ServiceView,
}

impl PartialEq for ServiceInstances {
    fn eq(&self, other: &Self) -> bool {
        self.all == other.all && self.up == other.up
    }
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
        Ok(Self { view: Discovery::spring(client).service(key).watch().await?, revision: 0 })
    }

    fn read(&mut self) -> (u64, ServiceInstances) {
        let snapshot = self.view.snapshot();
        self.revision = snapshot.revision();
        let (all, up) = (snapshot.all().cloned().collect(), snapshot.instances().cloned().collect());
        (self.revision, ServiceInstances { all, up, view: self.view.clone() })
    }

    async fn changed(&mut self, _: &Inputs) -> Result<(), ApiError> {
        Ok(self.view.changed_since(self.revision).await.map(drop)?)
    }

    async fn refresh(&mut self) -> Result<(), ApiError> {
        Ok(self.view.refresh().await?)
    }

    fn bytes(value: &ServiceInstances) -> usize {
        let metadata = value.all.iter().flat_map(|instance| instance.metadata_entries());
        value.all.len() * INSTANCE_BYTES + metadata.map(|(key, value)| key.len() + value.len()).sum::<usize>()
    }
}

/// The view of the services that the caller may read. Its key is empty.
#[derive(Debug)]
pub struct Services {
    list: ServiceList,
    revision: u64,
}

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
        Ok(Self { list: Discovery::spring(client).watch_readable_services().await?, revision: 0 })
    }

    fn read(&mut self) -> (u64, Catalog) {
        let (revision, services) = self.list.services();
        self.revision = revision;
        (revision, Catalog { services, list: self.list.clone() })
    }

    async fn changed(&mut self, _: &Inputs) -> Result<(), ApiError> {
        Ok(self.list.changed_since(self.revision).await.map(drop)?)
    }

    async fn refresh(&mut self) -> Result<(), ApiError> {
        Ok(self.list.refresh().await?)
    }

    fn bytes(value: &Catalog) -> usize {
        value.services.iter().map(|service| (service.instances + service.tags.len() + 1) * LISTED_BYTES).sum()
    }
}

/// The view of an application's effective settings. See [`Configuration::key`].
#[derive(Debug)]
pub struct Configuration {
    config: Config,
    revision: u64,
}

/// The effective settings of an application. Two values are equal if they have the same revision.
#[derive(Debug)]
pub struct ConfigValue(pub Arc<ConfigSnapshot>);

impl PartialEq for ConfigValue {
    fn eq(&self, other: &Self) -> bool {
        self.0.revision() == other.0.revision()
    }
}

impl Configuration {
    /// Returns the key of the view for an application and its active profiles.
    pub fn key(application: &str, profiles: &[impl AsRef<str>]) -> String {
        let names: Vec<_> = [application].into_iter().chain(profiles.iter().map(AsRef::as_ref)).collect();
        serde_json::to_string(&names).expect("strings can be serialized")
    }

    /// Reads the settings without reporting as a replica, and without resolving the sidecar's environment variables.
    fn viewer(client: &Client, application: &str, profiles: &[String]) -> ConfigBuilder {
        Config::spring(client).application(application).profiles(profiles).viewer().debounce(Duration::ZERO)
    }

    /// Reads the settings without resolving their placeholders.
    pub(crate) async fn stored(client: &Client, application: &str, profiles: &[String]) -> Result<Config, ApiError> {
        Ok(Self::viewer(client, application, profiles).resolve_placeholders(false).await?)
    }
}

impl Source for Configuration {
    type Value = ConfigValue;

    fn roots(key: &str) -> Vec<String> {
        let names: Vec<String> = serde_json::from_str(key).expect("the key comes from `Configuration::key`");
        let mut roots = Vec::new();
        for application in BTreeSet::from([names[0].as_str(), "application"]) {
            roots.push(format!("/config/{application}"));
            roots.extend(names[1..].iter().map(|profile| format!("/config/{application},{profile}")));
        }
        roots
    }

    fn describe(key: &str) -> String {
        let names: Vec<String> = serde_json::from_str(key).unwrap_or_default();
        format!("the settings of {:?}", names.first().map_or(key, String::as_str))
    }

    async fn open(client: &Client, key: &str) -> Result<Self, ApiError> {
        let names: Vec<String> = serde_json::from_str(key).expect("the key comes from `Configuration::key`");
        Ok(Self { config: Self::viewer(client, &names[0], &names[1..]).await?, revision: 0 })
    }

    fn read(&mut self) -> (u64, ConfigValue) {
        let snapshot = self.config.snapshot();
        self.revision = snapshot.revision();
        (self.revision, ConfigValue(snapshot))
    }

    async fn changed(&mut self, _: &Inputs) -> Result<(), ApiError> {
        Ok(self.config.changed_since(self.revision).await.map(drop)?)
    }

    fn bytes(value: &ConfigValue) -> usize {
        let length = |text: Option<&str>| text.map_or(0, str::len);
        value
            .0
            .settings()
            .map(|setting| SETTING_BYTES + KEY_COPIES * setting.key.len() + length(setting.raw) + length(setting.value))
            .sum()
    }
}

/// A [`Configuration`], and whether ACLs hide some of its settings from the caller.
pub(crate) struct CheckedConfiguration {
    inner: Configuration,
    client: Client,
}

impl Source for CheckedConfiguration {
    type Value = (ConfigValue, bool);

    fn roots(key: &str) -> Vec<String> {
        Configuration::roots(key)
    }

    fn describe(key: &str) -> String {
        Configuration::describe(key)
    }

    async fn open(client: &Client, key: &str) -> Result<Self, ApiError> {
        Ok(Self { inner: Configuration::open(client, key).await?, client: client.clone() })
    }

    fn read(&mut self) -> (u64, Self::Value) {
        let (revision, value) = self.inner.read();
        (revision, (value, false))
    }

    async fn complete(&mut self, value: &mut Self::Value) {
        let contexts = self.inner.config.contexts();
        let contexts: Vec<_> = contexts.iter().map(String::as_str).collect();
        value.1 = omission(&self.client, Area::Settings, &contexts).await.is_some();
    }

    async fn changed(&mut self, inputs: &Inputs) -> Result<(), ApiError> {
        self.inner.changed(inputs).await
    }

    fn bytes((value, _): &Self::Value) -> usize {
        Configuration::bytes(value)
    }
}
