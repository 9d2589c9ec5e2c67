//! A continuously updated list of all services under a root.
//!
//! One task mirrors the root and keeps only what the summaries need from each instance. It stops when the last clone of
//! the list is dropped or the client closes.

use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};

use quorate::{
    Client,
    internal::{check_process, spawn_updater},
};
use tokio::sync::watch;

use super::{
    carryover::Carryover,
    next_revision,
    refresh::{Refresher, Refreshes},
};
use crate::{
    discovery::{DiscoveryError, instance::json},
    mirror::{Freshness, Mirror, NodeChange, Step},
};

/// The most segments that the name of a listed service can have.
const NAME_SEGMENTS_MAX: usize = 8;
/// The most tags that are listed of one instance.
const TAGS_MAX: usize = 1_024;

/// A continuously updated list of services. Created by [`Discovery::watch_services`](crate::Discovery::watch_services).
/// Clones share one watch, and the list keeps the client open.
///
/// Unlike a [`ServiceView`](super::ServiceView), it retains missing instances only after a restore or recovery.
#[derive(Debug, Clone)]
pub struct ServiceList {
    state: watch::Receiver<State>,
    refresher: Refresher,
    client: Client,
}

/// One entry of a [`ServiceList`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ServiceSummary {
    /// The name of the service.
    pub name: String,
    /// The number of instances that are up and have a valid address.
    pub up: usize,
    /// The number of all instances.
    pub instances: usize,
    /// The tags of all instances, sorted and without duplicates. Each instance contributes at most 1,024.
    pub tags: Vec<String>,
}

#[derive(Debug, Default)]
struct State {
    services: BTreeMap<String, Counts>,
    revision: u64,
    settled_epoch: u64,
    stale_since: Option<std::time::Instant>,
}

#[derive(Debug, Default)]
struct Counts {
    /// Whether this is a child of the root, which is listed even without instances.
    has_node: bool,
    up: usize,
    instances: usize,
    tags: BTreeMap<String, usize>,
}

impl ServiceList {
    /// Lists the services in `subtrees`, which are at or below `root`.
    pub(crate) async fn watch(client: &Client, root: &str, subtrees: &[String]) -> Result<Self, DiscoveryError> {
        let mut mirror = Mirror::new(&client.unowned(), subtrees, NAME_SEGMENTS_MAX + 1, Duration::ZERO);
        mirror.fill().await?;
        let carryover = Carryover::new(client, None);
        let mut watcher = Watcher { root: root.to_owned(), mirror, carryover, counted: HashMap::new() };
        let (sender, state) = watch::channel(State::default());
        let changes = watcher.take_changes();
        watcher.publish(&sender, &changes);
        let (refresher, refreshes) = Refresher::new();
        let shutdown = client.shutdown_token();
        spawn_updater(client, async move {
            shutdown.run_until_cancelled(watcher.run(sender, refreshes)).await;
        });
        Ok(Self { state, refresher, client: client.clone() })
    }

    /// Returns the [revision](ServiceList::revision) and the services at that revision, sorted by name. A service may
    /// have no instances.
    pub fn services(&self) -> (u64, Vec<ServiceSummary>) {
        let state = self.state.borrow();
        (state.revision, state.services.iter().map(summary).collect())
    }

    /// Returns the service with this name.
    pub fn get(&self, name: &str) -> Option<ServiceSummary> {
        self.state.borrow().services.get_key_value(name).map(summary)
    }

    /// Returns a number that grows with every change to a service or to any of its instances. It is based on the zxid
    /// of the latest change, and is never zero.
    pub fn revision(&self) -> u64 {
        self.state.borrow().revision
    }

    /// Waits until the revision differs from `revision`, and returns the new one.
    ///
    /// # Errors
    /// Fails if the client is closed.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn changed_since(&self, revision: u64) -> Result<u64, DiscoveryError> {
        check_process(&self.client)?;
        let mut state = self.state.clone();
        let state = state.wait_for(|state| state.revision != revision).await.map_err(|_| quorate::Error::Closed)?;
        Ok(state.revision)
    }

    /// Waits until the list includes every write acknowledged before this call. Changes are applied automatically, so this
    /// is needed only to read a write that has just been made.
    ///
    /// # Errors
    /// Fails if the services cannot be read, or if the client is closed.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn refresh(&self) -> Result<(), DiscoveryError> {
        check_process(&self.client)?;
        self.refresher.refresh().await
    }

    /// Returns whether the list is up to date. It is stale while the client is disconnected, and while it includes
    /// instances that have not registered again after a restore or recovery.
    pub fn freshness(&self) -> Freshness {
        Freshness::of(&self.client, || {
            let state = self.state.borrow();
            (state.settled_epoch, state.stale_since)
        })
    }
}

