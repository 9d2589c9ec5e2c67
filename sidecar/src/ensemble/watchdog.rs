//! Decides when a connection between two servers is hung (`docs/decisions/0045-timeouts.md`).
//!
//! A proxy can acknowledge data without forwarding it, so TCP reports no failure. A connection is therefore replaced if
//! it owes data and makes no progress while the peer's heartbeats arrive on another one. Every byte counts as progress,
//! so a slow link is not hung. The limit doubles until nothing is owed, in case the peer itself needs longer.

use std::time::Duration;

use quorate_common::Backoff;
use tokio::time::Instant;

use super::config::Timing;

/// Watches one connection and its replacements. `P` is any value that changes while the connection works.
#[derive(Debug)]
pub(crate) struct Watchdog<P> {
    limits: Backoff,
    replacements: u32,
    progress: Option<P>,
    progressed_at: Instant,
    replaced_at: Instant,
}

impl<P: PartialEq> Watchdog<P> {
    pub(crate) fn new(timing: Timing, now: Instant) -> Self {
        let limits = Backoff::new(timing.stuck_after(), timing.hung_after_max());
        Self { limits, replacements: 0, progress: None, progressed_at: now, replaced_at: now }
    }

    /// Records the progress, which is `None` while nothing is owed. Returns whether to replace the connection now.
    pub(crate) fn is_hung(&mut self, progress: Option<P>, now: Instant) -> bool {
        if progress.is_none() {
            self.replacements = 0;
        }
        if progress.is_none() || progress != self.progress {
            self.progress = progress;
            self.progressed_at = now;
        }
        let is_hung = now - self.progressed_at.max(self.replaced_at) >= self.limits.delay(self.replacements);
        if is_hung {
            self.replacements = self.replacements.saturating_add(1);
            self.replaced_at = now;
        }
        is_hung
    }

    /// For how long data has been owed without any progress, on this connection and those that it replaced.
    pub(crate) fn stalled_for(&self, now: Instant) -> Duration {
        now - self.progressed_at
    }

    /// Applies the longest limit until nothing is owed.
    pub(crate) fn use_longest_limit(&mut self) {
        self.replacements = u32::MAX;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds at which the connection is replaced, with one check per second and a first limit of 2.4 s.
    fn replacements(progress: fn(u64) -> Option<u64>) -> Vec<u64> {
        let start = Instant::now();
        let mut watchdog = Watchdog::new(Timing::of(Duration::from_millis(1_200)), start);
        (0..160).filter(|second| watchdog.is_hung(progress(*second), start + Duration::from_secs(*second))).collect()
    }

    #[test]
    fn idle_or_slow_connection_is_kept() {
        assert_eq!(replacements(|_| None), [0; 0]);
        assert_eq!(replacements(|second| Some(second / 3)), [0; 0]);
    }

    #[test]
    fn limit_doubles_up_to_its_maximum_while_the_replacements_hang() {
        assert_eq!(replacements(|_| Some(0)), [3, 8, 18, 38, 77, 116, 155]);
    }

    #[test]
    fn later_hang_gets_the_first_limit_again() {
        assert_eq!(replacements(|second| matches!(second, 0..10 | 20..25).then_some(0)), [3, 8, 23]);
    }
}
