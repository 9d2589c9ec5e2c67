//! Records the work under the mutex, and checks that:
//!
//! - work does not overlap, and starts in the order of its tokens, unless an entry was evicted or a session was lost;
//! - work starts before the previous release commits only in the same session, and only after work that succeeded;
//! - a holder's first read finds no earlier entry in the queue, so it has overtaken none and follows the previous release;
//! - that read sees every write of the earlier holders, whether or not they awaited it;
//! - writes are applied in the order of their tokens, except for the unfenced writes of an evicted holder.
//!
//! The checks use the replies and the log of the ensemble. From the SDK, they take only tokens, paths and the session's lease.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
};

use anyhow::{Context, Result, ensure};
use quorate::SessionView;
use quorate_recipes::FencingToken;
use tracing::info;

use super::sequence;
use crate::durability::{self, EntryId};

/// The history of all clients. Clones share it.
#[derive(Clone, Default)]
pub(super) struct SharedHistory(Arc<Mutex<History>>);

#[derive(Default)]
pub(super) struct History {
    /// In the order in which the work started.
    grants: Vec<Grant>,
    /// The writes that are known to be applied, by zxid.
    writes: BTreeMap<u64, Write>,
    /// The operator's requests by the path of the entry, whatever their outcome.
    requested: BTreeSet<(String, Deletion)>,
    /// The requests that have succeeded.
    acknowledged: BTreeSet<(String, Deletion)>,
    pub(super) pending_requests: usize,
    /// Whether the ensemble may decline a release, which the client then retries.
    pub(super) has_low_disks: bool,
}

/// Counts as a pending request until it is dropped.
pub(super) struct PendingRequest(SharedHistory);

/// What the operator deletes of an entry.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Deletion {
    /// The first node, with or without the second.
    Eviction,
    /// Only the node for kazoo. The entry stays valid.
    SecondNode,
}

pub(super) struct Holder {
    pub(super) path: String,
    pub(super) token: FencingToken,
    pub(super) session: SessionView,
}

/// The replies to the first requests of a holder, and what happened while they were in flight.
pub(super) struct View {
    pub(super) entries: Vec<String>,
    pub(super) resource_zxid: u64,
    pub(super) has_reconnected: bool,
    pub(super) has_new_leader: bool,
}

/// A write to the resource. It is also the data that is written.
#[derive(Clone, Copy, Debug)]
pub(super) struct Write {
    pub(super) token: FencingToken,
    pub(super) is_fenced: bool,
}

struct Grant {
    holder: Holder,
    /// The index of the grant whose release had certainly not committed when this work started.
    handed_over_by: Option<usize>,
    view: Option<View>,
    end: Option<End>,
}

#[derive(Clone, Copy)]
struct End {
    is_successful: bool,
    /// The release follows this log entry.
    last_committed: EntryId,
}

impl SharedHistory {
    pub(super) fn lock(&self) -> MutexGuard<'_, History> {
        self.0.lock().expect("a panic ends the run")
    }

    pub(super) fn pending_request(&self) -> PendingRequest {
        self.lock().pending_requests += 1;
        PendingRequest(self.clone())
    }
}

impl Drop for PendingRequest {
    fn drop(&mut self) {
        self.0.lock().pending_requests -= 1;
    }
}

impl History {
    pub(super) fn deleting(&mut self, path: &str, deletion: Deletion) {
        self.requested.insert((path.to_owned(), deletion));
    }

    pub(super) fn deleted(&mut self, path: &str, deletion: Deletion) {
        self.acknowledged.insert((path.to_owned(), deletion));
    }

    /// Whether an eviction has been acknowledged.
    pub(super) fn is_evicted(&self, path: &str) -> bool {
        self.acknowledged.contains(&(path.to_owned(), Deletion::Eviction))
    }

    fn is_requested(&self, path: &str, deletion: Deletion) -> bool {
        self.requested.contains(&(path.to_owned(), deletion))
    }

    /// Whether only the holder's own release can have deleted its entry.
    fn is_valid(&self, holder: &Holder) -> bool {
        holder.session.is_live() && !self.is_requested(&holder.path, Deletion::Eviction)
    }

    /// Records the start of work, and returns the index of its grant.
    pub(super) fn start(&mut self, holder: Holder) -> Result<usize> {
        let previous = self.grants.iter().rposition(|grant| self.is_valid(&grant.holder));
        let mut handed_over_by = None;
        if let Some(previous) = previous {
            let grant = &self.grants[previous];
            if self.is_valid(&holder) {
                grant.check_successor(&holder)?;
            }
            if grant.is_release_uncommitted() && grant.holder.session.id() == holder.session.id() {
                handed_over_by = Some(previous);
            }
        }
        self.grants.push(Grant { holder, handed_over_by, view: None, end: None });
        Ok(self.grants.len() - 1)
    }

    pub(super) fn is_handed_over(&self, index: usize) -> bool {
        self.grants[index].handed_over_by.is_some()
    }

    pub(super) fn end(&mut self, index: usize, is_successful: bool) {
        self.grants[index].end = Some(End { is_successful, last_committed: durability::last_committed() });
    }

    pub(super) fn written(&mut self, zxid: u64, write: Write) {
        self.writes.insert(zxid, write);
    }

