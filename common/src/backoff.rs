//! Delays that double up to a limit.

use std::time::Duration;

/// Delays that double up to a limit, without jitter. The retries that users configure use the SDK's `RetryPolicy`.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    attempts: u32,
}

impl Backoff {
    /// Creates the sequence that starts at `first`.
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { first, max, attempts: 0 }
    }

    /// Returns the delay that follows this number of earlier ones.
    pub fn delay(&self, earlier: u32) -> Duration {
        self.first.saturating_mul(2_u32.saturating_pow(earlier)).min(self.max)
    }

    /// Returns the next delay of the sequence.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.delay(self.attempts);
        self.attempts = self.attempts.saturating_add(1);
        delay
    }

    /// Starts the sequence again.
    pub fn reset(&mut self) {
        self.attempts = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_limit_and_start_again_after_a_reset() {
        let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(10));

        assert_eq!([(); 6].map(|()| backoff.next_delay().as_secs()), [1, 2, 4, 8, 10, 10]);
        assert_eq!(backoff.delay(u32::MAX).as_secs(), 10);
        backoff.reset();
        assert_eq!(backoff.next_delay().as_secs(), 1);
    }
}
