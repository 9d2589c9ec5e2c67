//! A caller's view of the instances of a service, and of the list of services.
//!
//! A background task publishes immutable snapshots that share most of their memory, so a change costs the task and every
//! reader time in proportion to the change.

mod carryover;
pub(crate) mod contents;
mod protection;
mod refresh;
pub(crate) mod services;
mod watcher;

use std::{
    collections::VecDeque,
    fmt,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use arc_swap::{ArcSwap, Guard};
use futures_core::Stream;
use futures_util::{FutureExt, StreamExt, stream};
use quorate::{
    Client,
    internal::{check_process, spawn_updater},
};
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use self::{contents::Contents, refresh::Refresher, watcher::Watcher};
pub use self::{
    contents::ServiceSnapshot,
    services::{ServiceList, ServiceSummary},
};
use super::{
    DiscoveryError, Instance,
    endpoints::{list::EndpointList, pool::Listing},
};
use crate::mirror::Freshness;

type Filter = Arc<dyn Fn(&Instance) -> bool + Send + Sync>;

/// A builder for a [`ServiceView`]. Created by [`Discovery::service`](super::Discovery::service).
#[derive(Clone)]
#[must_use = "the builder does nothing until `watch` is awaited"]
pub struct ServiceBuilder {
    client: Client,
    path: String,
    service: Arc<str>,
    filter: Option<Filter>,
    grace: Option<Duration>,
    cache: Option<PathBuf>,
    is_optional: bool,
}

impl fmt::Debug for ServiceBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServiceBuilder").field("path", &self.path).field("grace", &self.grace).finish_non_exhaustive()
    }
}

impl ServiceBuilder {
    pub(super) fn new(client: &Client, path: String, service: &str) -> Self {
        Self {
            client: client.clone(),
            path,
            service: service.into(),
            filter: None,
            grace: None,
            cache: None,
            is_optional: false,
        }
    }

    /// Restricts the view to instances for which `filter` returns true. It is called when an instance appears or
    /// changes, so its result should depend only on the instance. If it panics, that instance is excluded.
    pub fn filter(mut self, filter: impl Fn(&Instance) -> bool + Send + Sync + 'static) -> Self {
        self.filter = Some(Arc::new(filter));
        self
    }

    /// Sets how long instances stay in the view when their disappearance suggests a registry problem: any of them
    /// within one session timeout after an outage, or more than half of several simultaneously. An outage means that this
    /// client has lost its session, or failed to renew it for half of its timeout.
    ///
    /// The default is this client's session timeout, and zero disables this protection. After a restore or recovery,
    /// instances always stay until the ensemble's wait for old leases is over, and the period starts then.
    ///
    /// Instances that were not up, and those that were deregistered through this crate or the HTTP API, do not count. A
    /// view cannot distinguish a deregistration by Curator from an expired session. If
    /// most instances crash while another deregisters, the view cannot distinguish them either, and keeps all of them. The
    /// period starts again whenever the view keeps another instance.
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = Some(grace);
        self
    }

    /// Keeps a copy of the instances in a file in this directory. If no member responds within three seconds,
    /// [`ServiceBuilder::watch`] starts from that file, and the view is [stale](ServiceView::freshness) until the
    /// ensemble is back. A missing or corrupt file is ignored.
    ///
    /// ```no_run
    /// # async fn example() -> anyhow::Result<()> {
    /// let client = quorate::Client::from_env().build()?; // does not wait for a connection
    /// let discovery = quorate_recipes::Discovery::spring(&client);
    /// let payments = discovery.service("payments").cache_in("/var/lib/orders").watch().await?;
    /// # Ok(()) }
    /// ```
    pub fn cache_in(mut self, directory: impl Into<PathBuf>) -> Self {
        self.cache = Some(directory.into());
        self
    }

    /// Starts with no instances if the client cannot connect within three seconds and there is no
    /// [cache file](ServiceBuilder::cache_in). The view is [stale](ServiceView::freshness) until the ensemble is back.
    /// Rejected credentials and a denied read are still errors.
    ///
    /// ```
    /// # async fn example(discovery: quorate_recipes::Discovery) -> anyhow::Result<()> {
    /// let payments = discovery.service("payments").optional().watch().await?;
    /// # Ok(()) }
    /// ```
    pub fn optional(mut self) -> Self {
        self.is_optional = true;
        self
    }

    /// Reads the service and keeps watching it. If the service has no instances, or does not exist, the view is empty.
    ///
    /// # Errors
    /// Fails if the name is not valid in a path, if the client has no permission to read the service, or if no member
    /// is reachable within the limit of the client's retry policy, which defaults to 60 s, unless the view has a cache
    /// file or is [optional](ServiceBuilder::optional).
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn watch(self) -> Result<ServiceView, DiscoveryError> {
        let client = self.client.clone();
        let service = self.service.clone();
        let (watcher, first) = Watcher::start(self).await?;
        let (refresher, refreshes) = Refresher::new();
        let (publisher, view) = ServiceView::new(service, first, Some((client.clone(), refresher)));
        spawn_updater(&client, watcher.run(publisher, refreshes, view.inner.ended.clone()));
        Ok(view)
    }
}

