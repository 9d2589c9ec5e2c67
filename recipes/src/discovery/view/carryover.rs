//! Keeps instances listed through a restore or recovery, until they have had time to register again.
//!
//! The new ensemble has no sessions. Instead, it has a retained copy of each registration in its state, which it deletes
//! when the instance registers again or when its wait for old leases is over. A view that starts during the wait uses
//! these copies. A view that was already running keeps its own instances, because the restored state may be older.
//!
//! ZooKeeper clients may be unable to register during the wait, so the grace period starts when the wait is over.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    time::Duration,
};

use quorate::{Client, SessionView};
use tokio::time::{Instant, sleep};

use crate::{mirror::NodeChange, paths::name, session::LEASE_WAIT_POLL};

/// What the server appends to the path of a registration to name its retained copy.
const RETAINED_SUFFIX: &str = "~retained";

/// The instances of a previous ensemble that have not registered in the current one.
pub(super) struct Carryover {
    client: Client,
    /// `None` means the session timeout.
    grace: Option<Duration>,
    has_started: bool,
    session_epoch: Option<u64>,
    /// The paths at which they were registered.
    kept: BTreeSet<String>,
    since: std::time::Instant,
    /// When the grace period is over, once it has started.
    until: Option<Instant>,
}

impl Carryover {
    pub(super) fn new(client: &Client, grace: Option<Duration>) -> Self {
        let client = client.unowned();
        let kept = BTreeSet::new();
        let since = std::time::Instant::now();
        Self { client, grace, has_started: false, session_epoch: None, kept, since, until: None }
    }

    /// Returns the changes of a mirror that a view applies. Retained copies appear under their original paths, and
    /// deletions that a restore or recovery caused are withheld.
    pub(super) fn filter(&mut self, changes: Vec<NodeChange>) -> Vec<NodeChange> {
        let session = self.client.session();
        let epoch = session.as_ref().map(SessionView::epoch);
        let is_waiting = session.is_some_and(|session| session.is_in_lease_wait());
        let is_new_session = mem::replace(&mut self.session_epoch, epoch) != epoch;
        let is_recovered = is_new_session && is_waiting;
        let is_first = !mem::replace(&mut self.has_started, true);
        if self.kept.is_empty() {
            self.since = std::time::Instant::now();
            self.until = None;
        }
        let mut passed: Vec<NodeChange> = Vec::new();
        let mut copies = BTreeMap::new();
        for change in changes {
            match original_path(&change) {
                Some(path) if is_first => drop(copies.insert(path, change)),
                Some(_) => {}
                None if is_recovered && change.node.is_none() => _ = self.kept.insert(change.path),
                None => {
                    self.kept.remove(&change.path);
                    passed.push(change);
                }
            }
        }
        // During the wait, the server deletes only the copies of instances that are back, so an operator deleted these.
        if is_waiting && !is_new_session {
            for deletion in passed.iter_mut().filter(|change| change.node.is_none()) {
                if let Some(path) = deletion.path.strip_suffix(RETAINED_SUFFIX).and_then(|path| self.kept.take(path)) {
                    deletion.path = path;
                }
            }
        }
        // A copy can outlive the registration that replaces it.
        if !copies.is_empty() {
            passed.iter().for_each(|change| drop(copies.remove(&change.path)));
        }
        self.kept.extend(copies.keys().cloned());
        passed.extend(copies.into_iter().map(|(path, copy)| NodeChange { path, ..copy }));
        passed
    }

    /// Waits until the grace period is over, and returns the paths of the instances that have not registered again.
    /// Never completes while nothing is kept.
    ///
    /// Cancel safe.
    pub(super) async fn expired(&mut self) -> BTreeSet<String> {
        if self.kept.is_empty() {
            return std::future::pending().await;
        }
        loop {
            let session = self.client.session().filter(|_| self.client.state().is_connected());
            self.until = session.filter(|session| !session.is_in_lease_wait()).map(|session| {
                self.until.unwrap_or_else(|| Instant::now() + self.grace.unwrap_or(session.negotiated_timeout()))
            });
            if self.until.is_some_and(|until| until <= Instant::now()) {
                return mem::take(&mut self.kept);
            }
            sleep(LEASE_WAIT_POLL).await;
        }
    }

    /// Since when instances have been kept, if any are.
    pub(super) fn since(&self) -> Option<std::time::Instant> {
        (!self.kept.is_empty()).then_some(self.since)
    }
}

/// The path of the registration, if the node is its retained copy.
fn original_path(change: &NodeChange) -> Option<String> {
    let path = change.path.strip_suffix(RETAINED_SUFFIX)?;
    let instance: serde_json::Value = serde_json::from_slice(&change.node.as_ref()?.data).ok()?;
    (instance["id"] == name(path)).then(|| path.to_owned())
}
