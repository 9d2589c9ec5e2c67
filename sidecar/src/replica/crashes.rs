//! Decides how long the next holder of a wait queue delays its work, if earlier holders have crashed in quick succession.
//!
//! Work that kills its process is handed to the next replica within milliseconds. Every server applies the expiries, so
//! the next holder learns the delay with its turn, even if it was not waiting yet. Nothing here is replicated.

use std::{
    collections::HashMap,
    hash::{BuildHasher, RandomState},
};

use quorate_tree::{Command, Op, Tree};

use super::LEADER_STREAM;

/// The longest delay. A series of crashes is forgotten when the work has been able to run for this long.
const DELAY_MAX_MS: i64 = 60_000;
/// The crashes of further queues are not counted.
const QUEUES_MAX: usize = 65_536;

/// The recent crashes.
#[derive(Debug, Default)]
pub(super) struct Crashes {
    /// By the hash of the queue's path.
    queues: HashMap<u64, Series>,
    hasher: RandomState,
    /// The timestamp of the latest command.
    now_ms: i64,
    pruned_ms: i64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Series {
    count: u32,
    /// When the next holder may start its work.
    start_ms: i64,
}

/// The expiry of a session.
#[derive(Clone, Copy, Debug)]
pub(super) struct Expiry {
    timeout_ms: i64,
    /// The timeout if the session has run out, or 0 if its end was detected or requested.
    silent_ms: i64,
    /// Whether an operator or a test asked for it, which says nothing about the work.
    is_requested: bool,
}

impl Expiry {
    /// Call this before the command is applied.
    pub(super) fn of(command: &Command, tree: &Tree) -> Option<Self> {
        let Op::ExpireSession { session, attachment, .. } = command.op else { return None };
        let timeout_ms = tree.session(session)?.timeout_ms.into();
        let silent_ms = if command.lane.member == LEADER_STREAM { timeout_ms } else { 0 };
        // Timeouts and crash detection name the attachment that has failed. A request to expire a session does not.
        Some(Self { timeout_ms, silent_ms, is_requested: attachment == u64::MAX })
    }
}

impl Crashes {
    /// Records a command. `vacated` lists the queues from which it has removed a holder by expiring its session.
    #[inline]
    pub(super) fn apply(&mut self, now_ms: i64, expiry: Option<Expiry>, vacated: &[&str]) {
        self.now_ms = now_ms;
        let Some(expiry @ Expiry { is_requested: false, .. }) = expiry else { return };
        if (now_ms - self.pruned_ms).abs() > DELAY_MAX_MS {
            self.queues.retain(|_, series| series.is_recent(now_ms));
            self.pruned_ms = now_ms;
        }
        for queue in vacated {
            if self.queues.len() < QUEUES_MAX {
                self.queues.entry(self.hasher.hash_one(queue)).or_default().record(expiry, now_ms);
            }
        }
    }

    /// The number of recent crashes in a queue, and the milliseconds until its holder may start.
    pub(super) fn of(&self, queue: &str) -> (u32, u32) {
        let series = self.queues.get(&self.hasher.hash_one(queue)).filter(|series| series.is_recent(self.now_ms));
        series.map_or((0, 0), |series| (series.count, (series.start_ms - self.now_ms).max(0) as u32))
    }
}

impl Series {
    fn record(&mut self, Expiry { timeout_ms, silent_ms, .. }: Expiry, now_ms: i64) {
        if !self.is_recent(now_ms) {
            self.count = 0;
        } else if now_ms - silent_ms / 2 < self.start_ms {
            // The process was dead before it could start the work, for example because several failed together.
            return;
        }
        self.count += 1;
        // The second delay makes up for the first failover, which is immediate.
        let delay_ms = if self.count == 1 { 0 } else { timeout_ms * i64::from(self.count) };
        self.start_ms = now_ms + delay_ms.min(DELAY_MAX_MS);
    }

    /// The leader's clock can also be set back.
    fn is_recent(self, now_ms: i64) -> bool {
        self.count > 0 && (now_ms - self.start_ms).abs() <= DELAY_MAX_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DETECTED: Expiry = Expiry { timeout_ms: 10_000, silent_ms: 0, is_requested: false };
    const TIMED_OUT: Expiry = Expiry { silent_ms: 10_000, ..DETECTED };

    /// The delays in seconds if each expiry comes `after_ms` after the time that `since` selects.
    fn delays(expiry: Expiry, after_ms: i64, since: fn(Series, i64) -> i64) -> [i64; 7] {
        let mut series = Series::default();
        let mut now_ms = 0;
        std::array::from_fn(|_| {
            now_ms = since(series, now_ms) + after_ms;
            series.record(expiry, now_ms);
            (series.start_ms - now_ms + 500).max(0) / 1000
        })
    }

    #[test]
    fn delay_grows_to_a_minute_with_and_without_crash_detection() {
        assert_eq!(delays(DETECTED, 5, |series, _| series.start_ms), [0, 20, 30, 40, 50, 60, 60]);
        assert_eq!(delays(TIMED_OUT, 7_000, |series, _| series.start_ms), [0, 20, 30, 40, 50, 60, 60]);
    }

    #[test]
    fn work_that_kills_each_holder_averages_at_most_one_crash_per_timeout_from_the_third() {
        for timeout_ms in [1_000, 10_000, 30_000] {
            let mut series = Series::default();
            for crashes in 1..20 {
                series.record(Expiry { timeout_ms, ..DETECTED }, series.start_ms);
                assert!(crashes == 1 || series.start_ms >= crashes * timeout_ms, "{timeout_ms} {series:?}");
            }
        }
    }

    #[test]
    fn replicas_that_fail_together_count_as_at_most_two_crashes() {
        assert_eq!(delays(DETECTED, 5, |_, previous| previous), [0, 20, 20, 20, 20, 20, 20]);
        assert_eq!(delays(TIMED_OUT, 600, |_, previous| previous), [0; 7]);
    }

    #[test]
    fn crashes_after_a_minute_of_work_are_not_delayed() {
        assert_eq!(delays(DETECTED, 61_000, |series, _| series.start_ms), [0; 7]);
    }
}
