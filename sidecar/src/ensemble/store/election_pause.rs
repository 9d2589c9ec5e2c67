//! Gives an election time to finish when disks are slow.
//!
//! openraft restarts its election timer before it stores a vote. After a slow write, the timer has therefore already
//! expired on the candidate and on its voters, and a new election would cut each one short. A member that has stored a
//! vote neither requests nor grants a pre-vote for as long again as the write took.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The pause that follows the last stored vote.
#[derive(Debug, Default)]
pub(crate) struct ElectionPause {
    /// When the vote became durable, and how long that took.
    last_vote: Mutex<Option<(Instant, Duration)>>,
}

impl ElectionPause {
    /// Records that a vote has just become durable.
    pub(super) fn vote_stored(&self, took: Duration) {
        *self.last_vote.lock() = Some((Instant::now(), took));
    }

    /// Whether the pause is still running. It lasts at most `limit`, even after a disk has hung.
    pub(crate) fn is_active(&self, limit: Duration) -> bool {
        self.last_vote.lock().is_some_and(|(stored_at, took)| stored_at.elapsed() < took.min(limit))
    }
}
