//! Strategies that choose the instance for the next call.

use std::sync::Arc;

use crate::discovery::{
    Instance,
    endpoints::{
        pool::Pool,
        weights::{Drawn, Weights},
    },
};

/// Chooses one of several instances.
pub trait Strategy: Send + Sync + 'static {
    /// Returns the index of the chosen candidate. `candidates` is never empty, and `turn` counts the picks.
    fn choose(&self, turn: usize, candidates: &[Arc<Instance>]) -> usize;

    /// Like [`Strategy::choose`], for strategies that also need call statistics. Balancers call this method.
    fn choose_among(&self, turn: usize, candidates: &Candidates<'_>) -> usize {
        self.choose(turn, candidates.instances())
    }

    /// Like [`Strategy::choose_among`], for strategies that also need the request. HTTP and gRPC calls use this method.
    ///
    /// This strategy spreads requests with the header `x-canary` over the canaries, and the rest over the other instances.
    /// It uses the `fastrand` crate.
    ///
    /// ```
    /// use std::sync::Arc;
    ///
    /// use quorate_recipes::discovery::{Candidates, Instance, RequestHead, Strategy};
    ///
    /// struct Canary;
    ///
    /// impl Strategy for Canary {
    ///     fn choose(&self, turn: usize, candidates: &[Arc<Instance>]) -> usize {
    ///         turn % candidates.len()
    ///     }
    ///
    ///     fn choose_for(&self, turn: usize, candidates: &Candidates<'_>, request: RequestHead<'_>) -> usize {
    ///         let is_canary = request.headers.contains_key("x-canary");
    ///         let is_match = |index: &usize| candidates.instance(*index).has_tag("canary") == is_canary;
    ///         let matching: Vec<usize> = (0..candidates.count()).filter(is_match).collect();
    ///         // Both kinds of request advance `turn`, so rotating with it could skip some instances.
    ///         fastrand::choice(matching).unwrap_or(turn % candidates.count())
    ///     }
    /// }
    /// ```
    fn choose_for(&self, turn: usize, candidates: &Candidates<'_>, _request: RequestHead<'_>) -> usize {
        self.choose_among(turn, candidates)
    }
}

/// The request for which a [`Strategy`] chooses an instance.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct RequestHead<'a> {
    /// The path, without the query. For gRPC, it is `/SERVICE/METHOD`.
    pub path: &'a str,
    /// The headers, or the metadata of a gRPC call.
    pub headers: &'a http::HeaderMap,
    /// The extensions that the caller has added.
    pub extensions: &'a http::Extensions,
}

/// The instances that a [`Strategy`] chooses from, with the statistics of this process's calls to them.
#[derive(Debug, Clone, Copy)]
pub struct Candidates<'a> {
    pub(super) pool: &'a Pool,
}

impl<'a> Candidates<'a> {
    /// Returns the instances to choose from. There is at least one. The first call after a change of the view takes
    /// linear time, which [`Candidates::count`] and [`Candidates::instance`] avoid.
    pub fn instances(&self) -> &'a [Arc<Instance>] {
        self.pool.instances()
    }

    /// Returns the number of instances to choose from, which is at least one.
    pub fn count(&self) -> usize {
        self.pool.among.len()
    }

    /// Returns the instance at this index.
    ///
    /// # Panics
    /// Panics unless `index` is less than [`Candidates::count`].
    pub fn instance(&self, index: usize) -> &'a Arc<Instance> {
        &self.pool.among.at(index).instance
    }

    /// Returns the number of calls in flight to the instance at this index, counted over all balancers of the view.
    pub fn under_way(&self, index: usize) -> usize {
        self.pool.among.at(index).stats.in_flight()
    }

    /// Returns the instances that are up but ejected because they have failed recently.
    pub fn left_out(&self) -> &'a [Arc<Instance>] {
        &self.pool.ejected
    }
}

/// Chooses all instances in turn, ignoring weights and zones. [`LeastBusy`] respects them.
#[derive(Debug, Clone, Copy, Default)]
pub struct RoundRobin;

impl Strategy for RoundRobin {
    fn choose(&self, turn: usize, candidates: &[Arc<Instance>]) -> usize {
        turn % candidates.len()
    }

    fn choose_among(&self, turn: usize, candidates: &Candidates<'_>) -> usize {
        turn % candidates.count()
    }
}

/// Chooses any instance at random, ignoring weights and zones. [`LeastBusy`] respects them.
#[derive(Debug, Clone, Copy, Default)]
pub struct Random;

impl Strategy for Random {
    fn choose(&self, _: usize, candidates: &[Arc<Instance>]) -> usize {
        fastrand::usize(0..candidates.len())
    }

