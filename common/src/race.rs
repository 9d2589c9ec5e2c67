//! Staggered connection attempts, as in RFC 8305, so that a silent address costs a short delay instead of a timeout.

use std::{collections::VecDeque, io, time::Duration};

use futures_util::{FutureExt as _, StreamExt as _, TryFutureExt as _, stream::FuturesUnordered};
use tokio::{
    net::{TcpStream, lookup_host},
    time::timeout,
};

/// The head start of an attempt over the next one. RFC 8305 recommends this value.
pub(crate) const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Runs attempts in order, and starts the next one when an earlier one has finished or is slow. Slow attempts continue.
#[derive(Debug)]
pub struct Race<F> {
    /// The attempts that have not started, first to last.
    pub waiting: VecDeque<F>,
    /// The attempts that have started. They make progress only during [`Race::finished`].
    pub running: FuturesUnordered<F>,
}

impl<F: Future> Race<F> {
    /// Starts no attempt yet.
    pub fn new(attempts: impl Iterator<Item = F>) -> Self {
        Self { waiting: attempts.collect(), running: FuturesUnordered::new() }
    }

    /// Starts attempts until one finishes, and returns its result. Returns `None` if none is left. Cancel safe.
    pub async fn finished(&mut self) -> Option<F::Output> {
        while let Some(attempt) = self.waiting.pop_front() {
            self.running.push(attempt);
            if let Ok(result) = timeout(ATTEMPT_DELAY, self.running.next()).await {
                return result;
            }
        }
        self.running.next().await
    }

    /// Returns the first success, and cancels the other attempts.
    ///
    /// # Errors
    ///
    /// Returns the last failure, or `error` if there are no attempts.
    pub async fn first_ok<T, E>(mut self, mut error: E) -> Result<T, E>
    where
        F: Future<Output = Result<T, E>>,
    {
        while let Some(result) = self.finished().await {
            match result {
                Ok(value) => return Ok(value),
                Err(last) => error = last,
            }
        }
        Err(error)
    }
}

/// Connects to the addresses of `HOST:PORT` in a [`Race`], and returns the outcome of the first `handshake` that
/// finishes. The caller applies a timeout.
///
/// # Errors
///
/// Fails if the name cannot be resolved, or if no address accepts a connection.
pub async fn connect<F: Future>(address: &str, handshake: impl Fn(TcpStream) -> F) -> io::Result<F::Output> {
    let attempt = |address| TcpStream::connect(address).and_then(|socket| handshake(socket).map(Ok));
    let race = Race::new(lookup_host(address).await?.map(attempt));
    race.first_ok(io::ErrorKind::NotFound.into()).await
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    /// Races attempts that finish after the given milliseconds. Returns the result, and the simulated time it took.
    async fn race(attempts: &[(u64, Result<u8, u8>)]) -> (Result<u8, u8>, u128) {
        let started = Instant::now();
        let attempts = attempts.iter().map(|&(ms, result)| async move {
            sleep(Duration::from_millis(ms)).await;
            result
        });
        (Race::new(attempts).first_ok(0).await, started.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn next_attempt_starts_after_a_failure_or_a_delay() {
        assert_eq!(race(&[(200, Ok(1)), (0, Ok(2))]).await, (Ok(1), 200));
        assert_eq!(race(&[(10, Err(1)), (10, Ok(2))]).await, (Ok(2), 20));
        assert_eq!(race(&[(60_000, Err(1)), (60_000, Err(2)), (10, Ok(3))]).await, (Ok(3), 510));
    }

    #[tokio::test(start_paused = true)]
    async fn slow_attempt_continues_after_later_ones_have_failed() {
        assert_eq!(race(&[(900, Ok(1)), (10, Err(2))]).await, (Ok(1), 900));
        assert_eq!(race(&[(900, Err(1)), (10, Err(2))]).await, (Err(1), 900));
        assert_eq!(race(&[]).await, (Err(0), 0));
    }
}
