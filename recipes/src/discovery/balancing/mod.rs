//! Picks an instance for each request.
//!
//! Instances that have failed recently are ejected, unless no others remain. The `stats` and `breaker` modules have the rules.

mod strategy;

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use tokio::time::Instant;

pub use self::strategy::{Candidates, LeastBusy, Random, RequestHead, RoundRobin, Strategy};
use super::{
    Instance, NoInstances, ServiceView, Target,
    endpoints::{Endpoint, list::EndpointList, pool::Pool},
    error::MissingRole,
    priority,
    target::Kind,
};

/// Draws from the whole pool before the untried instances are put into a pool of their own.
const DRAWS_MAX: usize = 4;

/// What is known of the request that an instance is picked for.
#[derive(Clone, Copy, Default)]
#[cfg_attr(not(feature = "http"), allow(unreachable_pub, reason = "only that feature exports it"))]
pub struct Route<'a> {
    /// The role or key that the request is addressed to.
    pub target: Option<&'a Target>,
    /// What a strategy can see of the request.
    pub request: Option<RequestHead<'a>>,
}

/// Picks instances from a view. Created by [`ServiceView::balancer`]. It is cheap to clone, and clones share one
/// rotation.
///
/// All balancers of a view share their records of failures and of calls in flight.
#[derive(Debug)]
pub struct Balancer<S: ?Sized> {
    view: ServiceView,
    turn: Arc<AtomicUsize>,
    strategy: Arc<S>,
}

impl<S: ?Sized> Clone for Balancer<S> {
    fn clone(&self) -> Self {
        Self { view: self.view.clone(), turn: self.turn.clone(), strategy: self.strategy.clone() }
    }
}

impl ServiceView {
    /// Creates a balancer that picks instances with this strategy.
    pub fn balancer<S: Strategy>(&self, strategy: S) -> Balancer<S> {
        self.record_balancer();
        Balancer { view: self.clone(), turn: Arc::default(), strategy: Arc::new(strategy) }
    }
}

impl<S: Strategy> Balancer<S> {
    /// The same balancer, with the type of its strategy erased.
    #[cfg(any(feature = "grpc", feature = "http"))]
    pub(crate) fn erased(&self) -> Balancer<dyn Strategy> {
        Balancer { view: self.view.clone(), turn: self.turn.clone(), strategy: self.strategy.clone() }
    }
}

impl<S: Strategy + ?Sized> Balancer<S> {
    /// Picks the instance for the next request. If no instance is up, it picks from those that are down only because of
    /// failing [health checks](crate::App::check).
    ///
    /// # Errors
    /// Fails if no instance is available.
    pub fn pick(&self) -> Result<Pick, NoInstances> {
        self.pick_next(Route::default(), None)
    }

    /// Picks the instance that `target` names, as far as the view knows. It does not use the strategy.
    ///
    /// # Errors
    /// Fails if no instance is available, or if none has published the role.
    pub fn pick_target(&self, target: &Target) -> Result<Pick, NoInstances> {
        self.pick_next(Route { target: Some(target), request: None }, None)
    }

    /// Picks another instance to retry a request. It excludes `failed` and every instance that was picked earlier for
    /// the same request.
    ///
    /// ```no_run
    /// # async fn call(_: &str) -> Result<(), ()> { Ok(()) }
    /// # async fn example(balancer: quorate_recipes::discovery::Balancer<quorate_recipes::discovery::LeastBusy>)
    /// # -> Result<(), quorate_recipes::discovery::NoInstances> {
    /// let mut pick = balancer.pick()?;
    /// while call(&pick.instance().uri()).await.is_err() {
    ///     let other = balancer.pick_other(&pick);
    ///     pick.failure();
    ///     pick = other?;
    /// }
    /// pick.success();
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails if every available instance has been tried.
    pub fn pick_other(&self, failed: &Pick) -> Result<Pick, NoInstances> {
        self.pick_next(Route::default(), Some(failed))
    }

    /// Picks an instance that is ejected for unanswered calls and due for a trial call. `is_hedged` is true if a healthy
    /// instance will back the call up.
    #[cfg(any(feature = "grpc", feature = "http"))]
    pub(crate) fn pick_trial(&self, route: Route<'_>, is_hedged: bool) -> Option<Pick> {
        let listing = self.view.listing();
        let pool = listing.pool();
        let is_eligible = |endpoint: &&Arc<Endpoint>| {
            let best = |target| best_for(target, listing.endpoints.iter());
            route.target.is_none_or(|target| best(target).is_some_and(|best| Arc::ptr_eq(best, endpoint)))
        };
        let mut eligible = pool.unresponsive.iter().filter(is_eligible);
        let offer = super::breaker::Event::TrialOffered { is_hedged };
        let endpoint = eligible.find(|endpoint| endpoint.stats.on(offer, Instant::now()).is_some())?;
        Some(Pick::new(endpoint, Vec::new()))
    }

