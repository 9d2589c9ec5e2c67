//! Gives an election time to finish when disks are slow, and keeps a member with a hung disk out of it.
//!
//! openraft's election timer keeps running while a vote is stored. After a slow write, the timer has therefore already
//! expired on the candidate and on its voters, and a new election would cut each one short. A member neither requests
//! nor grants a pre-vote while it stores a vote, and then for as long again as the write took.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::storage::Log;

/// The longest pause after a vote. A write that has been pending for longer pauses elections too.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// The pause around the last stored vote.
#[derive(Debug)]
pub(crate) struct ElectionPause {
    log: Log,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    pending_votes: usize,
    until: Option<Instant>,
}

impl ElectionPause {
    pub(super) fn new(log: Log) -> Self {
        Self { log, state: Mutex::default() }
    }

    pub(super) fn vote_queued(&self) {
        self.state.lock().pending_votes += 1;
    }

    pub(super) fn vote_stored(&self, took: Duration) {
        let mut state = self.state.lock();
        state.pending_votes -= 1;
        state.until = Some(Instant::now() + took.min(PAUSE_MAX));
    }

    pub(crate) fn is_active(&self) -> bool {
        let is_hung = self.log.pending_write_age() > PAUSE_MAX;
        let state = self.state.lock();
        is_hung || state.pending_votes > 0 || state.until.is_some_and(|until| Instant::now() < until)
    }
}