/// The published state of a view.
struct Published {
    snapshot: ServiceSnapshot,
    skipped: usize,
    settled_epoch: u64,
    stale_since: Option<std::time::Instant>,
}

impl From<ServiceSnapshot> for Published {
    fn from(snapshot: ServiceSnapshot) -> Self {
        Self { snapshot, skipped: 0, settled_epoch: 0, stale_since: None }
    }
}

/// A continuously updated list of the instances of a service. Clones share one watch.
///
/// While the client is disconnected, the view returns the last known instances; see [`ServiceView::freshness`]. The
/// view keeps the client open.
#[derive(Clone)]
pub struct ServiceView {
    inner: Arc<Inner>,
}

struct Inner {
    service: Arc<str>,
    state: watch::Receiver<Published>,
    /// The listing of the snapshot, for balancers, because reading a watch channel takes a lock.
    listing: Arc<ArcSwap<Listing>>,
    has_balancer: Arc<AtomicBool>,
    ended: CancellationToken,
    _end: DropGuard,
    /// `None` for a fixed view.
    refresher: Option<Refresher>,
    #[cfg(any(feature = "grpc", feature = "http"))]
    budget: tower::retry::budget::TpsBudget,
    /// Dropped last, because dropping the last clone of the client waits for earlier releases. `None` for a fixed view.
    client: Option<Client>,
}

/// Publishes new snapshots to a view.
struct Publisher {
    listing: Arc<ArcSwap<Listing>>,
    state: watch::Sender<Published>,
    /// Whether a balancer has been created. Other readers of the view call no instance.
    has_balancer: Arc<AtomicBool>,
}

impl Publisher {
    fn snapshot(&self) -> ServiceSnapshot {
        self.state.borrow().snapshot.clone()
    }

    fn publish(&self, state: Published) {
        // Stored first, because a task that the new state wakes picks from the listing.
        self.listing.store(state.snapshot.listing.clone());
        self.state.send_replace(state);
    }
}

impl fmt::Debug for ServiceView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServiceView")
            .field("service", &self.inner.service)
            .field("snapshot", &self.snapshot())
            .finish_non_exhaustive()
    }
}

/// A change to the instances of a service.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum Change {
    /// This instance can be used from now on.
    Added(Arc<Instance>),
    /// The description of this instance has changed.
    Updated(Arc<Instance>),
    /// This instance can no longer be used: it is gone, or not up.
    Removed(Arc<Instance>),
}

impl ServiceView {
    fn new(service: Arc<str>, first: Published, source: Option<(Client, Refresher)>) -> (Publisher, Self) {
        let (client, refresher) = source.unzip();
        let listing = Arc::new(ArcSwap::new(first.snapshot.listing.clone()));
        // A watch channel holds only the latest value, so it cannot fill up.
        let (sender, state) = watch::channel(first);
        let ended = CancellationToken::new();
        let _end = ended.clone().drop_guard();
        let has_balancer = Arc::new(AtomicBool::new(false));
        let inner = Inner {
            service,
            state,
            listing: listing.clone(),
            has_balancer: has_balancer.clone(),
            ended,
            _end,
            refresher,
            #[cfg(any(feature = "grpc", feature = "http"))]
            budget: Default::default(),
            client,
        };
        (Publisher { listing, state: sender, has_balancer }, Self { inner: Arc::new(inner) })
    }

