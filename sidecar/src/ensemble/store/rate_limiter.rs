//! Slows down snapshot writes while the log is in use, so that they do not delay the log flushes that clients wait for.

use std::{mem, time::Duration};

use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

/// So many times as long as the disk was kept busy.
const LEFT_TIMES: u32 = 3;

/// Shorter pauses are put together.
const PAUSE_MIN: Duration = Duration::from_millis(1);

/// Also after a disk that hung.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The pauses of one who writes.
#[derive(Debug)]
pub(crate) struct DiskRateLimiter<L> {
    /// The index of the log's last entry.
    last: L,
    /// What it was at the pause before.
    last_then: Option<u64>,
    due: Duration,
    stop: CancellationToken,
}

/// This member stops, and does not wait for what is written.
#[derive(Debug)]
pub(crate) struct Stopped;

impl<L: Fn() -> Option<u64>> DiskRateLimiter<L> {
    pub(crate) fn new(last: L, stop: CancellationToken) -> Self {
        Self { last_then: last(), last, due: Duration::ZERO, stop }
    }

    /// After the disk was kept busy for so long, blocks for a while if the log was written to meanwhile.
    ///
    /// # Panics
    /// Outside of the threads on which a runtime lets its tasks block.
    pub(crate) fn rest(&mut self, busy: Duration) -> Result<(), Stopped> {
        self.due += busy * LEFT_TIMES;
        if self.due < PAUSE_MIN {
            return Ok(());
        }
        let pause = mem::take(&mut self.due).min(PAUSE_MAX);
        let last = (self.last)();
        if mem::replace(&mut self.last_then, last) == last {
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

    #[tokio::test]
    async fn disk_is_left_to_a_log_that_is_written_to() {
        let last = AtomicU64::new(1);
        blocking(move || {
            let mut pace =
                DiskRateLimiter::new(|| Some(last.fetch_add(1, Ordering::Relaxed)), CancellationToken::new());
            let began = Instant::now();

            pace.rest(BUSY).unwrap();

            assert!(began.elapsed() >= BUSY * LEFT_TIMES);
        })
        .await;
    }

    #[tokio::test]
    async fn nobody_waits_for_a_log_that_is_quiet() {
        blocking(|| {
            let mut pace = DiskRateLimiter::new(|| Some(1), CancellationToken::new());
            let began = Instant::now();

            for _ in 0..100 {
                pace.rest(PAUSE_MAX).unwrap();
            }

            // Far less than the pauses would take, however slow the machine is.
            assert!(began.elapsed() < 50 * PAUSE_MAX);
        })
        .await;
    }

    #[tokio::test]
    async fn member_that_stops_waits_for_no_pause() {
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
