//! Releases that wait for a moment, because a request of their holder may still be in flight.
//!
//! They do not keep the client open. Closing it waits for them, because closing the session would release them early.

use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use parking_lot::Mutex;
use tokio_util::task::TaskTracker;

use crate::runtime::ClientRuntime;

#[derive(Debug, Default)]
pub(crate) struct DelayedReleases {
    timers: TaskTracker,
    last_due: Mutex<Option<Instant>>,
}

impl DelayedReleases {
    /// Drops `release` after `delay`.
    pub(crate) fn add(&self, runtime: &ClientRuntime, delay: Duration, release: impl Send + 'static) {
        let mut last_due = self.last_due.lock();
        *last_due = last_due.max(Some(Instant::now() + delay));
        self.timers.spawn_on(runtime.sleep(delay).map(|()| drop(release)).boxed(), runtime.shared());
    }

    pub(super) fn time_left(&self) -> Duration {
        self.last_due.lock().map_or(Duration::ZERO, |due| due.saturating_duration_since(Instant::now()))
    }

    /// Waits until all releases are in the outbox. Cancel safe.
    pub(super) async fn wait(&self) {
        self.timers.close();
        self.timers.wait().await;
    }
}
