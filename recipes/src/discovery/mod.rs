//! Service registration and discovery, compatible with Curator and Spring Cloud Zookeeper.
//!
//! An instance is an ephemeral node `/services/<service>/<id>` that contains a JSON object. Java applications read and
//! write the same nodes.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> anyhow::Result<()> {
//! # let ensemble = quorate_sidecar::testing::TestEnsemble::start(1).await?;
//! # let endpoints = ensemble.endpoints();
//! use std::{net::SocketAddr, time::Duration};
//!
//! use quorate::Client;
//! use quorate_recipes::discovery::{Discovery, Instance, LeastBusy, Registry};
//!
//! // In the service:
//! let client = Client::builder(&endpoints).connect().await?;
//! let address: SocketAddr = "10.0.0.7:8080".parse()?;
//! let registration = Registry::spring(&client)
//!     .register(Instance::builder("payments").http(address).zone("eu-1").weight(10))
//!     .await?;
//!
//! // In a caller:
//! let caller = Client::builder(&endpoints).connect().await?;
//! let payments = Discovery::spring(&caller).service("payments").watch().await?;
//! payments.wait_for(1, Duration::from_secs(10)).await?;
//! let balancer = payments.balancer(LeastBusy::default().prefer_zone("eu-1"));
//! let pick = balancer.pick()?;
//! assert_eq!(pick.instance().uri(), "http://10.0.0.7:8080");
//! pick.success();
//!
//! // On shutdown, drain the callers first and then remove the node.
//! registration.drain(Duration::from_millis(50)).await?;
//! registration.deregister().await?;
//! # drop(payments);
//! # ensemble.shutdown().await;
//! # Ok(()) }
//! ```
//!
//! **Guarantees.** A registered instance is listed for as long as its session is alive. Lost connections and failed
//! members neither remove it nor cause writes. A crashed instance is removed when its session expires, and not before.
//! After a session loss, the instance is registered again under the same id. A view never misses the latest state of a
//! service, and an unreadable instance does not affect the others.
//!
//! This module does not connect to instances or check their health. [`App`](crate::App) runs health checks in the
//! service, and the `calls` module (features `grpc` and `http`) calls a service by name and ejects failing instances.

// Each module imports only those before it: instance, target, error, deletion, endpoints, registration and view, balancing.
pub(crate) mod balancing;
mod deletion;
mod endpoints;
mod error;
pub(crate) mod instance;
pub(crate) mod registration;
mod target;
pub(crate) mod view;

use std::sync::Arc;

#[cfg(any(feature = "grpc", feature = "http"))]
pub(crate) use balancing::Route;
pub use balancing::{Balancer, Candidates, LeastBusy, Pick, Random, RequestHead, RoundRobin, Strategy};
#[cfg(any(feature = "grpc", feature = "http"))]
pub(crate) use endpoints::{breaker, stats::EndpointStats};
pub use error::{DiscoveryError, NoInstances};
use instance::AddressHints;
pub(crate) use instance::key::CANDIDACIES;
#[cfg(any(feature = "grpc", feature = "http"))]
pub(crate) use instance::key::SERVICE as SERVICE_KEY;
pub use instance::{
    Instance, InstanceBuilder, InstanceError, Listener, Payload, PayloadProfile, ServiceType, Status, UriSpec,
    UriSpecError,
};
use quorate::Client;
pub use registration::{HealthStatus, OnConflict, Registration, RegistrationState, Registry};
pub(crate) use registration::{StatusInputs, overrides};
pub use target::Target;
pub(crate) use target::{Role, priority};
pub use view::{Change, ServiceBuilder, ServiceList, ServiceSnapshot, ServiceSummary, ServiceView};

pub use crate::mirror::Freshness;
use crate::paths::{join, readable_subtrees};

/// Where Spring Cloud Zookeeper registers.
pub(crate) const SPRING_ROOT: &str = "/services";

/// Discovers the services under one root path.
#[derive(Debug, Clone)]
pub struct Discovery {
    client: Client,
    base: Arc<str>,
}

impl Discovery {
    /// Discovers services under `/services`, where Spring Cloud Zookeeper registers them.
    pub fn spring(client: &Client) -> Self {
        Self::curator(client, SPRING_ROOT)
    }

    /// Discovers services under `base`.
    pub fn curator(client: &Client, base: impl Into<String>) -> Self {
        Self { client: client.clone(), base: base.into().into() }
    }

    /// Returns a builder for a view of a service's instances.
    pub fn service(&self, name: &str) -> ServiceBuilder {
        let name = name.trim_start_matches('/');
        ServiceBuilder::new(&self.client, join(&self.base, name), name)
    }

    /// Lists the names of the services, sorted. For a name with slashes, only its first segment is listed. A listed
    /// service may have no instances.
    ///
    /// # Errors
    /// Fails if the client cannot read the root node.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn services(&self) -> Result<Vec<String>, DiscoveryError> {
        Ok(self.client.children(&self.base).opt().await?.map_or_else(Vec::new, |list| list.names))
    }

    /// Reads one instance, whatever its status. Returns `None` if its node is missing or is not a valid instance.
    ///
    /// # Errors
    /// Fails if the name or the id is invalid, or if the client cannot read the node.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn instance(&self, service: &str, id: &str) -> Result<Option<Instance>, DiscoveryError> {
        let service = service.trim_start_matches('/');
        instance::check_names(service, id)?;
        let node = self.client.get(&join(&join(&self.base, service), id)).opt().await?;
        Ok(node.and_then(|node| instance::json::read(service, id, &node.data).ok()))
    }

    /// Reads all services and keeps watching them. The list has the complete name of each service and counts its
    /// instances, so it reads every instance below the root.
    ///
    /// ```
    /// # async fn example(discovery: quorate_recipes::Discovery) -> anyhow::Result<()> {
    /// let (_revision, services) = discovery.watch_services().await?.services();
    /// for service in services {
    ///     println!("{}: {} of {} up", service.name, service.up, service.instances);
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails like [`ServiceBuilder::watch`].
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn watch_services(&self) -> Result<ServiceList, DiscoveryError> {
        ServiceList::watch(&self.client, &self.base, &[self.base.to_string()]).await
    }

    /// Like [`Discovery::watch_services`], for a client that may read only some services.
    ///
    /// The list covers what [`Client::readable`] returns for the root at the time of this call. Create a new list after
    /// the client has been granted further services.
    ///
    /// ```
    /// # async fn example(discovery: quorate_recipes::Discovery) -> anyhow::Result<()> {
    /// let (_revision, own_services) = discovery.watch_readable_services().await?.services();
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails if the client may read nothing below the root, and otherwise like [`ServiceBuilder::watch`].
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn watch_readable_services(&self) -> Result<ServiceList, DiscoveryError> {
        let subtrees = readable_subtrees(&self.client, &self.base).await?;
        ServiceList::watch(&self.client, &self.base, &subtrees).await
    }
}
