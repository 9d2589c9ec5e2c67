//! The client's time limits, which derive from the session timeout.
//!
//! Suspicion is short, and only starts a search for a better server. Giving up on an attempt takes seconds. A rescue
//! moves the session, and must fit into its lease.
//!
//! By default, a client sends a heartbeat every second, probes other servers if one is unanswered for 0.5 to 2.5 s, and
//! reconnects after 6.7 s without a renewal. It allows 3 s for connecting, and 6.3 s for resuming its session, or 3.3 s
//! at a preferred endpoint.

use std::time::Duration;

/// The limits for a session with this timeout.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timing(pub(super) Duration);

impl Timing {
    /// How often timeouts and the lease are checked.
    pub(super) fn tick(self) -> Duration {
        (self.0 / 20).clamp(Duration::from_millis(1), Duration::from_millis(500))
    }

    /// The interval of heartbeats. An outage can find the lease this much shorter than a new one.
    pub(super) fn heartbeat(self) -> Duration {
        self.0 / 10
    }

    /// Suspicion: how long a heartbeat may go unanswered, if the previous one took `latency`.
    pub(super) fn suspicion(self, latency: Duration) -> Duration {
        (2 * latency).max(Duration::from_millis(500)).min(self.0 / 4)
    }

    /// Suspicion: the minimum while no request is waiting, so that few idle clients connect during an election.
    pub(super) fn idle_suspicion(self) -> Duration {
        Duration::from_secs(1).min(self.0 / 4)
    }

    /// Suspicion: how long a request of this size may take to reach the server, which assumes 2 Mbit/s.
    pub(super) fn upload(bytes: usize) -> Duration {
        Duration::from_micros(4 * bytes as u64)
    }

    /// Suspicion: how long a client without a stream waits for a server's status before it tries the others.
    pub(super) fn status(self) -> Duration {
        (self.0 / 10).clamp(Duration::from_millis(50), Duration::from_secs(1))
    }

    /// Giving up: the limit for one step of connecting.
    pub(super) fn attempt(self) -> Duration {
        (self.0 / 3).max(Duration::from_millis(500))
    }

    /// Rescue: the longest pause before an address is tried again.
    pub(super) fn retry(self) -> Duration {
        self.0 / 20
    }

    /// Rescue: the age of the lease at which the client reconnects although no server is known to be better.
    pub(super) fn silence_max(self) -> Duration {
        self.0 * 2 / 3
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connection::session::lease_margin;

    #[test]
    fn suspicion_precedes_giving_up_and_every_rescue_fits_into_the_lease() {
        for timeout in (4..=40).map(Duration::from_secs) {
            let timing = Timing(timeout);
            let lease = timeout - lease_margin(timeout);
            let latest_suspicion = timing.heartbeat() + timing.suspicion(timeout) + timing.tick();

            assert!(timing.tick() + timing.suspicion(Duration::ZERO) <= Duration::from_secs(1), "{timing:?}");
            assert!(timing.idle_suspicion() <= timing.suspicion(timeout), "{timing:?}");
            assert!(timing.attempt() > timing.suspicion(timeout).max(Duration::from_secs(1)), "{timing:?}");
            // A server without a quorum disconnects its clients after half of the timeout.
            assert!(latest_suspicion < timeout / 2, "{timing:?}");
            assert!(latest_suspicion + timing.attempt() < lease, "{timing:?}");
            assert!(timing.silence_max() + timing.tick() + 2 * timing.retry() < lease, "{timing:?}");
            // An outage of seven tenths of the timeout leaves time to reconnect.
            assert!(timing.heartbeat() + timeout * 7 / 10 + timing.retry() < lease, "{timing:?}");
        }
    }
}
