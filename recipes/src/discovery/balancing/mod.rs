//! Picks an instance for each request.
//!
//! Instances that have failed recently are ejected, unless no others remain. See [`EndpointStats`].

mod strategy;

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use tokio::time::Instant;

pub use self::strategy::{Candidates, LeastBusy, Random, RoundRobin, Strategy};
use super::{
    Instance, NoInstances, ServiceView,
    endpoints::{
        pool::{Pool, Usable},
        stats::EndpointStats,
    },
};

/// Draws from the whole pool before the untried instances are collected, which takes linear time.
const DRAWS_MAX: usize = 4;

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
        self.pick_untried(Vec::new())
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
        self.pick_untried(failed.tried.iter().chain([&failed.stats]).cloned().collect())
    }

    /// Picks an instance that is ejected for unanswered calls and due for a trial call. `is_hedged` is true if a healthy
    /// instance will back the call up.
    #[cfg(any(feature = "grpc", feature = "http"))]
    pub(crate) fn pick_trial(&self, is_hedged: bool) -> Option<Pick> {
        let pool = self.view.listing().pool();
        let (instance, stats) =
            pool.unresponsive.iter().find(|(_, stats)| stats.begin_trial(Instant::now(), is_hedged))?;
        Some(Pick::of(instance, stats, Vec::new()))
    }

    /// Whether there is more than one instance to pick from.
    #[cfg(any(feature = "grpc", feature = "http"))]
    pub(crate) fn has_several(&self) -> bool {
        self.view.listing().usable.instances.len() > 1
    }

    fn pick_untried(&self, tried: Vec<Arc<EndpointStats>>) -> Result<Pick, NoInstances> {
        let listing = self.view.listing();
        let pool = listing.pool();
        let is_tried = |stats: &Arc<EndpointStats>| tried.iter().any(|tried| Arc::ptr_eq(tried, stats));
        if !pool.among.instances.is_empty() {
            for _ in 0..DRAWS_MAX {
                let index = self.choose(&pool);
                if !is_tried(&pool.among.stats[index]) {
                    return Ok(Pick::new(&pool, index, tried));
                }
            }
        }
        let untried: Usable = pool.among.iter().filter(|(_, stats)| !is_tried(stats)).collect();
        let untried = if untried.instances.is_empty() {
            // An ejected instance is better than none.
            Pool::new(listing.usable.iter().filter(|(_, stats)| !is_tried(stats)).collect(), Arc::default())
        } else {
            Pool::new(untried, pool.left_out.clone())
        };
        if untried.among.instances.is_empty() {
            let (service, listed) = (self.view.service().to_owned(), self.view.all().len());
            return Err(NoInstances { service, listed, tried: tried.len() });
        }
        let index = self.choose(&untried);
        Ok(Pick::new(&untried, index, tried))
    }

    fn choose(&self, pool: &Pool) -> usize {
        self.strategy.choose_among(self.turn.fetch_add(1, Ordering::Relaxed), &Candidates { pool })
    }

    /// Returns the view that this balancer picks from.
    pub fn view(&self) -> &ServiceView {
        &self.view
    }
}

/// An instance that was picked for a request. Keep it until the response arrives, and then report the result with
/// [`Pick::success`] or [`Pick::failure`]. Dropping it reports nothing.
#[derive(Debug)]
pub struct Pick {
    instance: Arc<Instance>,
    stats: Arc<EndpointStats>,
    /// The instances that were picked earlier for the same request.
    tried: Vec<Arc<EndpointStats>>,
}

impl Pick {
    fn new(pool: &Pool, index: usize, tried: Vec<Arc<EndpointStats>>) -> Self {
        Self::of(&pool.among.instances[index], &pool.among.stats[index], tried)
    }

    fn of(instance: &Arc<Instance>, stats: &Arc<EndpointStats>, tried: Vec<Arc<EndpointStats>>) -> Self {
        stats.begin();
        Self { instance: instance.clone(), stats: stats.clone(), tried }
    }

    /// Returns the picked instance.
    pub fn instance(&self) -> &Arc<Instance> {
        &self.instance
    }

    #[cfg(any(feature = "grpc", feature = "http"))]
    pub(crate) fn stats(&self) -> &Arc<EndpointStats> {
        &self.stats
    }

    /// Reports that the instance has responded, which clears its earlier failures.
    pub fn success(self) {
        self.stats.succeeded();
    }

    /// Reports that the instance was unreachable or failed the request. Two failures within 30 s eject it until those
    /// 30 s have passed.
    pub fn failure(self) {
        self.stats.failed(Instant::now());
    }
}

impl Drop for Pick {
    fn drop(&mut self) {
        self.stats.end();
    }
}
