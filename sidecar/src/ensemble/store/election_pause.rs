//! Gives an election time to finish when disks are slow, and keeps a member with a hung disk out of it.
//!
//! openraft's election timer keeps running while a vote is stored. After a slow write, the timer has therefore already
//! expired on the candidate and on its voters, and a new election would cut each one short. A member neither requests
//! nor grants a pre-vote while it stores a vote, and then for twice as long as the write took, because the winner stores
//! another vote before its first heartbeat.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::storage::Log;

/// A write that takes longer does not extend the pause, and pauses elections while it is pending.
const WRITE_MAX: Duration = Duration::from_secs(2);

/// The pause around the last stored vote.
#[derive(Debug)]
pub(crate) struct ElectionPause {
    log: Log,
    /// When the pause ends; `None` while a vote is being stored.
    until: Mutex<Option<Instant>>,
}

impl ElectionPause {
    pub(super) fn new(log: Log) -> Self {
        Self { log, until: Mutex::new(Some(Instant::now())) }
    }

    /// Waits for the write of a vote. Raft stores one at a time, and cancels that only when it stops.
    pub(super) async fn around<T>(&self, write: impl Future<Output = T>) -> T {
        let began = Instant::now();
        *self.until.lock() = None;
        let result = write.await;
        *self.until.lock() = Some(Instant::now() + began.elapsed().min(WRITE_MAX) * 2);
        result
    }

    pub(crate) fn is_storing_vote(&self) -> bool {
        self.until.lock().is_none()
    }

    pub(crate) fn is_active(&self) -> bool {
        self.log.pending_write_age() > WRITE_MAX || self.until.lock().is_none_or(|until| Instant::now() < until)
    }
}
