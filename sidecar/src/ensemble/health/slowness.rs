//! Names the causes of slowness in the log and in the status, from which `quorate check` reports them.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep_until;
use tracing::warn;

use crate::{clock::next_with_others, telemetry::LogThrottle};

const CHECK_EVERY: Duration = Duration::from_millis(600);

/// A timer that fires this late shows that the process was not running.
const LATE: Duration = Duration::from_millis(100);

/// The process is starved if this many of its last 16 timers were late. A single pause, such as a suspend, is not enough.
const LATE_TIMERS_MIN: u32 = 5;

/// The current causes of slowness on this server.
#[derive(Debug, Default)]
pub(crate) struct Slowness(Mutex<Vec<String>>);

impl Slowness {
    pub(crate) fn warnings(&self) -> Vec<String> {
        self.0.lock().clone()
    }

    /// Measures the delay of timers, and polls the other `causes`. Never resolves.
    pub(crate) async fn monitor(&self, causes: impl Fn() -> [Option<String>; 3]) {
        let throttles: [LogThrottle; 4] = std::array::from_fn(|_| LogThrottle::every(Duration::from_secs(60)));
        // One bit for each of the last timers.
        let mut late_timers = 0_u16;
        loop {
            let due = next_with_others(CHECK_EVERY);
            sleep_until(due).await;
            late_timers = late_timers << 1 | u16::from(due.elapsed() >= LATE);
            let starved = (late_timers.count_ones() >= LATE_TIMERS_MIN).then(|| {
                format!("this process is often paused for over {LATE:?}; check its CPU limit and the load on its host")
            });
            let mut warnings = Vec::new();
            for (cause, throttle) in causes().into_iter().chain([starved]).zip(&throttles) {
                let Some(cause) = cause else { continue };
                if throttle.is_due() {
                    warn!(cause, "this server is slowed down");
                }
                warnings.push(cause);
            }
            *self.0.lock() = warnings;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;
    use tokio::time::{advance, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn repeated_pauses_are_reported_until_they_stop() {
        let slowness = Slowness::default();
        let mut monitor = pin!(slowness.monitor(Default::default));
        monitor.as_mut().now_or_never();

        for _ in 0..LATE_TIMERS_MIN {
            assert!(slowness.warnings().is_empty());
            advance(CHECK_EVERY * 2).await;
            monitor.as_mut().now_or_never();
        }

        assert!(slowness.warnings()[0].contains("CPU"));
        timeout(CHECK_EVERY * 20, monitor).await.unwrap_err();
        assert!(slowness.warnings().is_empty());
    }
}
