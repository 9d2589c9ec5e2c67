//! The instances that a balancer chooses from, prepared once for many picks.
//!
//! A pick takes no lock and does not iterate over all instances. The pool is rebuilt when the view changes, and when an
//! instance is ejected or restored.

use std::{
    collections::HashMap,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

use arc_swap::{ArcSwap, Guard};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::stats::{EndpointStats, Health};
use crate::discovery::Instance;

/// Instances and their call statistics, in the same order.
#[derive(Debug, Clone, Default)]
pub(crate) struct Usable {
    pub(crate) instances: Arc<[Arc<Instance>]>,
    pub(crate) stats: Arc<[Arc<EndpointStats>]>,
}

impl Usable {
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Arc<Instance>, &Arc<EndpointStats>)> {
        self.instances.iter().zip(&*self.stats)
    }
}

impl<'a> FromIterator<(&'a Arc<Instance>, &'a Arc<EndpointStats>)> for Usable {
    fn from_iter<I: IntoIterator<Item = (&'a Arc<Instance>, &'a Arc<EndpointStats>)>>(all: I) -> Self {
        let (instances, stats): (Vec<_>, Vec<_>) =
            all.into_iter().map(|(one, stats)| (one.clone(), stats.clone())).unzip();
        Self { instances: instances.into(), stats: stats.into() }
    }
}

/// All instances that a view offers to balancers, and the subset that currently receives calls.
#[derive(Debug)]
pub(crate) struct Listing {
    pub(crate) usable: Usable,
    /// Counts health changes.
    changes: Arc<AtomicU64>,
    pool: ArcSwap<Pool>,
    /// Held while the next pool is built. Other callers use the previous pool instead of waiting.
    preparing: Mutex<()>,
}

impl Listing {
    pub(crate) fn new(usable: Usable, changes: Arc<AtomicU64>) -> Self {
        let pool = Pool::healthy(&usable, changes.load(Ordering::Acquire), Instant::now());
        Self { usable, changes, pool: ArcSwap::from_pointee(pool), preparing: Mutex::new(()) }
    }

    /// The instances that currently receive calls: the healthy ones, or all if none is healthy.
    pub(crate) fn pool(&self) -> Guard<Arc<Pool>> {
        let pool = self.pool.load();
        let changes = self.changes.load(Ordering::Acquire);
        if pool.changes == changes && pool.until.is_none_or(|until| Instant::now() < until) {
            return pool;
        }
        let Some(_preparing) = self.preparing.try_lock() else { return pool };
        self.pool.store(Arc::new(Pool::healthy(&self.usable, changes, Instant::now())));
        self.pool.load()
    }
}

#[derive(Debug, Default)]
pub(crate) struct Pool {
    pub(crate) among: Usable,
    pub(crate) left_out: Arc<[Arc<Instance>]>,
    /// The ejected instances that receive trial calls.
    #[cfg(any(feature = "grpc", feature = "http"))]
    pub(crate) unresponsive: Usable,
    weights: OnceLock<Weights>,
    zones: OnceLock<HashMap<String, Zone>>,
    /// The pool is valid for this count of health changes, and until `until`.
    changes: u64,
    until: Option<Instant>,
}

impl Pool {
    pub(crate) fn new(among: Usable, left_out: Arc<[Arc<Instance>]>) -> Self {
        Self { among, left_out, ..Self::default() }
    }

    fn healthy(usable: &Usable, changes: u64, now: Instant) -> Self {
        let health: Vec<_> = usable.stats.iter().map(|stats| stats.health(now)).collect();
        let until = health.iter().filter_map(|health| match health {
            Health::Healthy | Health::Unresponsive => None,
            Health::Failing { until } => Some(*until),
            Health::Unavailable { until } => *until,
        });
        let until = until.min();
        let healthy = health.iter().filter(|health| **health == Health::Healthy).count();
        let failing =
            health.iter().filter(|health| matches!(health, Health::Failing { .. } | Health::Unresponsive)).count();
        // If most instances fail, the cause is probably shared, and the rest should not take the whole load.
        let takes = |health: &Health| match health {
            Health::Healthy => true,
            Health::Failing { .. } | Health::Unresponsive => failing > healthy,
            Health::Unavailable { .. } => false,
        };
        let taken = health.iter().filter(|health| takes(health)).count();
        // An ejected instance is better than none.
        if taken == 0 || taken == health.len() {
            return Self { changes, until, ..Self::new(usable.clone(), Arc::default()) };
        }
        let with_health = || usable.iter().zip(&health);
        let among = with_health().filter(|(_, health)| takes(health)).map(|(one, _)| one).collect();
        let left_out = with_health().filter(|(_, health)| !takes(health)).map(|((one, _), _)| one.clone()).collect();
        Self {
            changes,
            until,
            #[cfg(any(feature = "grpc", feature = "http"))]
            unresponsive: with_health()
                .filter(|(_, health)| !takes(health) && **health == Health::Unresponsive)
                .map(|(one, _)| one)
                .collect(),
            ..Self::new(among, left_out)
        }
    }

