//! Delays work whose previous replicas keep crashing.
//!
//! With crash detection, a task that kills its process would otherwise reach every replica within milliseconds. The
//! server counts the crashes, and reports the delay with the grant.

use std::sync::Arc;

use super::Supervisor;
use crate::queue::Hold;

impl Supervisor {
    /// Waits until the work under `hold` may start, or the hold is over. Cancel safe.
    pub(crate) async fn wait_after_crashes(self: &Arc<Self>, hold: &Hold, partition: &str) {
        let (crashes, delay) = hold.crashes();
        if delay.is_zero() {
            return;
        }
        if self.failure_log.is_due() {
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