    /// Whether there is more than one instance to pick from.
    #[cfg(any(feature = "grpc", feature = "http"))]
    pub(crate) fn has_several(&self) -> bool {
        self.view.listing().endpoints.len() > 1
    }

    /// Picks an instance other than `failed` and those that were tried before it.
    pub(crate) fn pick_next(&self, route: Route<'_>, failed: Option<&Pick>) -> Result<Pick, NoInstances> {
        let tried =
            failed.map_or_else(Vec::new, |failed| failed.tried.iter().chain([&failed.endpoint]).cloned().collect());
        let listing = self.view.listing();
        let pool = listing.pool();
        let is_tried = |endpoint: &Arc<Endpoint>| tried.iter().any(|tried| Arc::ptr_eq(&tried.stats, &endpoint.stats));
        if let Some(target) = route.target {
            let best = |list: &EndpointList| best_for(target, list.iter().filter(|one| !is_tried(one))).cloned();
            // An ejected instance is better than none.
            let endpoint = best(&pool.among).or_else(|| best(&listing.endpoints));
            return Ok(Pick::new(&endpoint.ok_or_else(|| self.no_instances(route, tried.len()))?, tried));
        }
        if !pool.among.is_empty() {
            for _ in 0..DRAWS_MAX {
                let endpoint = self.choose(&pool, route);
                if !is_tried(endpoint) {
                    return Ok(Pick::new(endpoint, tried));
                }
            }
        }
        let without_tried = |list: &EndpointList| {
            let mut untried = list.clone();
            for endpoint in tried.iter().filter(|endpoint| list.get(endpoint.node()).is_some_and(is_tried)) {
                untried.remove(endpoint.node());
            }
            Arc::new(untried)
        };
        let mut untried = pool.narrowed(without_tried(&pool.among));
        if untried.among.is_empty() {
            // An ejected instance is better than none.
            untried = Pool::new(without_tried(&listing.endpoints), Arc::default());
        }
        if untried.among.is_empty() {
            return Err(self.no_instances(route, tried.len()));
        }
        Ok(Pick::new(self.choose(&untried, route), tried))
    }

    fn choose<'a>(&self, pool: &'a Pool, route: Route<'_>) -> &'a Arc<Endpoint> {
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        let candidates = Candidates { pool };
        pool.among.at(match route.request {
            Some(request) => self.strategy.choose_for(turn, &candidates, request),
            None => self.strategy.choose_among(turn, &candidates),
        })
    }

    fn no_instances(&self, route: Route<'_>, tried: usize) -> NoInstances {
        let snapshot = self.view.snapshot();
        let role = match route.target {
            Some(Target(Kind::Role(role))) => Some(Box::new(MissingRole::among(role, snapshot.instances()))),
            _ => None,
        };
        // An instance without the role has processed nothing.
        let tried = if role.is_some() { 0 } else { tried };
        let is_stale = !self.view.freshness().is_fresh();
        NoInstances { service: self.view.service().to_owned(), listed: snapshot.total_count(), tried, role, is_stale }
    }

    /// Returns the view that this balancer picks from.
    pub fn view(&self) -> &ServiceView {
        &self.view
    }
}

fn best_for<'a>(target: &Target, mut among: impl Iterator<Item = &'a Arc<Endpoint>>) -> Option<&'a Arc<Endpoint>> {
    match &target.0 {
        Kind::Role(role) => among.find(|endpoint| endpoint.has_role(role)),
        Kind::Key(key) => among.max_by_key(|endpoint| priority(endpoint.node(), key)),
    }
}

/// An instance that was picked for a request. Keep it until the response arrives, and then report the result with
/// [`Pick::success`] or [`Pick::failure`]. Dropping it reports nothing.
#[derive(Debug)]
pub struct Pick {
    endpoint: Arc<Endpoint>,
    /// The instances that were picked earlier for the same request.
    tried: Vec<Arc<Endpoint>>,
}

impl Pick {
    fn new(endpoint: &Arc<Endpoint>, tried: Vec<Arc<Endpoint>>) -> Self {
        endpoint.stats.begin();
        Self { endpoint: endpoint.clone(), tried }
    }

    /// Returns the picked instance.
    pub fn instance(&self) -> &Arc<Instance> {
        &self.endpoint.instance
    }

    #[cfg(any(feature = "grpc", feature = "http"))]
    pub(crate) fn stats(&self) -> &Arc<super::EndpointStats> {
        &self.endpoint.stats
    }

    /// Reports that the instance has responded, which clears its earlier failures.
    #[inline]
    pub fn success(self) {
        self.endpoint.stats.succeeded();
    }

    /// Reports that the instance was unreachable or failed the request. Two failures within 30 s eject it until those
    /// 30 s have passed, unless no instance would remain.
    pub fn failure(self) {
        self.endpoint.stats.failed(Instant::now());
    }
}

impl Drop for Pick {
    fn drop(&mut self) {
        self.endpoint.stats.end();
    }
}