    fn choose_among(&self, _: usize, candidates: &Candidates<'_>) -> usize {
        fastrand::usize(0..candidates.count())
    }
}

/// Draws two instances by their [weights](Instance::weight) and chooses the less busy one.
///
/// An instance with weight 10 receives ten times as many calls as one with weight 1, and fewer while it is slow. Its
/// load is the number of calls in flight divided by its weight. A call is in flight for as long as its
/// [`Pick`](super::Pick) exists, so keep the pick until the response has arrived.
///
/// A failed HTTP or gRPC attempt counts as load for 5 s more, or for its `Retry-After` of up to 30 s. Up to three more
/// instances are drawn while the best one has such failures.
#[derive(Debug, Clone)]
pub struct LeastBusy {
    /// In lower case.
    zone: Option<Arc<str>>,
    /// A random starting point, so that callers that start together do not pick the same instance.
    offset: f64,
}

/// Further draws while the best instance has failed recently. If most instances fail, two draws often find no other.
const REDRAWS_MAX: usize = 3;
/// Golden-ratio steps spread more evenly than random draws, so weights hold even over a few calls.
const STEP: f64 = 0.618_033_988_749_894_9;

impl Default for LeastBusy {
    fn default() -> Self {
        Self { zone: None, offset: fastrand::f64() }
    }
}

impl LeastBusy {
    /// Prefers instances in this zone. If the zone has no instances, or fewer than half of them are healthy, all zones
    /// are used. The comparison ignores case, as in Spring.
    #[must_use]
    pub fn prefer_zone(mut self, zone: impl Into<String>) -> Self {
        self.zone = Some(zone.into().to_ascii_lowercase().into());
        self
    }

    fn part(&self, turn: usize) -> f64 {
        (self.offset + turn as f64 * STEP).fract()
    }
}

impl Strategy for LeastBusy {
    fn choose(&self, turn: usize, candidates: &[Arc<Instance>]) -> usize {
        let weights_in = |zone: Option<&str>| -> Weights {
            let is_in =
                |one: &Instance| zone.is_none_or(|zone| one.zone().is_some_and(|its| its.eq_ignore_ascii_case(zone)));
            candidates
                .iter()
                .enumerate()
                .filter(|(_, one)| is_in(one))
                .map(|(index, one)| (index, one.weight()))
                .collect()
        };
        let near = Some(weights_in(self.zone.as_deref()));
        near.filter(|near| near.len() > 0).unwrap_or_else(|| weights_in(None)).at(self.part(turn)).index
    }

    fn choose_among(&self, turn: usize, candidates: &Candidates<'_>) -> usize {
        let pool = candidates.pool;
        let zone = self.zone.as_deref().and_then(|zone| pool.healthy_zone(zone));
        let weights = zone.unwrap_or_else(|| pool.weights());
        let draw = |fraction| Load::of(pool, weights.at(fraction));
        let mut best = draw(self.part(turn));
        // No instance is less busy than an idle one.
        if best.calls > 0 {
            best = best.or_lower(draw(fastrand::f64()), 0);
        }
        for _ in 0..REDRAWS_MAX {
            if !best.has_failures {
                break;
            }
            // Including the new call keeps one failure from moving all calls to an idle instance with a small weight.
            best = best.or_lower(draw(fastrand::f64()), 1);
        }
        best.drawn.index
    }
}

/// The load of a drawn instance.
struct Load {
    drawn: Drawn,
    calls: u64,
    has_failures: bool,
}

impl Load {
    fn of(pool: &Pool, drawn: Drawn) -> Self {
        let stats = &pool.among.at(drawn.index).stats;
        let failures = stats.recent_failures();
        Self { drawn, calls: (stats.in_flight() + failures) as u64, has_failures: failures > 0 }
    }

