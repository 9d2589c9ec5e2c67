//! Detects on a follower that only the leader's heartbeats get through.
//!
//! Heartbeats are small and have their own connection, so they survive a hung proxy, a firewall rule for one direction,
//! or a path that drops large packets. Time counts only while they keep arriving, because after an outage the other
//! connections need a moment longer. A slow link or disk still makes progress, and another leader would not help it.

use tokio::time::Instant;

use crate::ensemble::{config::Timing, leadership::Stuck, watchdog::Watchdog};

/// The counters of which at least one changes while replication works.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReplicationProgress {
    /// The last index that the leader knows to be stored here.
    pub(crate) matched: Option<u64>,
    pub(crate) applied: u64,
    /// Counts the received parts of large requests, and the rejected probes for the end of the log.
    pub(crate) activity: u64,
}

/// Tracks progress from one heartbeat of a leader to the next.
#[derive(Debug)]
pub(crate) struct ProgressCheck {
    timing: Timing,
    last_heartbeat: Instant,
    /// Since when heartbeats have arrived without a gap.
    heard_since: Instant,
    /// The leader's last count of forwarded parts, and when it changed.
    forwarded: (u64, Instant),
    /// A gap in the heartbeats counts as progress.
    replication: Watchdog<(Instant, ReplicationProgress)>,
}

/// What a follower reports in its response to a heartbeat.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Verdict {
    pub(crate) stuck: Option<Stuck>,
    /// Whether the leader should replace the replication connection now.
    pub(crate) is_replication_hung: bool,
}

impl ProgressCheck {
    pub(crate) fn new(timing: Timing, now: Instant) -> Self {
        Self {
            timing,
            last_heartbeat: now,
            heard_since: now,
            forwarded: (0, now),
            replication: Watchdog::new(timing, now),
        }
    }

    /// Records the count of forwarded parts in a heartbeat. Forwarding is not stuck while that keeps changing.
    pub(crate) fn forwarded(&mut self, parts: u64, now: Instant) {
        if parts != self.forwarded.0 {
            self.forwarded = (parts, now);
        }
    }

    /// Records a heartbeat. `progress` is `None` unless this member is waiting for the network to deliver entries.
    pub(crate) fn heartbeat(
        &mut self,
        progress: Option<ReplicationProgress>,
        unreachable_since: Option<Instant>,
        now: Instant,
    ) -> Verdict {
        if now - self.last_heartbeat > self.timing.contact_lost() {
            self.heard_since = now;
        }
        self.last_heartbeat = now;
        let is_replication_hung = self.replication.is_hung(progress.map(|progress| (self.heard_since, progress)), now);
        let limit = self.timing.stuck_after();
        let stuck = if self.replication.stalled_for(now) >= limit {
            Some(Stuck::Replication)
        } else {
            let is_unreachable = unreachable_since.is_some_and(|since| now - since.max(self.heard_since) >= limit);
            let is_uploading = now - self.forwarded.1 < self.timing.lease();
            (is_unreachable && !is_uploading).then_some(Stuck::Forwarding)
        };
        Verdict { stuck, is_replication_hung }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// The first verdict and its time, for heartbeats at the given seconds.
    fn first_verdict(
        seconds: impl IntoIterator<Item = u64>,
        progress: fn(u64) -> Option<ReplicationProgress>,
        is_unreachable: bool,
    ) -> Option<(u64, Stuck)> {
        let start = Instant::now();
        let mut check = ProgressCheck::new(Timing::of(Duration::from_millis(1_200)), start);
        seconds.into_iter().find_map(|second| {
            let now = start + Duration::from_secs(second);
            Some((second, check.heartbeat(progress(second), is_unreachable.then_some(start), now).stuck?))
        })
    }

    #[test]
    fn replication_is_stuck_only_if_nothing_arrives() {
        let trickles = |activity| Some(ReplicationProgress { activity, ..Default::default() });

        assert_eq!(first_verdict(0..60, |_| Some(Default::default()), false), Some((3, Stuck::Replication)));
        assert_eq!(first_verdict(0..60, trickles, false), None);
        assert_eq!(first_verdict(0..60, |_| None, false), None);
    }

    #[test]
    fn forwarding_is_not_stuck_while_an_upload_proceeds() {
        let start = Instant::now();
        let mut check = ProgressCheck::new(Timing::of(Duration::from_millis(1_200)), start);

        let first_stuck = (0..60).find(|second| {
            let now = start + Duration::from_secs(*second);
            check.forwarded(*second.min(&10), now);
            check.heartbeat(None, Some(start), now).stuck.is_some()
        });

        assert_eq!(first_stuck, Some(11));
    }

    #[test]
    fn outage_of_the_heartbeats_does_not_count() {
        let seconds = || [0, 1].into_iter().chain(5..60);

        assert_eq!(first_verdict(seconds(), |_| None, true), Some((8, Stuck::Forwarding)));
        assert_eq!(first_verdict(seconds(), |_| Some(Default::default()), false), Some((8, Stuck::Replication)));
    }
}
