//! Detects a replica that can still reach the leader but no longer applies the log.
//!
//! The leader's response to a keepalive carries its commit index. A client's heartbeat is answered only when the local
//! replica has applied that index, so no client keeps its lease on a frozen replica and misses the loss of its lock.
//!
//! A replica that stays behind that index for one election timeout is stalled. It rejects new sessions, and its
//! observers move to another upstream. This happens
//! if only the leader's connections to this member fail, for example. The readiness check cannot replace this one,
//! because it tolerates a lag of about 10 s by default, whatever the session timeout.

use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use crate::{ensemble::config::Timing, replica::Replica};

/// The last log index that the replica failed to reach in time, and when that happened.
#[derive(Debug, Default)]
pub(crate) struct StallDetector(Mutex<Option<(u64, Instant)>>);

impl StallDetector {
    /// Waits until the replica has applied the log up to `index`.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(crate) async fn wait_for(&self, replica: &Replica, index: u64, timing: Timing) {
        let mut applied = replica.applied();
        // The sender lives as long as the replica.
        while timeout(timing.contact_lost(), applied.wait_for(|applied| applied.log_index >= index)).await.is_err() {
            *self.0.lock() = Some((index, Instant::now()));
        }
    }

    /// Whether the replica still lacks an entry that a heartbeat waited for. The verdict expires, because the readiness
    /// check reports a lasting stall, and the log of an observer may be replaced by a shorter one.
    pub(crate) fn is_stalled(&self, replica: &Replica, timing: Timing) -> bool {
        let overdue = *self.0.lock();
        overdue
            .is_some_and(|(index, at)| at.elapsed() < timing.lag_max() && replica.applied().borrow().log_index < index)
    }
}
