//! Retries with exponential backoff, jitter and a retry budget.
//!
//! [`RetryPolicy`] defines the delays and when to give up. [`retry`] applies a policy to any async operation, and
//! [`Client::retry`](crate::Client::retry) applies the client's policy to its requests. Delays and deadlines use
//! Tokio's clock, so they are exact in tests with paused time.

use std::{
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use backoff::{ExponentialBackoff, backoff::Backoff};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::{error::Error, runtime::ClientRuntime};

/// Exponential backoff with jitter, optionally limited by elapsed time or number of attempts.
///
/// Use one of the presets, or [`RetryPolicy::builder`].
#[derive(Debug, Clone, PartialEq)]
pub struct RetryPolicy {
    initial: Duration,
    max: Duration,
    multiplier: f64,
    jitter: f64,
    max_elapsed: Option<Duration>,
    max_attempts: Option<u32>,
}

impl Default for RetryPolicy {
    /// Starts at 50 ms and doubles up to 5 s, with full jitter, for at most 60 s.
    fn default() -> Self {
        Self {
            initial: Duration::from_millis(50),
            max: Duration::from_secs(5),
            multiplier: 2.0,
            jitter: 1.0,
            max_elapsed: Some(Duration::from_secs(60)),
            max_attempts: None,
        }
    }
}

impl RetryPolicy {
    /// Returns a builder that starts from the default policy.
    pub fn builder() -> RetryPolicyBuilder {
        RetryPolicyBuilder { policy: Self::default() }
    }

    /// Returns a policy that makes a single attempt.
    pub fn never() -> Self {
        Self { max_attempts: Some(1), ..Self::default() }
    }

    /// Returns a policy with the default delays that never gives up.
    pub fn forever() -> Self {
        Self { max_elapsed: None, ..Self::default() }
    }

    /// Returns a policy for long-running background loops. It starts at 800 ms, doubles up to 30 s, and never gives up.
    pub fn background() -> Self {
        Self {
            initial: Duration::from_millis(800),
            max: Duration::from_secs(30),
            jitter: 0.5,
            max_elapsed: None,
            ..Self::default()
        }
    }

    /// Returns this policy with its delays capped at `max` and its limits removed.
    pub(crate) fn endless(&self, max: Duration) -> Self {
        let max = self.max.min(max).max(Duration::from_millis(1));
        Self { max, initial: self.initial.min(max), max_elapsed: None, max_attempts: None, ..self.clone() }
    }

    /// Returns how long after the first attempt a retry may still begin, or `None` if there is no limit.
    pub fn max_elapsed(&self) -> Option<Duration> {
        self.max_elapsed
    }

    /// Starts a new sequence of delays.
    pub fn delays(&self) -> Delays {
        // `backoff` spreads a delay d from d(1-f) to d(1+f). This policy spreads it from d(1-jitter) to d, so that
        // `max` is an upper limit. The midpoint is therefore d(1-jitter/2).
        let middle = 1.0 - self.jitter / 2.0;
        let mut series = ExponentialBackoff {
            current_interval: self.initial.mul_f64(middle),
            initial_interval: self.initial.mul_f64(middle),
            randomization_factor: (self.jitter / 2.0) / middle,
            multiplier: self.multiplier,
            max_interval: self.max.mul_f64(middle),
            // `backoff` does not use Tokio's clock, so `Delays` enforces the time limit.
            max_elapsed_time: None,
            ..ExponentialBackoff::default()
        };
        series.reset();
        Delays { series, max: self.max, started: Instant::now(), attempts: 1, policy: self.clone() }
    }
}

/// Builds a [`RetryPolicy`].
#[derive(Debug, Clone)]
#[must_use]
pub struct RetryPolicyBuilder {
    policy: RetryPolicy,
}

impl RetryPolicyBuilder {
    /// Sets the upper limit of the first delay.
    pub fn initial(mut self, initial: Duration) -> Self {
        self.policy.initial = initial;
        self
    }

    /// Sets the upper limit of all delays.
    pub fn max(mut self, max: Duration) -> Self {
        self.policy.max = max;
        self
    }

    /// Sets the factor by which the delay grows after each attempt.
    pub fn multiplier(mut self, multiplier: f64) -> Self {
        self.policy.multiplier = multiplier;
        self
    }

    /// Sets the fraction of each delay that is randomized, from 0 (no jitter) to 1 (full jitter).
    pub fn jitter(mut self, jitter: f64) -> Self {
        self.policy.jitter = jitter;
        self
    }

    /// Sets how long after the first attempt a retry may still begin. `None` removes the limit.
    pub fn max_elapsed(mut self, max_elapsed: impl Into<Option<Duration>>) -> Self {
        self.policy.max_elapsed = max_elapsed.into();
        self
    }

    /// Sets the maximum number of attempts, including the first. `None` removes the limit.
    pub fn max_attempts(mut self, max_attempts: impl Into<Option<u32>>) -> Self {
        self.policy.max_attempts = max_attempts.into();
        self
    }

    /// Builds the policy.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Config`] if `initial` or `max_attempts` is zero, `max` is less than `initial`, `multiplier` is
    /// outside 1 to 100, `jitter` is outside 0 to 1, or `max_elapsed` is less than 1.5 times `initial`.
    pub fn build(self) -> Result<RetryPolicy, Error> {
        let refuse = |option: &str, value: &dyn std::fmt::Debug, rule: &str| {
            Err(Error::Config {
                message: format!("cannot build the retry policy: {option} is {value:?}, but must be {rule}"),
            })
        };
        let policy = self.policy;
        if policy.initial.is_zero() {
            return refuse("initial", &policy.initial, "greater than zero");
        }
        if policy.max < policy.initial {
            return refuse("max", &policy.max, &format!("at least initial ({:?})", policy.initial));
        }
        if !(1.0..=100.0).contains(&policy.multiplier) {
            return refuse("multiplier", &policy.multiplier, "between 1 and 100");
        }
        if !(0.0..=1.0).contains(&policy.jitter) {
            return refuse("jitter", &policy.jitter, "between 0 and 1");
        }
        if let Some(max) = policy.max_elapsed.filter(|max| *max < policy.initial.mul_f64(1.5)) {
            return refuse(
                "max_elapsed",
                &max,
                &format!("at least 1.5 times initial ({:?}) to allow a retry", policy.initial),
            );
        }
        if policy.max_attempts == Some(0) {
            return refuse("max_attempts", &0, "at least 1, because it includes the first attempt");
        }
        Ok(policy)
    }
}

/// The delays between the attempts of one operation. Created by [`RetryPolicy::delays`].
///
/// This is not an iterator, because the sequence depends on the time that has elapsed.
#[derive(Debug)]
pub struct Delays {
    series: ExponentialBackoff,
    policy: RetryPolicy,
    max: Duration,
    started: Instant,
    attempts: u32,
}

impl Delays {
    /// Returns how long to wait before the next attempt, or `None` if the policy is exhausted.
    pub fn next_delay(&mut self) -> Option<Duration> {
        if self.policy.max_attempts.is_some_and(|max| self.attempts >= max) {
            return None;
        }
        let delay = self.series.next_backoff().expect("without a bound of its own it never ends").min(self.max);
        if self.policy.max_elapsed.is_some_and(|max| self.started.elapsed() + delay > max) {
            return None;
        }
        self.attempts = self.attempts.saturating_add(1);
        Some(delay)
    }

    /// Restarts the sequence and its limits, for example after a success.
    pub fn reset(&mut self) {
        self.series.reset();
        self.started = Instant::now();
        self.attempts = 1;
    }
}

/// The classification of an error, which determines whether to retry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Verdict {
    /// A later attempt may succeed.
    Transient,
    /// A later attempt may succeed, but only after at least this delay.
    After(Duration),
    /// Retrying cannot succeed.
    Permanent,
}