/// Returns the name of the service that matches `name` apart from ASCII case. Among several, it prefers the one in
/// lower case.
pub fn find_ignoring_case(list: &ServiceList, name: &str) -> Option<String> {
    let state = list.state.borrow();
    let name = name.to_ascii_lowercase();
    if state.services.contains_key(&name) {
        return Some(name);
    }
    state.services.keys().find(|service| service.eq_ignore_ascii_case(&name)).cloned()
}

fn summary((name, counts): (&String, &Counts)) -> ServiceSummary {
    let tags = counts.tags.keys().cloned().collect();
    ServiceSummary { name: name.clone(), up: counts.up, instances: counts.instances, tags }
}

struct Watcher {
    root: String,
    mirror: Mirror,
    carryover: Carryover,
    /// What each instance has added to the counts, by its path below the root.
    counted: HashMap<Box<str>, Counted>,
}

struct Counted {
    is_up: bool,
    tags: Box<[String]>,
}

impl Watcher {
    async fn run(mut self, sender: watch::Sender<State>, mut refreshes: Refreshes) {
        loop {
            let step = tokio::select! {
                () = sender.closed() => return,
                () = refreshes.accept() => {
                    self.mirror.confirm();
                    continue;
                }
                step = self.mirror.next() => step,
                paths = self.carryover.expired() => {
                    let deletions = paths.into_iter().map(|path| NodeChange { root: 0, path, node: None });
                    self.publish(&sender, &deletions.collect::<Vec<_>>());
                    continue;
                }
            };
            match &step {
                Step::Ended => return,
                Step::Failed(error) => {
                    tracing::warn!(root = self.root, %error, "failed to read the services; using the last known list and retrying");
                }
                Step::Settled | Step::Suspended => {}
            }
            let changes = if matches!(step, Step::Settled) { self.take_changes() } else { Vec::new() };
            self.publish(&sender, &changes);
            refreshes.answer(&step);
        }
    }

    fn take_changes(&mut self) -> Vec<NodeChange> {
        self.carryover.filter(self.mirror.take_changes())
    }

    fn publish(&mut self, sender: &watch::Sender<State>, changes: &[NodeChange]) {
        // Parsed first, so that readers do not wait for it.
        let changes: Vec<_> = changes.iter().filter_map(|change| self.parse(change)).collect();
        sender.send_modify(|state| {
            if !changes.is_empty() || state.revision == 0 {
                state.revision = next_revision(state.revision, self.mirror.latest_zxid());
            }
            for (path, exists, instance) in changes {
                self.count(&mut state.services, path, exists, instance);
            }
            state.settled_epoch = self.mirror.settled_epoch();
            state.stale_since = self.mirror.stale_since().or(self.carryover.since());
        });
    }

    /// The path below the root, whether the node exists, and its instance. `None` for the root itself.
    fn parse<'a>(&self, change: &'a NodeChange) -> Option<(&'a str, bool, Option<Counted>)> {
        let path = change.path[self.root.len()..].trim_start_matches('/');
        let instance =
            change.node.as_ref().and_then(|node| json::read("", "", &node.data).ok()).map(|instance| Counted {
                is_up: instance.is_up() && instance.address_error().is_none(),
                tags: instance.tags().take(TAGS_MAX).map(str::to_owned).collect(),
            });
        (!path.is_empty()).then_some((path, change.node.is_some(), instance))
    }

    fn count(&mut self, services: &mut BTreeMap<String, Counts>, path: &str, exists: bool, instance: Option<Counted>) {
        let service = path.rsplit_once('/').map_or(path, |(service, _)| service);
        let counts = services.entry(service.to_owned()).or_default();
        if service == path {
            counts.has_node = exists;
        } else {
            if let Some(before) = self.counted.remove(path) {
                counts.add(&before, -1);
            }
            if let Some(instance) = instance {
                counts.add(&instance, 1);
                self.counted.insert(path.into(), instance);
            }
        }
        if !counts.has_node && counts.instances == 0 {
            services.remove(service);
        }
    }
}

impl Counts {
    fn add(&mut self, instance: &Counted, sign: isize) {
        self.instances = self.instances.saturating_add_signed(sign);
        self.up = self.up.saturating_add_signed(sign * isize::from(instance.is_up));
        for tag in &*instance.tags {
            let count = self.tags.entry(tag.clone()).or_default();
            *count = count.saturating_add_signed(sign);
            if *count == 0 {
                self.tags.remove(tag);
            }
        }
    }
}
