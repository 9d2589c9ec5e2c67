//! Limits how often a repeating event is logged.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Allows a number of log messages per period, and counts the rest. The default is one message per minute.
#[derive(Debug)]
pub struct LogThrottle {
    period: Duration,
    messages_max: u64,
    /// The start of the current period, and the number of events in it.
    current: Mutex<Option<(Instant, u64)>>,
}

impl LogThrottle {
    /// Allows one message per period.
    pub const fn every(period: Duration) -> Self {
        Self::new(1, period)
    }

    /// Allows `messages_max` messages per period. A period starts with its first event.
    pub const fn new(messages_max: u64, period: Duration) -> Self {
        Self { period, messages_max, current: Mutex::new(None) }
    }

    /// Records an event, and returns whether to log it.
    pub fn is_due(&self) -> bool {
        self.admit().is_some()
    }

    /// Records an event. If it may be logged, returns how many were suppressed directly before it.
    pub fn admit(&self) -> Option<u64> {
        let suppressed = self.finish_period();
        let mut current = self.current.lock();
        let (_, events) = current.get_or_insert_with(|| (Instant::now(), 0));
        *events += 1;
        (*events <= self.messages_max).then_some(suppressed)
    }

    /// If the current period is over, returns how many of its events were suppressed. Otherwise, returns 0.
    pub fn finish_period(&self) -> u64 {
        self.suppressed(self.current.lock().take_if(|(start, _)| start.elapsed() >= self.period))
    }

    /// Makes the next message due immediately, and returns how many were suppressed.
    pub fn reset(&self) -> u64 {
        self.suppressed(self.current.lock().take())
    }

    fn suppressed(&self, period: Option<(Instant, u64)>) -> u64 {
        period.map_or(0, |(_, events)| events.saturating_sub(self.messages_max))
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

    #[tokio::test(start_paused = true)]
    async fn burst_is_logged_in_part_and_the_rest_is_counted_once() {
        let throttle = LogThrottle::new(20, Duration::from_secs(10));
        let burst = || (0..100).filter(|_| throttle.is_due()).count();

        assert_eq!(burst(), 20);
        assert_eq!(throttle.finish_period(), 0);
        tokio::time::advance(Duration::from_secs(10)).await;
        assert_eq!([throttle.admit(), throttle.admit()], [Some(80), Some(0)]);

        assert_eq!(burst(), 18);
        tokio::time::advance(Duration::from_secs(10)).await;
        assert_eq!([throttle.finish_period(), throttle.finish_period()], [82, 0]);
    }
}