impl From<&Error> for Verdict {
    fn from(error: &Error) -> Self {
        if error.is_retryable() { Self::Transient } else { Self::Permanent }
    }
}

/// Runs `op`, and retries it according to `policy` while `classify` considers its error transient.
///
/// # Errors
///
/// Returns the last error if it is permanent or the policy is exhausted.
///
/// # Cancel safety
///
/// This function is cancel safe if the futures returned by `op` are.
///
/// # Example
///
/// ```
/// # use quorate::retry::{RetryPolicy, Verdict, retry};
/// # #[tokio::main(flavor = "current_thread", start_paused = true)] async fn main() {
/// let mut left = 2;
/// let answer = retry(&RetryPolicy::default(), |_: &&str| Verdict::Transient, || {
///     left -= 1;
///     let answer = if left == 0 { Ok(42) } else { Err("busy") };
///     async move { answer }
/// })
/// .await;
/// assert_eq!(answer, Ok(42));
/// # }
/// ```
pub async fn retry<T, E, Fut>(
    policy: &RetryPolicy,
    classify: impl Fn(&E) -> Verdict,
    op: impl FnMut() -> Fut,
) -> Result<T, E>
where
    Fut: Future<Output = Result<T, E>>,
{
    retry_within(policy, None, classify, op).await
}

