//! Slows down snapshot writes while the log is in use, so that they do not delay the log flushes that clients wait for.

use std::{mem, time::Duration};

use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

/// The ratio of a pause to the preceding write time.
const PAUSE_RATIO: u32 = 3;

/// Shorter pauses accumulate until they reach this duration.
const PAUSE_MIN: Duration = Duration::from_millis(1);

/// Caps the pause after a very slow write.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Inserts pauses between the writes of one snapshot.
#[derive(Debug)]
pub(crate) struct DiskRateLimiter<L> {
    /// Returns the index of the log's last entry.
    last: L,
    /// The last log index at the previous pause.
    last_at_pause: Option<u64>,
    due: Duration,
    stop: CancellationToken,
}

/// The member is shutting down, so the snapshot must be abandoned.
#[derive(Debug)]
pub(crate) struct Stopped;

impl<L: Fn() -> Option<u64>> DiskRateLimiter<L> {
    pub(crate) fn new(last: L, stop: CancellationToken) -> Self {
        Self { last_at_pause: last(), last, due: Duration::ZERO, stop }
    }

    /// Blocks in proportion to `busy`, the duration of the last write, if the log has grown since the last pause.
    ///
    /// # Panics
    /// Panics unless it is called on one of the runtime's blocking threads.
    pub(crate) fn rest(&mut self, busy: Duration) -> Result<(), Stopped> {
        self.due += busy * PAUSE_RATIO;
        if self.due < PAUSE_MIN {
            return Ok(());
        }
        let pause = mem::take(&mut self.due).min(PAUSE_MAX);
        let last = (self.last)();
        if mem::replace(&mut self.last_at_pause, last) == last {
            return if self.stop.is_cancelled() { Err(Stopped) } else { Ok(()) };
        }
        Handle::current().block_on(self.stop.run_until_cancelled(tokio::time::sleep(pause))).ok_or(Stopped)
    }
}

#[cfg(test)]
mod tests {
    use std::{
        sync::atomic::{AtomicU64, Ordering},
        time::Instant,
    };

    use super::*;

    const BUSY: Duration = Duration::from_millis(20);

    async fn blocking(test: impl FnOnce() + Send + 'static) {
        tokio::task::spawn_blocking(test).await.unwrap();
    }

    #[quorate_testkit::test]
    async fn pauses_while_the_log_is_growing() {
        let last = AtomicU64::new(1);
        blocking(move || {
            let mut pace =
                DiskRateLimiter::new(|| Some(last.fetch_add(1, Ordering::Relaxed)), CancellationToken::new());
            let began = Instant::now();

            pace.rest(BUSY).unwrap();

            assert!(began.elapsed() >= BUSY * PAUSE_RATIO);
        })
        .await;
    }

    #[quorate_testkit::test]
    async fn does_not_pause_while_the_log_is_idle() {
        blocking(|| {
            let mut pace = DiskRateLimiter::new(|| Some(1), CancellationToken::new());
            let began = Instant::now();

            for _ in 0..100 {
                pace.rest(PAUSE_MAX).unwrap();
            }

            // The limit is far below the sum of the pauses, and generous enough for a slow machine.
            assert!(began.elapsed() < 50 * PAUSE_MAX);
        })
        .await;
    }

    #[quorate_testkit::test]
    async fn shutdown_interrupts_the_pause() {
        let last = AtomicU64::new(1);
        blocking(move || {
            let stop = CancellationToken::new();
            stop.cancel();
            let mut pace = DiskRateLimiter::new(|| Some(last.fetch_add(1, Ordering::Relaxed)), stop);

            pace.rest(BUSY).unwrap_err();
        })
        .await;
    }
}
