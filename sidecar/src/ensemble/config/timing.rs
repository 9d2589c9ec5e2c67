//! The time limits of members and observers, by kind (`docs/decisions/0045-timeouts.md`).
//!
//! The intervals of heartbeats, retries and campaigns are the same for election timeouts from 600 ms to 1.2 s. Outside
//! that range, they are proportional to the election timeout.

use std::time::Duration;

/// The intervals are proportional to this, once it is limited to between half of the election timeout and all of it.
const PACE: Duration = Duration::from_millis(600);

/// The least time that a connection attempt or a request gets, whatever the election timeout.
const GIVE_UP_MIN: Duration = Duration::from_secs(5);

/// The longest wait before a rescue, unless the election timeout itself is longer.
const RESCUE_MAX: Duration = Duration::from_millis(2_400);

/// The timeouts and intervals for one election timeout.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    election: Duration,
    /// The base of the intervals.
    pace: Duration,
}

/// Intervals, which limit how often something happens.
impl Timing {
    pub(crate) fn of(election: Duration) -> Self {
        Self { election, pace: PACE.clamp(election / 2, election) }
    }

    /// The interval between the leader's heartbeats while no request is waiting for a confirmation.
    pub(crate) fn heartbeat_every(self) -> Duration {
        self.pace / 5
    }

    /// The interval between an upstream's heartbeats to an observer.
    pub(crate) fn upstream_heartbeat_every(self) -> Duration {
        self.pace / 2
    }

    /// The delay before a failed request to a peer is retried.
    pub(crate) fn retry(self) -> Duration {
        self.pace / 20
    }

    /// The interval between the followers' campaigns after the leader has exited. An election usually takes less time.
    pub(crate) fn turn(self) -> Duration {
        self.pace / 20
    }

    /// The minimum interval between keepalives. Each needs a quorum confirmation, so many sessions should share one.
    pub(crate) fn keepalive_spacing(self) -> Duration {
        self.pace / 10
    }

    /// The minimum interval between an observer's keepalives. Every hop can add it to a client's heartbeat latency.
    pub(crate) fn observer_keepalive_spacing(self) -> Duration {
        self.pace / 60
    }

    /// How often a member checks whether it has caught up with the commit index.
    pub(crate) fn lag_checked_every(self) -> Duration {
        self.pace * 4
    }

    /// The interval of the periodic checks that compare the desired state with the actual state.
    pub(crate) fn reconcile_every(self) -> Duration {
        self.pace / 6
    }

    /// How often a member checks the progress of its forwarding stream.
    pub(crate) fn progress_checked_every(self) -> Duration {
        self.pace / 2
    }

    /// The pause after a failed attempt to step down, because every attempt holds up proposals.
    pub(crate) fn step_down_retry(self) -> Duration {
        self.pace * 4
    }

    /// How long a voter that was removed stays a learner, so that it can be added again without losing its data.
    pub(crate) fn removal_grace(self) -> Duration {
        self.pace * 4
    }

    /// How long a follower refuses to vote for another member after it has answered a heartbeat. The cap is about the
    /// time it takes to detect that the leader's process has exited, so that the promise does not delay a failover.
    pub(crate) fn vote_promise(self) -> Duration {
        (self.election / 15).min(Duration::from_millis(40))
    }
}

/// Suspicion, which is short and starts only something harmless.
impl Timing {
    /// The duration of openraft's leader lease. A leader accepts no entries over a longer round trip, so this is also
    /// how long a task that polls all peers waits for each of them.
    pub(crate) fn lease(self) -> Duration {
        self.election / 2
    }

    /// A member that has not heard from the leader for this long considers it lost.
    pub(crate) fn contact_lost(self) -> Duration {
        self.election
    }

    /// How long a connection attempt runs alone before others start alongside it.
    pub(crate) fn redial_after(self) -> Duration {
        self.pace / 2
    }

    /// A handshake without a response for this long is also sent on a new connection.
    pub(crate) fn second_handshake_after(self) -> Duration {
        self.election * 2 / 3
    }

    /// How long a gRPC peer connection may be silent before it is pinged. This exceeds the interval between
    /// handshakes, so a healthy idle connection is never pinged.
    pub(crate) fn ping(self) -> Duration {
        self.pace * 8
    }

    /// An entry that takes longer than this to commit shows that disks are slow, so reads stop waiting for entries.
    pub(crate) fn slow_commit(self) -> Duration {
        self.pace / 5
    }

    /// Operators are warned about round trips that keep taking this long, for three handshakes in a row. It is an
    /// eighth of the election timeout, and at least 150 ms.
    pub(crate) fn slow_round_trip(self) -> Duration {
        self.lease().max(PACE) / 4
    }