    /// Creates a view of a fixed set of instances, without an ensemble. Use it in tests and for services at known
    /// addresses.
    ///
    /// ```
    /// # use quorate_recipes::discovery::{Instance, RoundRobin, ServiceView};
    /// # fn main() -> anyhow::Result<()> {
    /// let payments = Instance::builder("payments").address("10.0.0.7").port(8080).build()?;
    /// let balancer = ServiceView::fixed("payments", [payments]).balancer(RoundRobin);
    /// assert_eq!(balancer.pick()?.instance().uri(), "http://10.0.0.7:8080");
    /// # Ok(()) }
    /// ```
    pub fn fixed(service: &str, instances: impl IntoIterator<Item = Instance>) -> Self {
        let mut contents = Contents::default();
        instances.into_iter().for_each(|instance| contents.insert(&instance.id.clone(), instance, |_| true));
        Self::new(service.into(), contents.snapshot(1).into(), None).1
    }

    /// The name of the service.
    pub fn service(&self) -> &str {
        &self.inner.service
    }

    /// Returns the usable instances, sorted by id. An instance is usable if it is [up](Instance::is_up), has a valid
    /// address, and passes the filter.
    ///
    /// The first call after a change copies one pointer per instance. [`ServiceView::snapshot`] avoids that.
    pub fn instances(&self) -> Arc<[Arc<Instance>]> {
        let snapshot = self.snapshot();
        if snapshot.is_fallback() { Arc::default() } else { snapshot.listing.instances().clone() }
    }

    /// All instances, usable or not.
    pub fn all(&self) -> Vec<Arc<Instance>> {
        self.snapshot().all().cloned().collect()
    }

    /// Returns the current instances together with their revision, in constant time.
    pub fn snapshot(&self) -> ServiceSnapshot {
        self.inner.state.borrow().snapshot.clone()
    }

    /// Returns a number that grows with every change to the instances, whether or not they are usable. It is based on
    /// the zxid of the latest change, and is never zero.
    pub fn revision(&self) -> u64 {
        self.inner.state.borrow().snapshot.revision()
    }

    /// Waits until the [revision](ServiceView::revision) differs from `revision`, and returns the new one.
    ///
    /// ```
    /// # async fn example(payments: quorate_recipes::ServiceView) -> anyhow::Result<()> {
    /// loop {
    ///     let snapshot = payments.snapshot();
    ///     println!("{} of {} instances are up", snapshot.usable_count(), snapshot.total_count());
    ///     payments.changed_since(snapshot.revision()).await?;
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails if the revision can no longer change, because the client is closed or the view is fixed.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn changed_since(&self, revision: u64) -> Result<u64, DiscoveryError> {
        self.inner.client.as_ref().map_or(Ok(()), check_process)?;
        let mut state = self.inner.state.clone();
        let state = state.wait_for(|state| state.snapshot.revision() != revision).await;
        Ok(state.map_err(|_| quorate::Error::Closed)?.snapshot.revision())
    }

