//! The pause before a task is started again.

use std::time::Duration;

use quorate::{Client, RetryPolicy, clock::BootInstant, retry::Delays};
use tokio_util::sync::CancellationToken;

/// The backoff resets if more than this passes between two pauses. It is also the pause of an exhausted policy.
const RESET_AFTER: Duration = Duration::from_secs(5);

pub(crate) struct Backoff<'a> {
    client: &'a Client,
    delays: Delays,
    resumed: BootInstant,
}

impl<'a> Backoff<'a> {
    pub(crate) fn new(client: &'a Client, policy: &RetryPolicy) -> Self {
        Self { client, delays: policy.delays(), resumed: client.clock().now() }
    }

    pub(crate) fn next_delay(&mut self) -> Duration {
        if self.client.clock().now().saturating_duration_since(self.resumed) > RESET_AFTER {
            self.delays.reset();
        }
        self.delays.next_delay().unwrap_or(RESET_AFTER)
    }

    /// Sleeps for the [next delay](Self::next_delay). Returns `false` if `shutdown` is cancelled first.
    pub(crate) async fn pause(&mut self, delay: Duration, shutdown: &CancellationToken) -> bool {
        let is_complete = shutdown.run_until_cancelled(self.client.sleep(delay)).await.is_some();
        self.resumed = self.client.clock().now();
        is_complete
    }
}
