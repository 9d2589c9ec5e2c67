//! State that the apply task shares with the leader task: the sessions that were opened, resumed or closed, the
//! progress of the leader's own proposals, and the clocks that timestamped the log.
//!
//! This is not a channel, because the apply task must never wait. Sessions are collected only on the leader, whose task
//! drains them at every tick. Every member tracks the clocks, because it may become the leader.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use quorate_tree::{SessionId, Tree};

use super::stamps::Stamps;
use crate::replica::LEADER_STREAM;

/// Changes that the apply task records and the leader task consumes.
#[derive(Debug, Default)]
pub(crate) struct SessionChanges {
    leads: AtomicBool,
    /// Whether any session is partly deleted. Followers track this too, because a new leader must finish the deletion.
    some_are_ending: AtomicBool,
    sessions: Mutex<Vec<SessionId>>,
    leader_position: Mutex<LeaderPosition>,
    stamps: Stamps,
}

/// The progress of applying the leader's own proposals.
#[derive(Clone, Copy, Debug, Default)]
struct LeaderPosition {
    /// The term in which this member leads, if it does.
    term: Option<u64>,
    next: u64,
}

impl SessionChanges {
    /// Records that a session was opened, resumed or closed.
    pub(crate) fn tell(&self, session: SessionId) {
        if self.leads.load(Ordering::Acquire) {
            self.sessions.lock().push(session);
        }
    }

    /// Records whether the replica has sessions whose ephemeral nodes are being deleted.
    pub(crate) fn set_ending(&self, some: bool) {
        self.some_are_ending.store(some, Ordering::Release);
    }

    pub(crate) fn some_are_ending(&self) -> bool {
        self.some_are_ending.load(Ordering::Acquire)
    }

    /// Updates the position of the leader's own stream after some of its commands were applied.
    pub(crate) fn leader_applied(&self, tree: &Tree) {
        let mut position = self.leader_position.lock();
        if let Some(next) = position.term.and_then(|term| tree.next_in_lane(LEADER_STREAM, term)) {
            position.next = next;
        }
    }

    /// The sequence number of the first unapplied proposal in the leader's own stream.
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