    /// Waits until the view includes every write acknowledged before this call. Changes are applied automatically, so this
    /// is needed only to read a write that has just been made.
    ///
    /// # Errors
    /// Fails if the service cannot be read, or if the client is closed.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn refresh(&self) -> Result<(), DiscoveryError> {
        self.inner.client.as_ref().map_or(Ok(()), check_process)?;
        match &self.inner.refresher {
            Some(refresher) => refresher.refresh().await,
            None => Ok(()),
        }
    }

    /// Returns the number of nodes that were skipped because they are not valid instances.
    pub fn skipped(&self) -> usize {
        self.inner.state.borrow().skipped
    }

    /// Returns whether the view is up to date. It is stale while the client is disconnected, and while it retains
    /// instances that are no longer listed ([`ServiceBuilder::grace`]).
    ///
    /// After a restore or recovery, the view is therefore stale until its instances have registered again or are
    /// removed. A view that starts during the wait for old leases uses the retained copies of the restored
    /// registrations. A view that was already running keeps its own instances instead.
    pub fn freshness(&self) -> Freshness {
        let Some(client) = &self.inner.client else { return Freshness::Fresh };
        Freshness::of(client, || {
            let state = self.inner.state.borrow();
            (state.settled_epoch, state.stale_since)
        })
    }

    /// Returns a stream of changes to [`ServiceView::instances`], starting with an [`Added`](Change::Added) for each
    /// existing instance. There is no backlog: a slow consumer receives the difference between the last state that it
    /// saw and the latest one. The stream closes with the client.
    ///
    /// # Dead instances
    ///
    /// If most instances crash together, or any disappears soon after an outage, the view keeps them for its
    /// [grace period](ServiceBuilder::grace), and this stream reports their removal only afterwards. That assumes a load
    /// balancer that ejects unreachable instances, as [`Balancer`](crate::discovery::Balancer) does. Tonic's
    /// `Channel::balance_channel` keeps sending calls to them. To feed such a balancer, build the view with
    /// `.grace(Duration::ZERO)`. The view can then be empty after an outage, until the instances have registered again.
    pub fn changes(&self) -> impl Stream<Item = Change> + Send + Unpin + use<> {
        self.changes_after(Arc::default())
    }

    /// Like [`ServiceView::changes`], but without the initial events for existing instances.
    pub fn changes_from_now(&self) -> impl Stream<Item = Change> + Send + Unpin + use<> {
        self.changes_after(self.snapshot().usable().clone())
    }

    /// Increments a counter for this service, if the client has a metrics recorder.
    #[cfg(any(feature = "grpc", feature = "http"))]
    pub(crate) fn count(&self, name: &'static str) {
        if let Some(client) = &self.inner.client {
            client.metrics().count(name, &[("service", self.service())]);
        }
    }

    fn changes_after(&self, reported: Arc<EndpointList>) -> impl Stream<Item = Change> + Send + Unpin + use<> {
        struct Changes {
            /// Keeps the watch alive.
            _view: ServiceView,
            state: watch::Receiver<Published>,
            reported: Arc<EndpointList>,
            pending: VecDeque<Change>,
        }
        let mut state = self.inner.state.clone();
        state.mark_changed();
        let changes = Changes { _view: self.clone(), state, reported, pending: VecDeque::new() };
        let changes = stream::unfold(changes, |mut changes| async move {
            loop {
                if let Some(change) = changes.pending.pop_front() {
                    return Some((change, changes));
                }
                changes.state.changed().await.ok()?;
                let newest = changes.state.borrow_and_update().snapshot.usable().clone();
                changes.pending = differences(&changes.reported, &newest);
                changes.reported = newest;
            }
        });
        Box::pin(changes.fuse())
    }

    /// Waits until at least `n` instances can be used.
    ///
    /// # Errors
    /// Fails if too few instances appear in time, or if the client is closed.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn wait_for(&self, n: usize, within: Duration) -> Result<(), DiscoveryError> {
        self.inner.client.as_ref().map_or(Ok(()), check_process)?;
        let mut state = self.inner.state.clone();
        let enough = state.wait_for(|state| state.snapshot.usable_count() >= n);
        // Releases the lock on the state.
        let enough = enough.map(|found| found.map(drop));
        let enough = match &self.inner.client {
            Some(client) => client.within(within, enough).await,
            // A fixed view never changes.
            None => enough.now_or_never(),
        };
        match enough {
            Some(Ok(_)) => Ok(()),
            Some(Err(_)) if self.inner.client.is_some() => Err(quorate::Error::Closed.into()),
            _ => {
                let service = self.service().to_owned();
                let present = self.snapshot().usable_count();
                Err(DiscoveryError::TooFew { service, wanted: n, present, within })
            }
        }
    }

    pub(super) fn record_balancer(&self) {
        self.inner.has_balancer.store(true, Ordering::Relaxed);
    }

    pub(super) fn listing(&self) -> Guard<Arc<Listing>> {
        self.inner.listing.load()
    }

    /// Spawns a task that is cancelled when the view is dropped.
    #[cfg(any(feature = "grpc", feature = "http"))]
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let ended = self.inner.ended.clone();
        let Some(client) = &self.inner.client else {
            // A call can be dropped outside of a runtime.
            if let Ok(runtime) = tokio::runtime::Handle::try_current() {
                runtime.spawn(async move { ended.run_until_cancelled(task).await });
            }
            return;
        };
        let shutdown = client.shutdown_token();
        client.spawn_keeper(async move {
            shutdown.run_until_cancelled(ended.run_until_cancelled(task)).await;
        });
    }

    /// Waits for the first change after this call. Never completes for a view that no longer changes.
    #[cfg(any(feature = "grpc", feature = "http"))]
    pub(crate) fn changed(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut state = self.inner.state.clone();
        state.mark_unchanged();
        async move {
            if state.changed().await.is_err() {
                std::future::pending().await
            }
        }
    }

    /// The retry budget that all callers of the view share: 20% of the calls of the last 10 s, plus 10 per second.
    #[cfg(any(feature = "grpc", feature = "http"))]
    pub(crate) fn budget(&self) -> &tower::retry::budget::TpsBudget {
        &self.inner.budget
    }
}