    /// Compares calls per weight, with `added` more calls on each side, without dividing.
    fn or_lower(self, other: Self, added: u64) -> Self {
        let own = (self.calls + added) * other.drawn.weight;
        let others = (other.calls + added) * self.drawn.weight;
        if (others, other.has_failures) < (own, self.has_failures) { other } else { self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::discovery::endpoints::Endpoint;

    /// Instances by id, weight and zone.
    fn instances(all: &[(&str, u32, &str)]) -> Vec<Arc<Instance>> {
        let instance = |(id, weight, zone): &(&str, u32, &str)| {
            let instance = Instance::builder("a").id(*id).address("h").port(1).weight(*weight).zone(*zone);
            Arc::new(instance.build().unwrap())
        };
        all.iter().map(instance).collect()
    }

    /// How often each instance is chosen in a thousand turns, with the given numbers of calls in flight.
    fn chosen(strategy: &impl Strategy, all: &[Arc<Instance>], ill: &[Arc<Instance>], busy: &[usize]) -> Vec<usize> {
        let endpoint = |instance: &Arc<Instance>| Endpoint::of(Instance::clone(instance).into(), &Arc::default());
        let pool = Pool::new(Arc::new(all.iter().map(endpoint).collect()), ill.into());
        for (endpoint, busy) in pool.among.iter().zip(busy) {
            (0..*busy).for_each(|_| endpoint.stats.begin());
        }
        let mut counts = vec![0; all.len()];
        for turn in 0..1000 {
            counts[strategy.choose_among(turn, &Candidates { pool: &pool })] += 1;
        }
        counts
    }

    #[test]
    fn round_robin_cycles_through_all_instances() {
        let all = instances(&[("a", 1, ""), ("b", 1, ""), ("c", 1, "")]);

        let turns: Vec<_> = (usize::MAX - 1..=usize::MAX).chain(0..3).map(|n| RoundRobin.choose(n, &all)).collect();

        assert_eq!(turns, [2, 0, 0, 1, 2]);
    }

    #[test]
    fn random_choice_is_always_in_range() {
        let all = instances(&[("a", 1, ""), ("b", 1, ""), ("c", 1, "")]);

        assert!((0..1000).all(|turn| Random.choose(turn, &all) < 3));
    }

    #[test]
    fn idle_instances_are_chosen_in_proportion_to_weight() {
        let all = instances(&[("a", 10, ""), ("b", 1, "")]);

        let counts = chosen(&LeastBusy::default(), &all, &[], &[0, 0]);

        assert!((86..=96).contains(&counts[1]), "{counts:?}");
    }

    #[test]
    fn busier_instance_gets_fewer_calls() {
        let all = instances(&[("a", 1, ""), ("b", 1, "")]);
        // The busier instance is chosen only if both random draws pick it.
        let counts = chosen(&LeastBusy::default(), &all, &[], &[5, 0]);
        assert!(counts[0] < 400, "{counts:?}");

        // Load is relative to weight: ten calls at weight ten equal one call at weight one.
        let all = instances(&[("a", 10, ""), ("b", 1, "")]);
        let counts = chosen(&LeastBusy::default(), &all, &[], &[10, 1]);
        assert!((86..=96).contains(&counts[1]), "{counts:?}");
    }

    #[test]
    fn preferred_zone_is_used_while_half_of_its_instances_are_healthy() {
        let all = instances(&[("a", 1, "eu-1"), ("b", 1, "us-1")]);
        let ill = instances(&[("c", 1, "eu-1"), ("d", 1, "eu-1")]);
        let near = LeastBusy::default().prefer_zone("EU-1");

        assert_eq!(chosen(&near, &all, &[], &[9, 0]), [1000, 0]);
        assert_eq!(chosen(&near, &all, &ill[..1], &[0, 0]), [1000, 0]);
        assert!(chosen(&near, &all, &ill, &[0, 0])[1] > 300);
        assert!(chosen(&LeastBusy::default().prefer_zone("ap-1"), &all, &[], &[0, 0])[1] > 300);
    }

    #[cfg(any(feature = "grpc", feature = "http"))]
    #[tokio::test(start_paused = true)]
    async fn zone_is_left_if_most_of_it_fails_health_checks_or_calls() {
        use crate::discovery::{ServiceView, Status};

        for (down, failing, leaves) in
            [("ab", "", false), ("abc", "", true), ("abcde", "", true), ("", "abc", true), ("a", "bc", true)]
        {
            let all = instances(&[("a", 1, "eu"), ("b", 1, "eu"), ("c", 1, "eu"), ("d", 1, "eu"), ("e", 1, "us")]);
            let mut all: Vec<_> = all.into_iter().map(Arc::unwrap_or_clone).collect();
            for instance in all.iter_mut().filter(|instance| down.contains(instance.id())) {
                instance.set_status(Status::Down);
                instance.set_failed_checks(Some("db"));
            }
            let view = ServiceView::fixed("a", all);
            for endpoint in view.listing().endpoints.iter().filter(|endpoint| failing.contains(endpoint.node())) {
                while endpoint.stats.on(crate::discovery::breaker::Event::Failed, tokio::time::Instant::now()).is_none()
                {
                }
            }
            let balancer = view.balancer(LeastBusy::default().prefer_zone("eu"));

            assert_eq!((0..50).any(|_| balancer.pick().unwrap().instance().id() == "e"), leaves, "{down}, {failing}");
        }
    }

    #[test]
    fn calls_are_spread_evenly_if_all_weights_are_zero() {
        let all = instances(&[("a", 0, ""), ("b", 0, "")]);

        let counts = chosen(&LeastBusy::default(), &all, &[], &[0, 0]);

        assert!(counts[0] > 300 && counts[1] > 300, "{counts:?}");
    }
}
