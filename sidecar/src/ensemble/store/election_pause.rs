//! Gives an election time to finish when disks or connections are slow, and keeps a member with a hung disk out of it.
//!
//! openraft's election timer keeps running while a vote is stored. After a slow write, the timer has therefore already
//! expired on the candidate and on its voters, and a new election would cut each one short. A member neither requests
//! nor grants a pre-vote while it stores a vote, and then for twice as long as the write took, because the winner stores
//! another vote before its first heartbeat.
//!
//! The winner must also connect to its followers. After a vote for a candidate, the pause therefore continues until a
//! leader's heartbeat arrives, up to a limit that doubles with each election that produces none.

use std::time::Duration;

use parking_lot::Mutex;
use quorate_common::Backoff;
use tokio::time::Instant;

use crate::storage::Log;

/// A write that takes longer does not extend the pause, and pauses elections while it is pending.
const WRITE_MAX: Duration = Duration::from_secs(2);

/// How long the winner of an election may take to send its first heartbeat.
const WINNER_TIMEOUTS: Backoff = Backoff::new(Duration::from_millis(600), Duration::from_millis(2_400));

/// The pause around the last stored vote.
#[derive(Debug)]
pub(crate) struct ElectionPause {
    log: Log,
    /// When the pause ends; `None` while a vote is being stored.
    until: Mutex<Option<Instant>>,
    /// The term of the first vote since the last heartbeat, and until when the current winner is awaited.
    election: Mutex<Option<(u64, Instant)>>,
    /// When this member last granted a pre-vote to a member with a lower id.
    yielded_at: Mutex<Option<Instant>>,
}

impl ElectionPause {
    pub(super) fn new(log: Log) -> Self {
        Self { log, until: Mutex::new(Some(Instant::now())), election: Mutex::default(), yielded_at: Mutex::default() }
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

    /// Records that this member has voted in `term`, for itself or for another candidate.
    pub(crate) fn voted(&self, term: u64) {
        let mut election = self.election.lock();
        let first_term = election.map_or(term, |(first_term, _)| first_term);
        let earlier = u32::try_from(term.saturating_sub(first_term)).unwrap_or(u32::MAX);
        *election = Some((first_term, Instant::now() + WINNER_TIMEOUTS.delay(earlier)));
    }

    /// Records that the election has produced a working leader.
    pub(crate) fn leader_heard(&self) {
        *self.election.lock() = None;
    }

    /// Records a pre-vote for a member with a lower id. Over a long round trip, two members grant each other's
    /// pre-votes and would split the vote every time, so the one with the higher id yields.
    pub(crate) fn yield_to_other(&self) {
        *self.yielded_at.lock() = Some(Instant::now());
    }

    pub(crate) fn has_yielded_since(&self, asked_at: Instant) -> bool {
        self.yielded_at.lock().is_some_and(|at| at >= asked_at)
    }

    pub(crate) fn is_active(&self) -> bool {
        self.log.pending_write_age() > WRITE_MAX
            || self.until.lock().is_none_or(|until| Instant::now() < until)
            || self.election.lock().is_some_and(|(_, until)| Instant::now() < until)
    }
}
