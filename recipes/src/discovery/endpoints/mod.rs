//! Instances with their call statistics, and the pools that balancers pick from. A view owns them for all its balancers.

pub(crate) mod breaker;
pub(super) mod list;
pub(super) mod pool;
pub(super) mod stats;
pub(super) mod weights;

use std::{
    collections::HashSet,
    sync::{Arc, OnceLock},
};

use self::stats::EndpointStats;
use super::{Instance, Role, instance::key};

/// One version of an instance in a view. Later versions share its statistics until the instance moves or restarts.
#[derive(Debug)]
pub(super) struct Endpoint {
    pub(super) instance: Arc<Instance>,
    pub(super) stats: Arc<EndpointStats>,
    /// The parsed weight. Balancers never see an instance with weight 0, so it is at least 1.
    weight: u32,
    /// Parsed by the first call for a role, so that a change costs other callers nothing. `None` stands for all roles.
    roles: OnceLock<Option<HashSet<Role>>>,
}

impl Endpoint {
    pub(super) fn new(instance: Instance, stats: Arc<EndpointStats>) -> Arc<Self> {
        Arc::new(Self { weight: instance.weight().max(1), instance: Arc::new(instance), stats, roles: OnceLock::new() })
    }

    pub(super) fn has_role(&self, role: &Role) -> bool {
        let roles = self
            .roles
            .get_or_init(|| (self.instance.metadata(key::ROLES) != Some("*")).then(|| Role::all_of(&self.instance)));
        roles.as_ref().is_none_or(|roles| roles.contains(role))
    }

    /// The name of the instance's node.
    pub(super) fn node(&self) -> &str {
        self.stats.node()
    }

    #[cfg(test)]
    pub(super) fn of(instance: super::InstanceBuilder, index: &Arc<stats::FailureIndex>) -> Arc<Self> {
        let instance = instance.address("h").port(1).build().unwrap();
        let stats = Arc::new(EndpointStats::new(instance.id(), index.clone()));
        Self::new(instance, stats)
    }
}