/// The revision after a change. It also grows when no node has changed, as when retained instances are released.
fn next_revision(revision: u64, zxid: u64) -> u64 {
    zxid.max(revision + 1)
}

/// The changes that lead from one list to the other, with the removals first.
fn differences(older: &EndpointList, newer: &EndpointList) -> VecDeque<Change> {
    let mut removed = VecDeque::new();
    let mut others = VecDeque::new();
    for difference in newer.differences(older) {
        match difference {
            (Some(old), None) => removed.push_back(Change::Removed(old.instance.clone())),
            (None, Some(new)) => others.push_back(Change::Added(new.instance.clone())),
            (Some(old), Some(new)) if old.instance != new.instance => {
                others.push_back(Change::Updated(new.instance.clone()));
            }
            _ => {}
        }
    }
    removed.append(&mut others);
    removed
}

#[cfg(test)]
mod tests {
    use super::*;

    fn instance(id: &str, weight: u32) -> Instance {
        Instance::builder("orders").id(id).address("h").port(1).weight(weight).registered_at_ms(0).build().unwrap()
    }

    #[cfg(any(feature = "grpc", feature = "http"))]
    impl ServiceView {
        /// Returns an empty view, and a function that adds, replaces or removes one of its instances.
        pub(crate) fn editable() -> (Self, impl FnMut(&str, Option<Instance>)) {
            let mut contents = Contents::default();
            let (publisher, view) = Self::new("orders".into(), contents.snapshot(1).into(), None);
            let set = move |id: &str, instance| {
                match instance {
                    Some(instance) => contents.insert(id, instance, |_| true),
                    None => contents.remove(id),
                }
                publisher.publish(contents.snapshot(publisher.snapshot().revision() + 1).into());
            };
            (view, set)
        }
    }

    fn snapshot(instances: &[(&str, u32)]) -> ServiceSnapshot {
        ServiceView::fixed("orders", instances.iter().map(|(id, weight)| instance(id, *weight))).snapshot()
    }

    #[test]
    fn only_differences_are_reported() {
        let older = snapshot(&[("b", 1), ("c", 1), ("e", 1)]);
        let newer = snapshot(&[("b", 1), ("c", 2), ("d", 1)]);

        let changes = differences(older.usable(), newer.usable());

        let expected = [
            Change::Removed(instance("e", 1).into()),
            Change::Updated(instance("c", 2).into()),
            Change::Added(instance("d", 1).into()),
        ];
        assert_eq!(changes, expected);
        assert!(differences(newer.usable(), newer.usable()).is_empty());
    }

    #[cfg(any(feature = "grpc", feature = "http"))]
    #[quorate_testkit::test]
    async fn waiting_for_a_change_ignores_earlier_ones() {
        let (publisher, view) = ServiceView::new("orders".into(), snapshot(&[]).into(), None);
        publisher.publish(snapshot(&[]).into());

        let changed = view.changed();
        tokio::pin!(changed);
        assert!(changed.as_mut().now_or_never().is_none());

        publisher.publish(snapshot(&[]).into());
        changed.await;
    }

    #[quorate_testkit::test]
    async fn changes_from_now_omits_existing_instances() {
        let (publisher, view) = ServiceView::new("orders".into(), snapshot(&[("a", 1)]).into(), None);
        let mut all = view.changes();
        let mut new = view.changes_from_now();

        publisher.publish(snapshot(&[("a", 1), ("b", 1)]).into());

        let is_added = |change: &Change, id| matches!(change, Change::Added(instance) if instance.id() == id);
        assert!(is_added(&all.next().await.unwrap(), "a") && is_added(&all.next().await.unwrap(), "b"));
        assert!(is_added(&new.next().await.unwrap(), "b"));
    }
}
