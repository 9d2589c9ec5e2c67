//! Registers instances under one root path, in one payload format.

use std::{sync::Arc, time::Duration};

use quorate::Client;

use super::{OnConflict, Registration, Timeouts, state::Desired, task::PROCESS_NONCE};
use crate::{
    discovery::{DiscoveryError, Instance, InstanceBuilder, InstanceError, PayloadProfile, SPRING_ROOT, instance::key},
    mirror::join,
};

/// Must fit into the 30 s that Kubernetes allows for a shutdown.
const LEAVE_WITHIN: Duration = Duration::from_secs(10);

/// Registers instances under one root path.
#[derive(Debug, Clone)]
pub struct Registry {
    client: Client,
    base: Arc<str>,
    profile: Arc<PayloadProfile>,
    on_conflict: OnConflict,
    within: Option<Duration>,
    leave_within: Duration,
}

impl Registry {
    /// Registers under `/services`, in the format of Spring Cloud Zookeeper.
    pub fn spring(client: &Client) -> Self {
        Self::curator(client, SPRING_ROOT, PayloadProfile::Spring)
    }

    /// Registers under `base`. `profile` must match the payload format of all other services there.
    pub fn curator(client: &Client, base: impl Into<String>, profile: PayloadProfile) -> Self {
        Self {
            client: client.clone(),
            base: base.into().into(),
            profile: Arc::new(profile),
            on_conflict: OnConflict::default(),
            within: None,
            leave_within: LEAVE_WITHIN,
        }
    }

    /// Sets the timeout of [`Registry::register`] and of each [update](Registration::update). The default is the limit
    /// of the client's retry policy, which defaults to 60 s. By default, there is no timeout while another owner holds
    /// the node.
    #[must_use]
    pub fn within(mut self, within: Duration) -> Self {
        self.within = Some(within);
        self
    }

    /// Sets the timeout of [`Registration::deregister`]. The default is 10 s.
    #[must_use]
    pub fn leave_within(mut self, within: Duration) -> Self {
        self.leave_within = within;
        self
    }

    /// Sets what to do when another owner holds the node of the instance.
    #[must_use]
    pub fn on_conflict(mut self, policy: OnConflict) -> Self {
        self.on_conflict = policy;
        self
    }

    /// Registers an instance and waits until it is discoverable. The returned registration maintains the node: a lost
    /// connection causes no writes, and after a session loss the instance is registered again.
    ///
    /// # Errors
    /// Fails if the instance is invalid, if the ensemble rejects the write, or if the node is taken and the policy is
    /// [`OnConflict::Fail`]. Returns [`DiscoveryError::Timeout`] after the time set with [`Registry::within`], and then
    /// removes any partial registration in the background.
    ///
    /// # Cancel safety
    /// Dropping the future removes any partial registration in the background.
    pub async fn register(&self, instance: InstanceBuilder) -> Result<Registration, DiscoveryError> {
        let registration = self.start(self.build(instance)?);
        registration.established(self.within).await?;
        Ok(registration)
    }

    /// Builds an instance in the payload format of this registry.
    pub(crate) fn build(&self, instance: InstanceBuilder) -> Result<Instance, InstanceError> {
        instance.build_for(&self.profile)
    }

    /// Starts to register an instance in the background.
    pub(crate) fn start(&self, mut instance: Instance) -> Registration {
        instance.set_metadata(key::NONCE, Some(&PROCESS_NONCE));
        let path = join(&join(&self.base, instance.name()), instance.id());
        let timeouts =
            Timeouts { update: self.within.or(self.client.retry_policy().max_elapsed()), leave: self.leave_within };
        Registration::start(
            &self.client,
            path,
            self.profile.clone(),
            self.on_conflict,
            timeouts,
            Desired::first(instance),
        )
    }

    /// The path of the node that stores an operator's status override. It is outside the root, because Java clients
    /// treat every node below the root as a service or an instance.
    pub(crate) fn override_path(&self, instance: &Instance) -> String {
        format!("/{}-overrides/{}/{}", self.base.trim_matches('/'), instance.name(), instance.id())
    }
}
