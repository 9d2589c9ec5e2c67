//! Measures how long the entries of one term take to commit, from samples of the leader's indexes.
//!
//! The reports of the followers cannot replace this, because a slow disk looks healthy between two writes.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;

#[derive(Default)]
pub(super) struct CommitTimes {
    term: u64,
    appended: Option<u64>,
    /// The sampled indexes that are not committed, with when they appeared. The leader's window of entries limits them.
    pending: VecDeque<(Option<u64>, Instant)>,
    /// How long the latest commit took.
    pub(super) latest: Duration,
}

impl CommitTimes {
    pub(super) fn sample(&mut self, term: u64, appended: Option<u64>, committed: Option<u64>) {
        if term != self.term {
            *self = Self { term, ..Self::default() };
        }
        if appended > self.appended {
            self.appended = appended;
            self.pending.push_back((appended, Instant::now()));
        }
        let finished = self.pending.partition_point(|(index, _)| *index <= committed);
        if let Some((_, appeared)) = self.pending.drain(..finished).next() {
            self.latest = appeared.elapsed();
        }
    }

    /// How long the oldest entry that is not committed has waited.
    pub(super) fn waiting(&self) -> Duration {
        self.pending.front().map_or(Duration::ZERO, |(_, appeared)| appeared.elapsed())
    }
}
