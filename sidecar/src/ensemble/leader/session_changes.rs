//! What the applier tells the leader's task: sessions that began, moved or ended, whether some are ending, how far its own
//! stream is, and which clocks stamped the log.
//!
//! Not a channel, because the applier must never wait. Empty while this member does not lead; what is collected while
//! it leads is taken at every turn of the leader's task. Only the clocks are noted by every member, for it may lead next.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use quorate_tree::{SessionId, Tree};

use super::stamps::Stamps;
use crate::ensemble::pending::proposal_stream::LEADER_STREAM;

/// Written by the applier, read by the leader's task.
#[derive(Debug, Default)]
pub(crate) struct SessionChanges {
    leads: AtomicBool,
    /// Also while this member does not lead: who leads next has to go on with those ends.
    some_are_ending: AtomicBool,
    sessions: Mutex<Vec<SessionId>>,
    leader_position: Mutex<LeaderPosition>,
    stamps: Stamps,
}

/// How far the leader's own proposals are applied.
#[derive(Clone, Copy, Debug, Default)]
struct LeaderPosition {
    /// The term in which this member leads, if it does.
    term: Option<u64>,
    next: u64,
}

impl SessionChanges {
    /// A session began, moved or ended.
    pub(crate) fn tell(&self, session: SessionId) {
        if self.leads.load(Ordering::Acquire) {
            self.sessions.lock().push(session);
        }
    }

    /// Whether the copy has sessions whose end has begun.
    pub(crate) fn set_ending(&self, some: bool) {
        self.some_are_ending.store(some, Ordering::Release);
    }

    pub(crate) fn some_are_ending(&self) -> bool {
        self.some_are_ending.load(Ordering::Acquire)
    }

    /// Commands of a leader were applied.
    pub(crate) fn leader_applied(&self, tree: &Tree) {
        let mut position = self.leader_position.lock();
        if let Some(next) = position.term.and_then(|term| tree.next_in_lane(LEADER_STREAM, term)) {
            position.next = next;
        }
    }

    /// All before this seq in the leader's own stream were applied.
    pub(crate) fn next_of_leader(&self) -> u64 {
        self.leader_position.lock().next
    }

    pub(crate) fn stamps(&self) -> &Stamps {
        &self.stamps
    }

    pub(crate) fn begin(&self, term: u64) {
        *self.leader_position.lock() = LeaderPosition { term: Some(term), next: 1 };
        self.leads.store(true, Ordering::Release);
    }

    pub(crate) fn end(&self) {
        self.leads.store(false, Ordering::Release);
        *self.leader_position.lock() = LeaderPosition::default();
        self.sessions.lock().clear();
    }

    pub(crate) fn take(&self) -> Vec<SessionId> {
        std::mem::take(&mut *self.sessions.lock())
    }
}
