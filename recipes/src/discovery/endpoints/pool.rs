//! The instances that a balancer chooses from, prepared once for many picks.
//!
//! A pick takes no lock and does not iterate over all instances. The pool is rebuilt when the view changes, and when an
//! instance is ejected or restored. That visits only the instances that have failed.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use arc_swap::{ArcSwap, Guard};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{
    list::EndpointList,
    stats::{FailureIndex, Health},
    weights::ListWeights,
};
use crate::discovery::Instance;

/// All instances that a view offers to balancers, and the subset that currently receives calls.
#[derive(Debug)]
pub(crate) struct Listing {
    pub(crate) endpoints: Arc<EndpointList>,
    instances: OnceLock<Arc<[Arc<Instance>]>>,
    failures: Arc<FailureIndex>,
    pool: ArcSwap<Pool>,
    /// Held while the next pool is built. Other callers use the previous pool instead of waiting.
    preparing: Mutex<()>,
}

impl Listing {
    pub(crate) fn new(endpoints: Arc<EndpointList>, down: Arc<EndpointList>, failures: Arc<FailureIndex>) -> Self {
        let pool = ArcSwap::from_pointee(Pool::healthy(&endpoints, down, &failures));
        Self { endpoints, instances: OnceLock::new(), failures, pool, preparing: Mutex::new(()) }
    }

    /// All instances as a slice. The first call takes linear time.
    pub(crate) fn instances(&self) -> &Arc<[Arc<Instance>]> {
        self.instances.get_or_init(|| instances(&self.endpoints))
    }

    /// The instances that currently receive calls: the healthy ones, or all if none is healthy.
    pub(crate) fn pool(&self) -> Guard<Arc<Pool>> {
        let pool = self.pool.load();
        if pool.changes == self.failures.changes() && pool.until.is_none_or(|until| Instant::now() < until) {
            return pool;
        }
        let Some(_preparing) = self.preparing.try_lock() else { return pool };
        self.pool.store(Arc::new(Pool::healthy(&self.endpoints, pool.down.clone(), &self.failures)));
        self.pool.load()
    }
}

#[derive(Debug, Default)]
pub(crate) struct Pool {
    pub(crate) among: Arc<EndpointList>,
    pub(crate) ejected: Arc<[Arc<Instance>]>,
    /// The unhealthy instances that are not ejected, because too few would remain.
    retained: Arc<[Arc<Instance>]>,
    /// The instances that fail their health checks.
    down: Arc<EndpointList>,
    /// The ejected instances that receive trial calls.
    #[cfg(any(feature = "grpc", feature = "http"))]
    pub(crate) unresponsive: Vec<Arc<super::Endpoint>>,
    instances: OnceLock<Arc<[Arc<Instance>]>>,
    weights: OnceLock<ListWeights>,
    zones: OnceLock<BTreeMap<String, ListWeights>>,
    /// The pool is valid for this count of health changes, and until `until`.
    changes: u64,
    until: Option<Instant>,
}

impl Pool {
    pub(crate) fn new(among: Arc<EndpointList>, ejected: Arc<[Arc<Instance>]>) -> Self {
        Self { among, ejected, ..Self::default() }
    }

    /// The same pool with fewer instances to choose from.
    pub(crate) fn narrowed(&self, among: Arc<EndpointList>) -> Self {
        Self { retained: self.retained.clone(), down: self.down.clone(), ..Self::new(among, self.ejected.clone()) }
    }

    fn healthy(all: &Arc<EndpointList>, down: Arc<EndpointList>, failures: &FailureIndex) -> Self {
        // Read first, so that a concurrent change makes this pool outdated.
        let changes = failures.changes();
        let now = Instant::now();
        let failed = failures.nodes().into_iter().filter_map(|node| all.get(&node));
        let mut unhealthy: Vec<_> = failed.map(|endpoint| (endpoint, endpoint.stats.health(now))).collect();
        unhealthy.retain(|(_, health)| *health != Health::Healthy);
        let until = unhealthy.iter().filter_map(|(_, health)| match health {
            Health::Healthy | Health::Unresponsive => None,
            Health::Failing { until } => Some(*until),
            Health::Unavailable { until } => *until,
        });
        let until = until.min();
        let is_unavailable = |health: &Health| matches!(health, Health::Unavailable { .. });
        let failing = unhealthy.iter().filter(|(_, health)| !is_unavailable(health)).count();
        let retained = match all.len() - unhealthy.len() {
            // An ejected instance is better than none.
            0 if failing == 0 => unhealthy.len(),
            0 => failing,
            // If most instances fail, the cause may be shared, and the rest should not take the whole load.
            healthy => failing.saturating_sub(failing.midpoint(healthy)),
        };
        unhealthy.sort_by_key(|(_, health)| *health);
        let retained = unhealthy.drain(..retained).map(|(endpoint, _)| endpoint.instance.clone()).collect();
        let mut among = all.clone();
        for (endpoint, _) in &unhealthy {
            Arc::make_mut(&mut among).remove(endpoint.node());
        }
        Self {
            retained,
            down,
            changes,
            until,
            #[cfg(any(feature = "grpc", feature = "http"))]
            unresponsive: unhealthy
                .iter()
                .filter(|(_, health)| *health == Health::Unresponsive)
                .map(|(endpoint, _)| Arc::clone(endpoint))
                .collect(),
            ..Self::new(among, unhealthy.iter().map(|(endpoint, _)| endpoint.instance.clone()).collect())
        }
    }

