//! Limits how often a repeating event is logged.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Allows one log message per period. The default period is one minute.
#[derive(Debug)]
pub(crate) struct LogThrottle {
    period: Duration,
    logged_at: Mutex<Option<Instant>>,
}

impl LogThrottle {
    pub(crate) const fn every(period: Duration) -> Self {
        Self { period, logged_at: Mutex::new(None) }
    }

    /// Whether the caller should log now. If so, a new period begins.
    pub(crate) fn is_due(&self) -> bool {
        let (mut logged_at, now) = (self.logged_at.lock(), Instant::now());
        let is_due = logged_at.is_none_or(|at| now - at >= self.period);
        if is_due {
            *logged_at = Some(now);
        }
        is_due
    }

    /// Makes the next message due immediately.
    pub(crate) fn reset(&self) {
        *self.logged_at.lock() = None;
    }
}

impl Default for LogThrottle {
    fn default() -> Self {
        Self::every(Duration::from_secs(60))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn one_message_is_due_per_period_and_after_a_reset() {
        let throttle = LogThrottle::default();
        assert!(throttle.is_due());

        tokio::time::advance(Duration::from_secs(59)).await;
        assert!(!throttle.is_due());
        tokio::time::advance(Duration::from_secs(1)).await;
        assert!(throttle.is_due() && !throttle.is_due());

        throttle.reset();
        assert!(throttle.is_due());
    }
}
