//! The background task that turns changed nodes into snapshots and notifies live values.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use quorate::{Client, Declared};
use tokio::{
    runtime::{Handle, RuntimeFlavor},
    sync::watch,
    task::block_in_place,
};
use tokio_util::sync::CancellationToken;

use super::{ConfigError, ConfigSnapshot, Env, live::Follower, snapshot::Ignored};
use crate::mirror::{Mirror, Nodes, Step};

pub(super) type Followers = Arc<Mutex<Vec<Weak<dyn Follower>>>>;

/// The settings and nodes that the updater has published.
pub(super) struct State {
    pub(super) snapshot: Arc<ConfigSnapshot>,
    /// By context.
    pub(super) nodes: BTreeMap<String, Arc<Nodes>>,
    pub(super) settled_epoch: u64,
    pub(super) stale_since: Option<std::time::Instant>,
}

/// The last refresh request that was served, and its result.
#[derive(Default)]
pub(super) struct Refreshed {
    pub(super) requests: u64,
    pub(super) error: Option<ConfigError>,
}

/// The background task that mirrors the contexts and publishes snapshots. It stops when the last `Config` clone is
/// dropped or the client is closed.
pub(super) struct Updater {
    pub(super) client: Client,
    pub(super) paths: Vec<String>,
    pub(super) env: Vec<Env>,
    pub(super) resolve_placeholders: bool,
    pub(super) mirror: Mirror,
    pub(super) stale_since: Option<std::time::Instant>,
    pub(super) followers: Followers,
    pub(super) requested: watch::Receiver<u64>,
    pub(super) refreshes: watch::Sender<Refreshed>,
    /// The entry in the client's list of recipes, with the revision in use.
    pub(super) declared: Declared,
}

impl Updater {
    pub(super) async fn run(mut self, publish: watch::Sender<Arc<State>>, stop: CancellationToken) {
        let shutdown = self.client.shutdown_token();
        // The refresh request that the next settled state serves.
        let mut requests = 0;
        loop {
            let step = tokio::select! {
                biased;
                () = shutdown.cancelled() => break,
                () = stop.cancelled() => break,
                Ok(()) = self.requested.changed() => {
                    requests = *self.requested.borrow_and_update();
                    self.mirror.confirm();
                    continue;
                }
                step = self.mirror.next() => step,
            };
            let error = match step {
                Step::Settled => {
                    self.stale_since = None;
                    None
                }
                Step::Suspended => {
                    self.mark_stale();
                    let before = publish.borrow().clone();
                    publish.send_replace(Arc::new(self.stale(&before)));
                    continue;
                }
                Step::Failed(error) => {
                    tracing::warn!(%error, "failed to read settings; serving the last known values and retrying");
                    self.mark_stale();
                    Some(error)
                }
                Step::Ended => break,
            };
            let before = publish.borrow().clone();
            let state = Arc::new(if error.is_none() { self.state(&before.snapshot) } else { self.stale(&before) });
            publish.send_replace(state.clone());
            self.notify(&state.snapshot);
            self.refreshes.send_replace(Refreshed { requests, error: error.map(Into::into) });
        }
        drop(publish);
        for follower in self.followers.lock().iter().filter_map(Weak::upgrade) {
            follower.end();
        }
    }

    fn mark_stale(&mut self) {
        self.stale_since.get_or_insert_with(std::time::Instant::now);
    }

    fn stale(&self, before: &State) -> State {
        State {
            snapshot: before.snapshot.clone(),
            nodes: before.nodes.clone(),
            settled_epoch: before.settled_epoch,
            stale_since: self.stale_since,
        }
    }

    /// Builds the state from the mirror, and logs the problems that are new since `before`.
    pub(super) fn state(&self, before: &ConfigSnapshot) -> State {
        let contexts = self.paths.iter().map(String::as_str).zip(self.mirror.nodes()).collect::<Vec<_>>();
        let nodes = contexts.iter().map(|(path, nodes)| (path.to_string(), Arc::new((*nodes).clone())));
        let nodes = nodes.collect();
        let mut snapshot = ConfigSnapshot::merge(contexts.into_iter(), &self.env, self.mirror.zxid());
        if self.resolve_placeholders {
            snapshot.resolve_placeholders(&|name| std::env::var(name).ok());
        }
        snapshot.ignored.difference(&before.ignored).for_each(Ignored::log);
        State {
            nodes,
            snapshot: Arc::new(snapshot),
            settled_epoch: self.mirror.settled_epoch(),
            stale_since: self.stale_since,
        }
    }

    /// Notifies the live values. The lock is released first, because they run application code.
    fn notify(&self, snapshot: &ConfigSnapshot) {
        self.declared.set_detail(format!("revision {}", snapshot.revision()));
        let followers: Vec<_> = {
            let mut followers = self.followers.lock();
            followers.retain(|follower| follower.strong_count() > 0);
            followers.iter().filter_map(Weak::upgrade).collect()
        };
        let notify = || followers.iter().for_each(|follower| follower.follow(snapshot));
        // Slow application code must not delay session heartbeats.
        match Handle::current().runtime_flavor() {
            RuntimeFlavor::MultiThread => block_in_place(notify),
            _ => notify(),
        }
    }
}
