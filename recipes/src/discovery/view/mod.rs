//! A caller's view of the instances of a service.
//!
//! One task per view maintains a [`Mirror`] of the service and publishes the result. It stops when the last clone of
//! the view is dropped or the client closes.

mod protection;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use arc_swap::{ArcSwap, Guard};
use futures_core::Stream;
use futures_util::{FutureExt, StreamExt, stream};
use quorate::Client;
use tokio::{
    runtime::{Handle, RuntimeFlavor},
    sync::watch,
    task::block_in_place,
    time::{Instant, sleep_until},
};
use tokio_util::sync::{CancellationToken, DropGuard};

use self::protection::{Listed, Protection};
use super::{
    DiscoveryError, Instance,
    endpoints::{pool::Listing, stats::EndpointStats},
    instance::json,
};
use crate::{
    Freshness,
    mirror::{Mirror, Step, name},
};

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
}

impl fmt::Debug for ServiceBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServiceBuilder").field("path", &self.path).field("grace", &self.grace).finish_non_exhaustive()
    }
}

impl ServiceBuilder {
    pub(super) fn new(client: &Client, path: String, service: &str) -> Self {
        Self { client: client.clone(), path, service: service.into(), filter: None, grace: None }
    }

    /// Restricts the view to instances for which `filter` returns true. The filter is called often and should be fast.
    /// If it panics, that instance is excluded.
    pub fn filter(mut self, filter: impl Fn(&Instance) -> bool + Send + Sync + 'static) -> Self {
        self.filter = Some(Arc::new(filter));
        self
    }

    /// Sets how long instances stay in the view when their disappearance suggests a registry problem: all of them after
    /// this client lost its session, or more than half of several simultaneously. The default is the session timeout,
    /// and zero disables this protection.
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = Some(grace);
        self
    }

    /// Reads the service and keeps watching it. If the service has no instances, or does not exist, the view is empty.
    ///
    /// # Errors
    /// Fails if the name is not valid in a path, if the client has no permission to read the service, or if no member
    /// is reachable within the limit of the client's retry policy, which defaults to 60 s.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn watch(self) -> Result<ServiceView, DiscoveryError> {
        // The view keeps the client open, and its background task must not.
        let client = self.client.unowned();
        let mut mirror = Mirror::new(&client, std::slice::from_ref(&self.path), 1, Duration::ZERO);
        mirror.fill().await?;
        let timeout = self.client.session().map_or(Duration::ZERO, |session| session.negotiated_timeout());
        let mut watcher = Watcher {
            client,
            path: self.path,
            service: self.service.clone(),
            filter: self.filter,
            protection: Protection::new(self.grace.unwrap_or(timeout)),
            mirror,
            nodes: BTreeMap::new(),
            session_epoch: self.client.session().map(|session| session.epoch()),
            shaken_until: None,
            doubted_since: None,
            told: BTreeSet::new(),
            skipped: 0,
            endpoints: Endpoints::default(),
        };
        watcher.list();
        let first = watcher.snapshot();
        let (publish, view) = ServiceView::new(self.service, first, Some(self.client.clone()));
        self.client.spawn_keeper(watcher.run(publish, view.inner.ended.clone()));
        Ok(view)
    }
}

/// The published state of a view.
#[derive(Debug)]
struct Snapshot {
    /// By the names of the nodes.
    all: Listed,
    usable: BTreeMap<String, Arc<Instance>>,
    /// What balancers pick from: the usable instances or, if there are none, those with failing health checks.
    list: Arc<Listing>,
    skipped: usize,
    settled_epoch: u64,
    doubted_since: Option<std::time::Instant>,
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
    snapshot: watch::Receiver<Arc<Snapshot>>,
    /// The listing of the snapshot, for balancers, because reading a watch channel takes a lock.
    listing: Arc<ArcSwap<Listing>>,
    ended: CancellationToken,
    _end: DropGuard,
    #[cfg(any(feature = "grpc", feature = "http"))]
    budget: quorate::retry::RetryBudget,
    /// Dropped last, because dropping the last clone of the client waits for earlier releases. `None` for a fixed view.
    client: Option<Client>,
}