    /// An observer whose upstream is silent for this long searches for another one, and stays connected meanwhile.
    pub(crate) fn upstream_overdue(self) -> Duration {
        self.pace * 2
    }

    /// How long an observer stays ready without a serving upstream, which gives it time to find another one.
    pub(crate) fn observer_contact_lost(self) -> Duration {
        self.pace * 3
    }
}

/// Giving up, which discards work in progress.
impl Timing {
    /// The timeout of a connection attempt, and of a request that does not wait for a disk.
    pub(crate) fn give_up(self) -> Duration {
        (self.election * 2).max(GIVE_UP_MIN)
    }

    /// How long sent data may remain unacknowledged by the peer's TCP stack, or blocked by a full receive buffer. The
    /// kernel acknowledges data even if the process is slow. After a longer outage, a new connection recovers sooner
    /// than TCP's exponential backoff.
    pub(crate) fn silence_max(self) -> Duration {
        self.election * 3 / 2
    }

    /// The limit of a [watchdog](crate::ensemble::watchdog) doubles from [`Self::stuck_after`] up to this.
    pub(crate) fn hung_after_max(self) -> Duration {
        self.lag_max() * 4
    }

    /// The timeout of a vote request, which waits for the voter's disk.
    pub(crate) fn vote_timeout(self) -> Duration {
        self.election * 16
    }

    /// How long a member may take to reach a given commit index before it becomes unready. With the default settings,
    /// this is about as long as ZooKeeper's followers may lag.
    pub(crate) fn lag_max(self) -> Duration {
        self.pace * 16
    }
}

/// Rescue, which moves clients or the leadership before their leases expire.
impl Timing {
    /// How long an open connection may owe data without making progress. It is then replaced. This takes at least one
    /// election timeout, and at most two.
    pub(crate) fn stuck_after(self) -> Duration {
        RESCUE_MAX.clamp(self.election, self.election * 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::limits::{ELECTION_TIMEOUT_MS, ELECTION_TIMEOUT_MS_MAX, ELECTION_TIMEOUT_MS_MIN};

    fn default() -> Timing {
        Timing::of(Duration::from_millis(ELECTION_TIMEOUT_MS))
    }

    #[test]
    fn suspicion_precedes_rescue_and_giving_up_with_every_election_timeout() {
        for ms in (ELECTION_TIMEOUT_MS_MIN..=ELECTION_TIMEOUT_MS_MAX).step_by(10) {
            let timing = Timing::of(Duration::from_millis(ms));
            let of_members = [
                timing.vote_promise(),
                timing.heartbeat_every() * 2,
                timing.redial_after(),
                timing.lease(),
                timing.second_handshake_after(),
                timing.contact_lost(),
                timing.stuck_after(),
                timing.give_up(),
            ];
            let of_observers = [
                timing.upstream_heartbeat_every() * 3,
                timing.upstream_overdue(),
                timing.observer_contact_lost(),
                timing.give_up(),
            ];
            assert!(of_members.is_sorted(), "{ms} ms: {of_members:?}");
            assert!(of_observers.is_sorted(), "{ms} ms: {of_observers:?}");
            assert!(timing.give_up() >= Duration::from_secs(5));
        }
    }

    #[test]
    fn default_limits_allow_the_documented_round_trip() {
        let timing = default();
        let round_trip = Duration::from_millis(400);

        assert!(round_trip + timing.heartbeat_every() < timing.lease());
        // TCP, TLS, the handshake, opening a stream, and its first request.
        assert!(round_trip * 5 < timing.stuck_after());
        // A restarted caller is verified over another new connection.
        assert!(round_trip * 8 < timing.give_up());
    }

    #[test]
    fn rescue_after_a_broken_or_hung_connection_fits_into_the_default_lease() {
        let timing = default();
        // What remains of a lease of 9 s that is renewed every 2 s.
        let remaining = Duration::from_secs(7);

        let after_a_break = timing.silence_max() + timing.stuck_after() + timing.contact_lost();
        // Heartbeats and then replication hang.
        let after_two_hangs = timing.stuck_after() * 2 + timing.heartbeat_every() * 2;

        for rescue in [after_a_break, after_two_hangs] {
            assert!(rescue + Duration::from_secs(1) < remaining, "{rescue:?}");
        }
    }

    #[test]
    fn default_heartbeats_and_campaigns_are_as_frequent_as_in_earlier_versions() {
        assert_eq!(default().heartbeat_every(), Duration::from_millis(120));
        assert_eq!(default().turn(), Duration::from_millis(30));
    }
}