    /// The instances as a slice. The first call takes linear time.
    pub(crate) fn instances(&self) -> &[Arc<Instance>] {
        self.instances.get_or_init(|| instances(&self.among))
    }

    pub(crate) fn weights(&self) -> &ListWeights {
        self.weights.get_or_init(|| self.among.weights())
    }

    /// The weights of a zone in which at least half of the instances are healthy, by its name in lower case.
    pub(crate) fn healthy_zone(&self, name: &str) -> Option<&ListWeights> {
        self.zones.get_or_init(|| self.healthy_zones()).get(name)
    }

    fn healthy_zones(&self) -> BTreeMap<String, ListWeights> {
        let down = self.down.zones();
        let mut zones = self.among.zones();
        zones.retain(|name, weights| {
            let count = |list: &[Arc<Instance>]| {
                list.iter()
                    .filter_map(|instance| instance.zone())
                    .filter(|zone| zone.eq_ignore_ascii_case(name))
                    .count()
            };
            let retained = count(&self.retained);
            let unhealthy = retained + count(&self.ejected) + down.get(name).map_or(0, ListWeights::len);
            // If one instance of the pool fails its health checks, all do.
            self.among.at(0).instance.is_up() && weights.len().saturating_sub(retained) >= unhealthy
        });
        zones.into_iter().map(|(name, weights)| (name.to_owned(), weights)).collect()
    }
}

fn instances(list: &EndpointList) -> Arc<[Arc<Instance>]> {
    list.iter().map(|endpoint| endpoint.instance.clone()).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{super::breaker::Event, *};

    fn listing(n: usize) -> Listing {
        let failures = Arc::default();
        let endpoint = |n: usize| super::super::Endpoint::of(Instance::builder("a").id(format!("{n}")), &failures);
        Listing::new(Arc::new((0..n).map(endpoint).collect()), Arc::default(), failures.clone())
    }

    fn ids(listing: &Listing) -> String {
        listing.pool().instances().iter().map(|instance| instance.id()).collect()
    }

    #[test]
    fn failing_instances_are_ejected_unless_all_fail() {
        let listing = listing(3);
        let fail = |index: usize| (0..2).for_each(|_| listing.endpoints.at(index).stats.failed(Instant::now()));

        fail(1);
        assert_eq!((ids(&listing), listing.pool().ejected.len()), ("02".into(), 1));

        fail(0);
        fail(2);
        assert_eq!((ids(&listing), listing.pool().ejected.len()), ("012".into(), 0));

        listing.endpoints.at(1).stats.succeeded();
        assert_eq!(ids(&listing), "1");
    }

    #[test]
    fn failure_records_are_dropped_with_their_instances() {
        let listing = listing(2);
        let failures = listing.failures.clone();
        (0..2).for_each(|index| listing.endpoints.at(index).stats.failed(Instant::now()));

        listing.endpoints.at(0).stats.succeeded();
        assert_eq!(failures.nodes(), ["1".into()]);

        drop(listing);
        assert!(failures.nodes().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn ejected_instances_return_after_the_ejection_period() {
        let listing = listing(2);
        (0..2).for_each(|_| listing.endpoints.at(0).stats.failed(Instant::now()));
        assert_eq!(ids(&listing), "1");

        tokio::time::advance(Duration::from_secs(30)).await;

        assert_eq!(ids(&listing), "01");
    }

    #[test]
    fn at_most_half_of_the_instances_are_ejected_for_error_responses() {
        let listing = listing(4);
        let fail =
            |index: usize| (0..5).for_each(|_| _ = listing.endpoints.at(index).stats.on(Event::Failed, Instant::now()));

        fail(0);
        fail(1);
        assert_eq!(ids(&listing), "23");

        fail(2);
        assert_eq!(ids(&listing), "03");

        fail(3);
        assert_eq!(ids(&listing), "0123");

        // Any number of unreachable instances is ejected.
        for index in 0..3 {
            listing.endpoints.at(index).stats.on(Event::Unreachable { took: Duration::ZERO }, Instant::now());
        }
        assert_eq!(ids(&listing), "3");
    }
}