    pub(super) fn viewed(&mut self, index: usize, view: View) -> Result<()> {
        let holder = &self.grants[index].holder;
        // The replies may belong to the next session.
        if !holder.session.is_live() {
            return Ok(());
        }
        for earlier in view.entries.iter().filter(|path| sequence(path) < sequence(&holder.path)) {
            let is_retried = self.has_low_disks && self.has_ended_in(earlier, holder);
            ensure!(is_retried, "{} was granted while {earlier} was ahead of it in the queue", holder.path);
        }
        self.grants[index].view = Some(view);
        Ok(())
    }

    /// Whether the work of the entry at `path` ran in the session of `holder`, and has ended.
    fn has_ended_in(&self, path: &str, holder: &Holder) -> bool {
        self.grant_of(path).is_some_and(|grant| grant.end.is_some() && grant.holder.session.id() == holder.session.id())
    }

    fn grant_of(&self, path: &str) -> Option<&Grant> {
        self.grants.iter().rfind(|grant| grant.holder.path == path)
    }

    /// Checks the writes, and logs what the run has covered. Returns the number of requests that were checked.
    pub(super) fn finish(&self) -> Result<usize> {
        self.check_writes()?;
        self.log_coverage();
        Ok(self.writes.len() + 2 * self.grants.iter().filter(|grant| grant.view.is_some()).count())
    }

    fn check_writes(&self) -> Result<()> {
        let evicted = self.grants.iter().filter(|grant| self.is_requested(&grant.holder.path, Deletion::Eviction));
        let evicted: BTreeSet<_> = evicted.map(|grant| grant.holder.token).collect();
        let protected = self.writes.iter().filter(|(_, write)| write.is_fenced || !evicted.contains(&write.token));
        let mut last_zxids = BTreeMap::new();
        for (&zxid, write) in protected {
            let highest = last_zxids.keys().next_back().copied();
            ensure!(highest <= Some(write.token), "{write:?} was applied after a write with token {highest:?}");
            last_zxids.insert(write.token, zxid);
        }
        for Grant { holder, view, .. } in &self.grants {
            if let (Some(view), Some((token, &zxid))) = (view, last_zxids.range(..holder.token).next_back()) {
                ensure!(
                    view.resource_zxid >= zxid,
                    "the holder with token {} did not see the write of its predecessor with token {token}",
                    holder.token
                );
            }
        }
        Ok(())
    }

    /// The tests require each of these messages in some runs.
    fn log_coverage(&self) {
        let has_two_nodes = |grant: &Grant| grant.holder.path.contains("-lock-");
        if self.grants.array_windows().any(|[from, to]| has_two_nodes(from) != has_two_nodes(to)) {
            info!("a mutex passed between the two layouts");
        }
        let handovers = self.grants.iter().filter_map(|to| Some((&self.grants[to.handed_over_by?], to)));
        let handovers: Vec<_> = handovers.collect();
        let log = |message: &str, is_covered: &dyn Fn(&Grant, &Grant) -> bool| {
            let count = handovers.iter().filter(|(from, to)| is_covered(from, to)).count();
            if count > 0 {
                info!(count, "{message}");
            }
        };
        log("a mutex was handed over early", &|_, _| true);
        log("an early handover coincided with an eviction", &|from, to| {
            self.is_evicted(&from.holder.path) || self.is_evicted(&to.holder.path)
        });
        log("an early handover coincided with a rejected release", &|from, to| {
            to.view.as_ref().is_some_and(|view| view.entries.contains(&from.holder.path))
        });
        log("an early handover coincided with a reconnect", &|_, to| {
            to.view.as_ref().is_some_and(|view| view.has_reconnected)
        });
        log("an early handover coincided with a leader change", &|_, to| {
            to.view.as_ref().is_some_and(|view| view.has_new_leader)
        });
        log("an early handover coincided with a waiter of another session", &|_, to| {
            let mut waiters = to.view.iter().flat_map(|view| &view.entries).filter_map(|path| self.grant_of(path));
            waiters.any(|waiter| waiter.holder.session.id() != to.holder.session.id())
        });
    }
}

impl Grant {
    /// Whether the work has ended, and no member has applied a new log entry since.
    fn is_release_uncommitted(&self) -> bool {
        self.end.is_some_and(|end| end.last_committed == durability::last_committed())
    }

    fn check_successor(&self, next: &Holder) -> Result<()> {
        let Holder { path, token, session } = &self.holder;
        let end =
            self.end.with_context(|| format!("{} was granted while the work of {path} was running", next.path))?;
        ensure!(*token < next.token, "{} was granted after the later entry {path}", next.path);
        ensure!(
            !self.is_release_uncommitted() || end.is_successful && session.id() == next.session.id(),
            "{} was granted before the release of {path} committed, which had failed work or another session",
            next.path
        );
        Ok(())
    }
}

impl Write {
    pub(super) fn encode(self) -> String {
        format!("{} {}", self.token, self.is_fenced)
    }

    pub(super) fn decode(data: &[u8]) -> Result<Self> {
        let text = std::str::from_utf8(data)?;
        let (token, is_fenced) = text.split_once(' ').with_context(|| format!("no holder has written {text:?}"))?;
        Ok(Self { token: FencingToken(token.parse()?), is_fenced: is_fenced.parse()? })
    }
}
