//! The instances of a view, classified once when they change, and the snapshots that the view publishes.

use std::{fmt, sync::Arc};

use crate::discovery::{
    Instance,
    endpoints::{
        Endpoint,
        list::EndpointList,
        pool::Listing,
        stats::{EndpointStats, FailureIndex},
    },
};

/// The instances of a service at one revision. Returned by [`ServiceView::snapshot`](super::ServiceView::snapshot), and
/// cheap to clone.
#[derive(Clone)]
pub struct ServiceSnapshot {
    revision: u64,
    all: Arc<EndpointList>,
    usable: Arc<EndpointList>,
    /// What balancers pick from: the usable instances or, if there are none, those with failing health checks.
    pub(super) listing: Arc<Listing>,
}

impl ServiceSnapshot {
    /// Returns the [revision](super::ServiceView::revision) of the snapshot.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the [usable](super::ServiceView::instances) instances, sorted by id.
    pub fn instances(&self) -> impl Iterator<Item = &Arc<Instance>> {
        self.usable.iter().map(|endpoint| &endpoint.instance)
    }

    /// Returns all instances, usable or not, sorted by id.
    pub fn all(&self) -> impl Iterator<Item = &Arc<Instance>> {
        self.all.iter().map(|endpoint| &endpoint.instance)
    }

    /// Returns the number of usable instances.
    pub fn usable_count(&self) -> usize {
        self.usable.len()
    }

    /// Returns the number of all instances.
    pub fn total_count(&self) -> usize {
        self.all.len()
    }

    pub(super) fn usable(&self) -> &Arc<EndpointList> {
        &self.usable
    }

    /// Whether balancers call instances with failing health checks.
    pub(super) fn is_fallback(&self) -> bool {
        self.usable.is_empty() && !self.listing.endpoints.is_empty()
    }
}

/// Returns the old and the new version of each instance that may differ, in a time that hardly depends on the others.
pub fn changed_instances<'a>(
    old: &'a ServiceSnapshot,
    new: &'a ServiceSnapshot,
) -> impl Iterator<Item = (Option<&'a Instance>, Option<&'a Instance>)> {
    let instance = |endpoint: &'a Arc<Endpoint>| &*endpoint.instance;
    new.all.differences(&old.all).into_iter().map(move |(old, new)| (old.map(instance), new.map(instance)))
}

/// Returns the instance with this id.
pub fn find_instance<'a>(snapshot: &'a ServiceSnapshot, id: &str, only_usable: bool) -> Option<&'a Instance> {
    let list = if only_usable { &snapshot.usable } else { &snapshot.all };
    list.get(id).map(|endpoint| &*endpoint.instance)
}

impl fmt::Debug for ServiceSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let instances: Vec<_> = self.usable.iter().map(|endpoint| endpoint.node()).collect();
        f.debug_struct("ServiceSnapshot").field("revision", &self.revision).field("instances", &instances).finish()
    }
}

/// The current instances of a view.
#[derive(Default)]
pub(super) struct Contents {
    all: Arc<EndpointList>,
    usable: Arc<EndpointList>,
    /// The instances that would be usable if their health checks passed.
    failing: Arc<EndpointList>,
    /// How many instances are up, whether or not they are usable.
    up: usize,
    failures: Arc<FailureIndex>,
    is_changed: bool,
}

impl Contents {
    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    pub(super) fn up(&self) -> usize {
        self.up
    }

    pub(super) fn get(&self, node: &str) -> Option<&Instance> {
        self.all.get(node).map(|endpoint| &*endpoint.instance)
    }

    /// Whether the instances have changed since the last snapshot.
    pub(super) fn is_changed(&self) -> bool {
        self.is_changed
    }

    /// Adds or replaces an instance. Only one that passes `filter` can be usable.
    pub(super) fn insert(&mut self, node: &str, instance: Instance, filter: impl FnOnce(&Instance) -> bool) {
        let before = self.all.get(node);
        if before.is_some_and(|before| *before.instance == instance) {
            return;
        }
        instance.check_weight(before.map(|before| &*before.instance));
        let stats = match before.filter(|before| is_same_process(&before.instance, &instance)) {
            Some(before) => before.stats.clone(),
            None => Arc::new(EndpointStats::new(node, self.failures.clone())),
        };
        self.remove(node);
        let endpoint = Endpoint::new(instance, stats);
        let instance = &endpoint.instance;
        let is_up = instance.is_up();
        if (is_up || instance.is_failing_checks()) && instance.address_error().is_none() && filter(instance) {
            Arc::make_mut(if is_up { &mut self.usable } else { &mut self.failing }).insert(endpoint.clone());
        }
        self.up += usize::from(is_up);
        Arc::make_mut(&mut self.all).insert(endpoint);
        self.is_changed = true;
    }

    pub(super) fn remove(&mut self, node: &str) {
        let Some(instance) = self.get(node) else { return };
        self.up -= usize::from(instance.is_up());
        for list in [&mut self.all, &mut self.usable, &mut self.failing] {
            if list.get(node).is_some() {
                Arc::make_mut(list).remove(node);
            }
        }
        self.is_changed = true;
    }

    pub(super) fn snapshot(&mut self, revision: u64) -> ServiceSnapshot {
        self.is_changed = false;
        // If all instances fail their checks, the cause is probably shared, and some calls may still succeed.
        let offered = if self.usable.is_empty() { &self.failing } else { &self.usable };
        let listing = Arc::new(Listing::new(offered.clone(), self.failing.clone(), self.failures.clone()));
        ServiceSnapshot { revision, all: self.all.clone(), usable: self.usable.clone(), listing }
    }
}

/// Whether the instance has neither moved nor restarted, so that its statistics and connections are still valid.
fn is_same_process(a: &Instance, b: &Instance) -> bool {
    (a.address(), a.port(), a.tls_port(), a.grpc_port(), a.registered_at_ms())
        == (b.address(), b.port(), b.tls_port(), b.grpc_port(), b.registered_at_ms())
}