/// Publishes new snapshots to a view.
struct Publisher {
    listing: Arc<ArcSwap<Listing>>,
    snapshot: watch::Sender<Arc<Snapshot>>,
}

impl Publisher {
    fn publish(&self, snapshot: Snapshot) {
        // Stored first, because a task that the snapshot wakes picks from the listing.
        self.listing.store(snapshot.list.clone());
        self.snapshot.send_replace(Arc::new(snapshot));
    }
}

impl fmt::Debug for ServiceView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let snapshot = self.snapshot();
        f.debug_struct("ServiceView")
            .field("service", &self.inner.service)
            .field("instances", &snapshot.usable.keys())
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
    fn new(service: Arc<str>, first: Snapshot, client: Option<Client>) -> (Publisher, Self) {
        let listing = Arc::new(ArcSwap::new(first.list.clone()));
        // A watch channel holds only the latest value, so it cannot fill up.
        let (sender, snapshot) = watch::channel(Arc::new(first));
        let ended = CancellationToken::new();
        let _end = ended.clone().drop_guard();
        let inner = Inner {
            service,
            snapshot,
            listing: listing.clone(),
            ended,
            _end,
            #[cfg(any(feature = "grpc", feature = "http"))]
            budget: Default::default(),
            client,
        };
        (Publisher { listing, snapshot: sender }, Self { inner: Arc::new(inner) })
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
        let all = instances.into_iter().map(|instance| (instance.id.clone(), Arc::new(instance))).collect();
        let snapshot = Snapshot::of(all, &mut Endpoints::default(), |_| true);
        Self::new(service.into(), snapshot, None).1
    }

    /// The name of the service.
    pub fn service(&self) -> &str {
        &self.inner.service
    }

    /// Returns the usable instances, sorted by id. An instance is usable if it is [up](Instance::is_up), has a valid
    /// address, and passes the filter.
    pub fn instances(&self) -> Arc<[Arc<Instance>]> {
        let snapshot = self.snapshot();
        if snapshot.is_fallback() { Arc::default() } else { snapshot.list.usable.instances.clone() }
    }

    /// All instances, usable or not.
    pub fn all(&self) -> Vec<Arc<Instance>> {
        self.snapshot().all.values().cloned().collect()
    }

    /// Returns the number of nodes that were skipped because they are not valid instances.
    pub fn skipped(&self) -> usize {
        self.snapshot().skipped
    }

    /// Returns whether the view is up to date. It is stale while the client is disconnected, and while it retains
    /// instances that are no longer listed ([`ServiceBuilder::grace`]).
    pub fn freshness(&self) -> Freshness {
        let snapshot = self.snapshot();
        match &self.inner.client {
            Some(client) => Freshness::of(client, snapshot.settled_epoch, snapshot.doubted_since),
            None => Freshness::Fresh,
        }
    }

    /// Returns a stream of changes to [`ServiceView::instances`], starting with an [`Added`](Change::Added) for each
    /// existing instance. There is no backlog: a slow consumer receives the difference between the last state that it
    /// saw and the latest one. The stream closes with the client.
    pub fn changes(&self) -> impl Stream<Item = Change> + Send + Unpin + use<> {
        self.changes_after(BTreeMap::new())
    }

    /// Like [`ServiceView::changes`], but without the initial events for existing instances.
    pub fn changes_from_now(&self) -> impl Stream<Item = Change> + Send + Unpin + use<> {
        self.changes_after(self.snapshot().usable.clone())
    }

    /// Increments a counter for this service, if the client has a metrics recorder.
    #[cfg(any(feature = "grpc", feature = "http"))]
    pub(crate) fn count(&self, name: &'static str) {
        if let Some(client) = &self.inner.client {
            client.metrics().count(name, &[("service", self.service())]);
        }
    }

    fn changes_after(
        &self,
        told: BTreeMap<String, Arc<Instance>>,
    ) -> impl Stream<Item = Change> + Send + Unpin + use<> {
        struct Changes {
            view: ServiceView,
            snapshot: watch::Receiver<Arc<Snapshot>>,
            told: BTreeMap<String, Arc<Instance>>,
            untold: VecDeque<Change>,
        }
        let mut snapshot = self.inner.snapshot.clone();
        snapshot.mark_changed();
        let changes = Changes { view: self.clone(), snapshot, told, untold: VecDeque::new() };
        let changes = stream::unfold(changes, |mut changes| async move {
            loop {
                if let Some(change) = changes.untold.pop_front() {
                    return Some((change, changes));
                }
                changes.snapshot.changed().await.ok()?;
                let newest = changes.snapshot.borrow_and_update().usable.clone();
                changes.untold = differences(&changes.told, &newest);
                changes.told = newest;
                // The stream keeps the view, and with it the watch.
                let _ = &changes.view;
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
        let mut snapshot = self.inner.snapshot.clone();
        let enough = snapshot.wait_for(|snapshot| snapshot.usable.len() >= n);
        let enough = match &self.inner.client {
            Some(client) => client.within(within, enough).await,
            // A fixed view never changes.
            None => enough.now_or_never(),
        };
        match enough {
            Some(Ok(_)) => Ok(()),
            Some(Err(_)) if self.inner.client.is_some() => Err(quorate::Error::Closed.into()),
            _ => {
                let (service, present) = (self.service().to_owned(), self.instances().len());
                Err(DiscoveryError::TooFew { service, wanted: n, present, within })
            }
        }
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
            if let Ok(runtime) = Handle::try_current() {
                runtime.spawn(async move { ended.run_until_cancelled(task).await });
            }
            return;
        };
        let shutdown = client.shutdown_token();
        client.spawn_keeper(async move {
            shutdown.run_until_cancelled(ended.run_until_cancelled(task)).await;
        });
    }

    /// Waits for the next change. Never completes for a view that no longer changes.
    #[cfg(any(feature = "grpc", feature = "http"))]
    pub(crate) async fn changed(&self) {
        let mut snapshot = self.inner.snapshot.clone();
        snapshot.mark_unchanged();
        if snapshot.changed().await.is_err() {
            std::future::pending().await
        }
    }

    /// The retry budget that all callers of the view share.
    #[cfg(any(feature = "grpc", feature = "http"))]
    pub(crate) fn budget(&self) -> &quorate::retry::RetryBudget {
        &self.inner.budget
    }

    fn snapshot(&self) -> Arc<Snapshot> {
        self.inner.snapshot.borrow().clone()
    }
}

fn differences(told: &BTreeMap<String, Arc<Instance>>, newest: &BTreeMap<String, Arc<Instance>>) -> VecDeque<Change> {
    let removed = told.iter().filter(|(node, _)| !newest.contains_key(*node));
    let removed = removed.map(|(_, instance)| Change::Removed(instance.clone()));
    let others = newest.iter().filter_map(|(node, instance)| match told.get(node) {
        None => Some(Change::Added(instance.clone())),
        Some(before) if before != instance => Some(Change::Updated(instance.clone())),
        Some(_) => None,
    });
    removed.chain(others).collect()
}

/// The task of a view.
struct Watcher {
    client: Client,
    path: String,
    service: Arc<str>,
    filter: Option<Filter>,
    mirror: Mirror,
    nodes: BTreeMap<String, crate::mirror::Mirrored>,
    protection: Protection,
    session_epoch: Option<u64>,
    /// Until when the last session loss counts as recent.
    shaken_until: Option<Instant>,
    doubted_since: Option<std::time::Instant>,
    /// The creation zxids of invalid or unconnectable instances, so that each is logged once.
    told: BTreeSet<u64>,
    /// The number of nodes that are not valid instances.
    skipped: usize,
    endpoints: Endpoints,
}

/// Call statistics by node name.
#[derive(Default)]
struct Endpoints {
    by_node: BTreeMap<String, Endpoint>,
    changes: Arc<AtomicU64>,
}

/// The statistics of an instance. They are reset when it changes its address or restarts.
struct Endpoint {
    address: Option<String>,
    ports: [Option<u16>; 2],
    registered_at_ms: i64,
    stats: Arc<EndpointStats>,
}

impl Endpoint {
    fn of(instance: &Instance, changes: &Arc<AtomicU64>) -> Self {
        let (address, ports) = (instance.address.clone(), [instance.port, instance.tls_port]);
        let stats = Arc::new(EndpointStats::new(changes.clone()));
        Self { address, ports, registered_at_ms: instance.registered_at_ms, stats }
    }

    fn is_of(&self, instance: &Instance) -> bool {
        self.address == instance.address
            && self.ports == [instance.port, instance.tls_port]
            && self.registered_at_ms == instance.registered_at_ms
    }
}

impl Watcher {
    async fn run(mut self, publisher: Publisher, stop: CancellationToken) {
        let shutdown = self.client.shutdown_token();
        loop {
            let release_at = self.protection.until();
            let step = tokio::select! {
                biased;
                () = shutdown.cancelled() => return,
                () = stop.cancelled() => return,
                step = self.mirror.next() => Some(step),
                () = sleep_until(release_at.unwrap_or_else(Instant::now)), if release_at.is_some() => None,
            };
            match step {
                Some(Step::Settled) => {
                    self.doubted_since = None;
                    self.list();
                }
                Some(Step::Suspended) => self.doubt(),
                Some(Step::Failed(error)) => {
                    tracing::warn!(service = %self.service, %error, "failed to read the service; using the last known instances");
                    self.doubt();
                }
                Some(Step::Ended) => return,
                None => self.protection.release(Instant::now()),
            }
            // The filter is user code and may block, and other tasks keep sessions alive on these threads.
            let aside = self.filter.is_some() && Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread;
            let snapshot = if aside { block_in_place(|| self.snapshot()) } else { self.snapshot() };
            if snapshot.is_fallback() && !publisher.snapshot.borrow().is_fallback() {
                tracing::warn!(service = %self.service, "no instance is up; calling instances with failing health checks");
            }
            publisher.publish(snapshot);
        }
    }

    fn doubt(&mut self) {
        self.doubted_since.get_or_insert_with(std::time::Instant::now);
    }

    /// Applies the current contents of the mirror.
    fn list(&mut self) {
        let now = Instant::now();
        if let Some(session) = self.client.session() {
            let before = self.session_epoch.replace(session.epoch());
            if before.is_some_and(|before| before != session.epoch()) {
                self.shaken_until = Some(now + session.negotiated_timeout());
            }
        }
        let shaken = self.shaken_until.is_some_and(|until| now < until);
        let mut listed = Listed::new();
        let (mut told, mut skipped) = (BTreeSet::new(), 0);
        for change in self.mirror.take_changes() {
            match change.node {
                Some(node) => self.nodes.insert(change.path, node),
                None => self.nodes.remove(&change.path),
            };
        }
        for (path, node) in self.nodes.iter().filter(|(path, _)| **path != self.path) {
            let fault = match json::read(&self.service, name(path), &node.data) {
                Ok(instance) => {
                    let fault = instance.address_error();
                    listed.insert(name(path).to_owned(), Arc::new(instance));
                    fault.map(|fault| fault.to_string())
                }
                // The parent node of a service with a longer name.
                Err(_) if node.data.is_empty() => None,
                Err(error) => {
                    skipped += 1;
                    Some(error.to_string())
                }
            };
            if let Some(fault) = fault {
                told.insert(node.czxid);
                if !self.told.contains(&node.czxid) {
                    tracing::warn!(path, fault, "ignoring an invalid service instance");
                }
            }
        }
        (self.told, self.skipped) = (told, skipped);
        self.protection.list(listed, shaken, now);
    }

    fn snapshot(&mut self) -> Snapshot {
        let takes = |instance: &Instance| {
            let taken = self.filter.as_ref().map(|filter| catch_unwind(AssertUnwindSafe(|| filter(instance))));
            taken.unwrap_or(Ok(true)).unwrap_or_else(|_| {
                tracing::error!(service = %self.service, id = instance.id(), "instance filter panicked; excluding the instance");
                false
            })
        };
        Snapshot {
            skipped: self.skipped,
            settled_epoch: self.mirror.settled_epoch(),
            doubted_since: self.doubted_since.or(self.protection.since().map(Instant::into_std)),
            ..Snapshot::of(self.protection.in_view(), &mut self.endpoints, takes)
        }
    }
}

impl Snapshot {
    fn is_fallback(&self) -> bool {
        self.usable.is_empty() && !self.list.usable.instances.is_empty()
    }

    fn of(all: Listed, endpoints: &mut Endpoints, takes: impl Fn(&Instance) -> bool) -> Self {
        let Endpoints { by_node, changes } = endpoints;
        by_node.retain(|node, endpoint| all.get(node).is_some_and(|instance| endpoint.is_of(instance)));
        for (node, instance) in &all {
            by_node.entry(node.clone()).or_insert_with(|| Endpoint::of(instance, changes));
        }
        let select = |has_status: fn(&Instance) -> bool| -> BTreeMap<_, _> {
            let selected = all.iter().filter(|(_, one)| has_status(one) && one.address_error().is_none() && takes(one));
            selected.map(|(node, instance)| (node.clone(), instance.clone())).collect()
        };
        let usable = select(Instance::is_up);
        // If all instances fail their checks, the cause is probably shared, and some calls may still succeed.
        let fallback = if usable.is_empty() { select(Instance::is_failing_checks) } else { BTreeMap::new() };
        let list = usable.iter().chain(&fallback).map(|(node, instance)| (instance, &by_node[node].stats)).collect();
        let list = Arc::new(Listing::new(list, changes.clone()));
        Self { list, usable, all, skipped: 0, settled_epoch: 0, doubted_since: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn instance(id: &str, weight: u32) -> (String, Arc<Instance>) {
        let instance = Instance::builder("orders").id(id).address("h").port(1).weight(weight).registered_at_ms(0);
        (id.to_owned(), Arc::new(instance.build().unwrap()))
    }

    #[test]
    fn only_what_differs_is_told() {
        let told = BTreeMap::from([instance("a", 1), instance("b", 1), instance("c", 1)]);
        let newest = BTreeMap::from([instance("b", 1), instance("c", 2), instance("d", 1)]);

        let changes = differences(&told, &newest);

        let expected = [
            Change::Removed(instance("a", 1).1),
            Change::Updated(instance("c", 2).1),
            Change::Added(instance("d", 1).1),
        ];
        assert_eq!(changes, expected);
        assert!(differences(&newest, &newest).is_empty());
    }

    #[cfg(any(feature = "grpc", feature = "http"))]
    #[tokio::test]
    async fn who_waits_for_a_change_does_not_hear_of_earlier_ones() {
        let snapshot = || Snapshot::of(Listed::new(), &mut Endpoints::default(), |_| true);
        let (publisher, view) = ServiceView::new("orders".into(), snapshot(), None);
        publisher.publish(snapshot());

        let changed = view.changed();
        tokio::pin!(changed);
        assert!(changed.as_mut().now_or_never().is_none());

        publisher.publish(snapshot());
        changed.await;
    }

    #[tokio::test]
    async fn from_now_on_only_what_is_new_is_a_change() {
        let mut endpoints = Endpoints::default();
        // Each once: an instance has the time at which it was built.
        let instance = |id: &str| Instance::builder("orders").id(id).address("10.0.0.7").port(80).build().unwrap();
        let [a, b] = ["a", "b"].map(|id| (id.to_owned(), Arc::new(instance(id))));
        let mut snapshot = |all: Listed| Snapshot::of(all, &mut endpoints, |_| true);
        let (publisher, view) = ServiceView::new("orders".into(), snapshot([a.clone()].into()), None);
        let (mut all, mut new) = (view.changes(), view.changes_from_now());

        publisher.publish(snapshot([a, b].into()));

        let is_added = |change: &Change, id| matches!(change, Change::Added(instance) if instance.id() == id);
        assert!(is_added(&all.next().await.unwrap(), "a") && is_added(&all.next().await.unwrap(), "b"));
        assert!(is_added(&new.next().await.unwrap(), "b"));
    }
}
