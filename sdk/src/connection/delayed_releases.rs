//! Releases that wait for a moment, because a request of their holder may still be in flight.
//!
//! They do not keep the client open. Closing it waits for them, because closing the session would release them early.

use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio_util::task::TaskTracker;

use crate::runtime::ClientRuntime;

/// How long a lock is kept after work that did not return, whether it was aborted, panicked or died with its process.
pub const RELEASE_DELAY_DEFAULT: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(crate) struct DelayedReleases {
    timers: TaskTracker,
    last_due: Mutex<Option<Instant>>,
}

impl DelayedReleases {
    /// Drops `release` after `delay`, in the returned task.
    pub(crate) fn add(&self, runtime: &ClientRuntime, delay: Duration, release: impl Send + 'static) -> JoinHandle<()> {
        let mut last_due = self.last_due.lock();
        *last_due = last_due.max(Some(Instant::now() + delay));
        self.timers.spawn_on(runtime.sleep(delay).map(|()| drop(release)).boxed(), runtime.shared())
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