/// Like [`retry`], but each retry also consumes part of `budget`.
///
/// # Errors
///
/// Returns the last error if it is permanent, or if the policy or the budget is exhausted.
///
/// # Cancel safety
///
/// This function is cancel safe if the futures returned by `op` are.
pub async fn retry_within<T, E, Fut>(
    policy: &RetryPolicy,
    budget: Option<&RetryBudget>,
    classify: impl Fn(&E) -> Verdict,
    op: impl FnMut() -> Fut,
) -> Result<T, E>
where
    Fut: Future<Output = Result<T, E>>,
{
    retry_on(None, policy, budget, classify, op).await
}

/// Implements [`retry_within`] on a client's timers, or on the current runtime's if `runtime` is `None`.
pub(crate) async fn retry_on<T, E, Fut>(
    runtime: Option<&ClientRuntime>,
    policy: &RetryPolicy,
    budget: Option<&RetryBudget>,
    classify: impl Fn(&E) -> Verdict,
    mut op: impl FnMut() -> Fut,
) -> Result<T, E>
where
    Fut: Future<Output = Result<T, E>>,
{
    let mut delays = match runtime {
        Some(runtime) => runtime.inside(|| policy.delays()),
        None => policy.delays(),
    };
    loop {
        let error = match op().await {
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        let least = match classify(&error) {
            Verdict::Permanent => return Err(error),
            Verdict::Transient => Duration::ZERO,
            Verdict::After(time) => time,
        };
        let mut pause = || {
            let delay = delays.next_delay().filter(|_| budget.is_none_or(RetryBudget::withdraw))?;
            Some(sleep(delay.max(least)))
        };
        let pause = match runtime {
            Some(runtime) => runtime.inside(pause),
            None => pause(),
        };
        match pause {
            Some(pause) => pause.await,
            None => return Err(error),
        }
    }
}

/// Limits retries to 20% of requests plus ten per second, so that retries do not multiply the load during an outage.
///
/// Cloning is cheap, and clones share one budget.
#[derive(Debug, Clone)]
pub struct RetryBudget {
    account: Arc<Account>,
}

#[derive(Debug)]
struct Account {
    // Separate from `tokens`, so that counting a request needs no lock.
    requests: AtomicU64,
    tokens: Mutex<Tokens>,
}

#[derive(Debug)]
struct Tokens {
    left: f64,
    requests: u64,
    at: Instant,
}

const RETRIES_PER_REQUEST: f64 = 0.2;
const RETRIES_PER_SECOND: f64 = 10.0;
const RETRIES_SAVED_MAX: f64 = 1000.0;

impl Default for RetryBudget {
    /// Returns a budget that starts with 100 retries.
    fn default() -> Self {
        Self {
            account: Arc::new(Account {
                requests: AtomicU64::new(0),
                tokens: Mutex::new(Tokens { left: 10.0 * RETRIES_PER_SECOND, requests: 0, at: Instant::now() }),
            }),
        }
    }
}

impl RetryBudget {
    /// Records a request, which adds to the budget.
    pub fn deposit(&self) {
        self.account.requests.fetch_add(1, Ordering::Relaxed);
    }

    /// Consumes one retry. Returns `false` if the budget is exhausted.
    pub fn withdraw(&self) -> bool {
        let requests = self.account.requests.load(Ordering::Relaxed);
        let mut tokens = self.account.tokens.lock();
        let now = Instant::now();
        let earned = requests.saturating_sub(tokens.requests) as f64 * RETRIES_PER_REQUEST
            + now.duration_since(tokens.at).as_secs_f64() * RETRIES_PER_SECOND;
        tokens.left = (tokens.left + earned).min(RETRIES_SAVED_MAX);
        tokens.requests = requests;
        tokens.at = now;
        let granted = tokens.left >= 1.0;
        if granted {
            tokens.left -= 1.0;
        }
        granted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy() -> RetryPolicyBuilder {
        RetryPolicy::builder().initial(Duration::from_millis(100)).max(Duration::from_secs(1)).jitter(0.0)
    }

    #[tokio::test(start_paused = true)]
    async fn retries_stop_at_max_elapsed_on_tokios_clock() {
        let policy = policy().max_elapsed(Duration::from_secs(10)).build().unwrap();
        let started = Instant::now();
        let mut attempts = 0;

        let outcome: Result<(), &str> = retry(
            &policy,
            |_| Verdict::Transient,
            || {
                attempts += 1;
                async { Err("busy") }
            },
        )
        .await;

        assert_eq!(outcome, Err("busy"));
        assert!(started.elapsed() <= Duration::from_secs(10), "{:?}", started.elapsed());
        // The delays are 0.1, 0.2, 0.4 and 0.8 s, then eight of 1 s: 12 retries in 9.5 s.
        assert_eq!(attempts, 13);
    }

    #[tokio::test(start_paused = true)]
    async fn max_attempts_includes_the_first_attempt() {
        let policy = policy().max_elapsed(None).max_attempts(3).build().unwrap();
        let mut attempts = 0;

        let outcome: Result<(), ()> = retry(
            &policy,
            |_| Verdict::Transient,
            || {
                attempts += 1;
                async { Err(()) }
            },
        )
        .await;

        assert_eq!(outcome, Err(()));
        assert_eq!(attempts, 3);
    }

    #[tokio::test(start_paused = true)]
    async fn permanent_error_is_not_retried() {
        let started = Instant::now();

        let outcome: Result<(), &str> =
            retry(&RetryPolicy::default(), |_| Verdict::Permanent, || async { Err("no") }).await;

        assert_eq!(outcome, Err("no"));
        assert_eq!(started.elapsed(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn retry_waits_for_the_delay_that_the_server_requests() {
        let started = Instant::now();
        let mut left = 2;

        let outcome = retry(
            &RetryPolicy::default(),
            |_| Verdict::After(Duration::from_secs(7)),
            || {
                left -= 1;
                let outcome = if left == 0 { Ok(()) } else { Err(()) };
                async move { outcome }
            },
        )
        .await;

        assert_eq!(outcome, Ok(()));
        assert!(started.elapsed() >= Duration::from_secs(7));
    }

    #[test]
    fn a_budget_shorter_than_one_retry_is_refused() {
        let refused =
            RetryPolicy::builder().initial(Duration::from_millis(500)).max_elapsed(Duration::from_millis(400)).build();

        assert!(matches!(refused, Err(Error::Config { .. })), "{refused:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn jittered_delays_stay_within_the_backoff_bounds() {
        let policy = RetryPolicy::builder()
            .initial(Duration::from_millis(100))
            .max(Duration::from_secs(2))
            .jitter(0.5)
            .max_elapsed(None)
            .build()
            .unwrap();

        for _ in 0..100 {
            let mut delays = policy.delays();
            let mut bound = 0.1f64;
            for _ in 0..10 {
                let delay = delays.next_delay().unwrap().as_secs_f64();
                assert!(delay <= bound * 1.001 && delay >= bound * 0.499, "{delay} is outside of {bound}");
                bound = (bound * 2.0).min(2.0);
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn exhausted_retry_budget_stops_retries_until_it_refills() {
        let budget = RetryBudget::default();
        while budget.withdraw() {}

        let mut attempts = 0;
        let outcome: Result<(), ()> = retry_within(
            &RetryPolicy::default(),
            Some(&budget),
            |_| Verdict::Transient,
            || {
                attempts += 1;
                async { Err(()) }
            },
        )
        .await;
        assert_eq!((outcome, attempts), (Err(()), 1));

        for _ in 0..5 {
            budget.deposit();
        }
        assert!(budget.withdraw());
        assert!(!budget.withdraw());
        tokio::time::advance(Duration::from_millis(150)).await;
        assert!(budget.withdraw());
    }
}