    pub(crate) fn weights(&self) -> &Weights {
        self.weights.get_or_init(|| Weights::of(self.among.instances.iter().enumerate()))
    }

    /// A zone that has instances here, by its name in lower case.
    pub(crate) fn zone(&self, name: &str) -> Option<&Zone> {
        let zones = self.zones.get_or_init(|| {
            let mut indexes: HashMap<_, Vec<_>> = HashMap::new();
            for (index, instance) in self.among.instances.iter().enumerate() {
                if let Some(zone) = instance.zone() {
                    indexes.entry(zone.to_ascii_lowercase()).or_default().push((index, instance));
                }
            }
            let zone = |(name, indexes): (String, Vec<_>)| {
                let is_in =
                    |instance: &&Arc<Instance>| instance.zone().is_some_and(|its| its.eq_ignore_ascii_case(&name));
                let left_out = self.left_out.iter().filter(is_in).count();
                let zone = Zone { weights: Weights::of(indexes.into_iter()), left_out };
                (name, zone)
            };
            indexes.into_iter().map(zone).collect()
        });
        zones.get(name)
    }
}

#[derive(Debug)]
pub(crate) struct Zone {
    pub(crate) weights: Weights,
    /// How many of its instances are ejected.
    pub(crate) left_out: usize,
}

/// Indexes of instances, for weighted draws.
#[derive(Debug)]
pub(crate) struct Weights {
    indexes: Vec<usize>,
    /// The inclusive prefix sums of the weights.
    up_to: Vec<u64>,
}

/// A drawn index and its weight.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Drawn {
    pub(crate) index: usize,
    pub(crate) weight: u64,
}

impl Weights {
    pub(crate) fn of<'a>(instances: impl Iterator<Item = (usize, &'a Arc<Instance>)>) -> Self {
        let mut sum = 0;
        let sums = instances.map(|(index, instance)| {
            sum += u64::from(instance.weight());
            (index, sum)
        });
        let (indexes, up_to) = sums.unzip();
        Self { indexes, up_to }
    }

    pub(crate) fn len(&self) -> usize {
        self.indexes.len()
    }

    /// The instance at this fraction, from 0 to 1, of the total weight.
    pub(crate) fn at(&self, part: f64) -> Drawn {
        let last = self.len() - 1;
        let total = self.up_to[last];
        if total == 0 {
            return Drawn { index: self.indexes[((part * self.len() as f64) as usize).min(last)], weight: 0 };
        }
        let at = (part * total as f64) as u64;
        let found = self.up_to.partition_point(|up_to| *up_to <= at).min(last);
        let before = found.checked_sub(1).map_or(0, |before| self.up_to[before]);
        Drawn { index: self.indexes[found], weight: self.up_to[found] - before }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn listing(n: usize) -> Listing {
        let changes = Arc::<AtomicU64>::default();
        let instance =
            |n: usize| Arc::new(Instance::builder("a").id(format!("{n}")).address("h").port(1).build().unwrap());
        let all: Vec<_> = (0..n).map(|n| (instance(n), Arc::new(EndpointStats::new(changes.clone())))).collect();
        Listing::new(all.iter().map(|(instance, stats)| (instance, stats)).collect(), changes)
    }

    fn ids(listing: &Listing) -> String {
        listing.pool().among.instances.iter().map(|instance| instance.id()).collect()
    }

    #[test]
    fn those_that_fail_are_left_out_unless_all_do() {
        let listing = listing(3);
        let fail = |index: usize| (0..2).for_each(|_| listing.usable.stats[index].failed(Instant::now()));

        fail(1);
        assert_eq!((ids(&listing), listing.pool().left_out.len()), ("02".into(), 1));

        fail(0);
        fail(2);
        assert_eq!((ids(&listing), listing.pool().left_out.len()), ("012".into(), 0));

        listing.usable.stats[1].succeeded();
        assert_eq!(ids(&listing), "1");
    }

    #[tokio::test(start_paused = true)]
    async fn those_that_were_left_out_come_back_in_time() {
        let listing = listing(2);
        (0..2).for_each(|_| listing.usable.stats[0].failed(Instant::now()));
        assert_eq!(ids(&listing), "1");

        tokio::time::advance(Duration::from_secs(30)).await;

        assert_eq!(ids(&listing), "01");
    }

    #[cfg(any(feature = "grpc", feature = "http"))]
    #[test]
    fn at_most_half_are_left_out_for_bad_answers() {
        let listing = listing(4);
        let fail = |index: usize| (0..5).for_each(|_| _ = listing.usable.stats[index].errored(Instant::now()));

        fail(0);
        fail(1);
        assert_eq!(ids(&listing), "23");

        fail(2);
        assert_eq!(ids(&listing), "0123");

        // Any number of unreachable instances is ejected.
        (0..3).for_each(|index| assert!(listing.usable.stats[index].unreachable(Instant::now(), Duration::ZERO)));
        assert_eq!(ids(&listing), "3");
    }
}
