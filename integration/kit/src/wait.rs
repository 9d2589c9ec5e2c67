//! Waits for a condition with a deadline, and names the condition on timeout.
//!
//! The condition is polled, so it must stay true once it holds.

use std::{fmt, thread, time::Duration};

use tokio::time::{Instant, sleep, timeout, timeout_at};

/// How long a test waits for something that must happen. It is generous, so that a slow machine does not fail a test.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// The shortest interval between two polls.
const PAUSE: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// Waits for `future`, and panics with `what` after [`PATIENCE`].
pub async fn soon<T>(what: &str, future: impl Future<Output = T>) -> T {
    timeout(PATIENCE, future).await.unwrap_or_else(|_| timed_out(what))
}

/// Polls `check` until it returns `true` or `Some`, and panics with `what` after [`PATIENCE`].
pub async fn eventually<C: Condition>(what: &str, mut check: impl AsyncFnMut() -> C) -> C::Value {
    // A closure around `check` for `try_eventually` would keep the compiler from proving that this future is `Send`.
    let polling = async {
        let started = Instant::now();
        loop {
            if let Some(value) = check().await.met() {
                return value;
            }
            sleep(pause_after(started.elapsed())).await;
        }
    };
    soon(what, polling).await
}

/// Like [`eventually`], for a test without a runtime.
#[track_caller]
pub fn eventually_blocking<C: Condition>(what: &str, mut check: impl FnMut() -> C) -> C::Value {
    let started = std::time::Instant::now();
    while started.elapsed() < PATIENCE {
        if let Some(value) = check().met() {
            return value;
        }
        thread::park_timeout(pause_after(started.elapsed()));
    }
    timed_out(what)
}

/// Polls `probe` until it returns `Ok`. Its errors describe the state while the condition does not hold yet.
///
/// `what` completes the sentence "waiting until ...". A probe that hangs is cancelled at the deadline.
pub async fn try_eventually<T, E: fmt::Display>(
    what: impl Into<String>,
    within: Duration,
    mut probe: impl AsyncFnMut() -> Result<T, E>,
) -> Result<T, TooLate> {
    let deadline = Instant::now() + within;
    let mut last = None;
    loop {
        match timeout_at(deadline, probe()).await {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(state)) => last = Some(format!("{state:#}")),
            Err(_) => return Err(TooLate { what: what.into(), within, last }),
        }
        if Instant::now() >= deadline {
            return Err(TooLate { what: what.into(), within, last });
        }
        sleep(PAUSE).await;
    }
}

/// Polls `probe` for the time `during`, and fails if it ever returns `Ok`.
///
/// `what` describes the forbidden condition. Too short a time can hide a bug, but never causes a false failure.
pub async fn never<T, E: fmt::Display>(
    what: &str,
    during: Duration,
    probe: impl AsyncFnMut() -> Result<T, E>,
) -> anyhow::Result<()> {
    match try_eventually(what, during, probe).await {
        Ok(_) => anyhow::bail!("unexpectedly, {what}"),
        Err(_) => Ok(()),
    }
}

/// A poll often sends a request or starts a process, so a long wait polls less often.
fn pause_after(waited: Duration) -> Duration {
    (waited / 4).clamp(PAUSE, PAUSE_MAX)
}

#[track_caller]
fn timed_out(what: &str) -> ! {
    panic!("timed out after {PATIENCE:?} waiting for: {what}")
}

/// A condition that did not become true in time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TooLate {
    what: String,
    within: Duration,
    last: Option<String>,
}

impl fmt::Display for TooLate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "timed out after {:?} waiting until {}", self.within, self.what)?;
        match &self.last {
            Some(last) => write!(f, "; last state: {last}"),
            None => write!(f, "; no probe completed"),
        }
    }
}

impl std::error::Error for TooLate {}

/// The result of one check in [`eventually`].
pub trait Condition {
    /// What the wait returns.
    type Value;

    /// Returns the value if the condition is met.
    fn met(self) -> Option<Self::Value>;
}

impl Condition for bool {
    type Value = ();

    fn met(self) -> Option<()> {
        self.then_some(())
    }
}

impl<T> Condition for Option<T> {
    type Value = T;

    fn met(self) -> Option<T> {
        self
    }
}
