//! Delays work whose previous replicas keep crashing.
//!
//! With crash detection, a task that kills its process would otherwise reach every replica within milliseconds. The
//! server counts the crashes, and reports them with the grant.

use std::{sync::Arc, time::Duration};

use quorate::internal::has_unix_socket;

use super::Supervisor;
use crate::queue::Hold;

/// The server forgets a series of crashes after twice this time.
const DELAY_MAX: Duration = Duration::from_secs(60);
const DOUBLINGS_MAX: u32 = 3;

impl Supervisor {
    /// Waits until the work under `hold` may start, or the hold is over. Cancel safe.
    pub(crate) async fn wait_after_crashes(self: &Arc<Self>, hold: &Hold, partition: &str) {
        let (crashes, elapsed) = hold.crashes();
        let timeout = hold.session().negotiated_timeout();
        let delay = delay(crashes, timeout, has_unix_socket(&self.client)).saturating_sub(elapsed);
        if delay.is_zero() {
            return;
        }
        if self.update(|health| health.admit_log(self.now())).is_some() {
            tracing::error!(
                name = self.name(),
                path = crate::paths::parent(hold.path()),
                crashes,
                ?delay,
                "{} is delayed, because its previous replicas crashed; check whether it kills its process",
                self.kind.noun()
            );
        }
        self.update(|health| health.crashing.insert(partition.to_owned()));
        let _reported = Reported { supervisor: self, partition };
        hold.cancellation().run_until_cancelled(self.client.sleep(delay)).await;
    }
}

/// The time from the last of several crashes until the next start.
fn delay(crashes: u32, timeout: Duration, are_detected: bool) -> Duration {
    let Some(doublings) = crashes.checked_sub(2) else { return Duration::ZERO };
    let delay = timeout * (1 << doublings.min(DOUBLINGS_MAX));
    // Without crash detection, one session timeout has already passed.
    DELAY_MAX.min(if are_detected { delay } else { delay - timeout })
}

/// Reports a task as crashing until it is dropped.
struct Reported<'a> {
    supervisor: &'a Arc<Supervisor>,
    partition: &'a str,
}

impl Drop for Reported<'_> {
    fn drop(&mut self) {
        self.supervisor.update(|health| health.crashing.remove(self.partition));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_crashes_are_delayed_and_no_less_than_over_tcp() {
        let delays =
            |are_detected| [0, 1, 2, 3, 4, 50].map(|n| delay(n, Duration::from_secs(10), are_detected).as_secs());

        assert_eq!(delays(true), [0, 0, 10, 20, 40, 60]);
        assert_eq!(delays(false), [0, 0, 0, 10, 30, 60]);
    }
}
