//! When a task is aborted, and what happens if it does not stop.

use std::time::Duration;

use quorate::internal::RELEASE_DELAY_DEFAULT;

/// An aborted task that is still running after this long has overrun.
pub(crate) const OVERRUN: Duration = Duration::from_secs(1);

/// What to do if a task is blocked: it is still running one second after it was aborted, or its runtime has not run a
/// new task for one session timeout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum OnOverrun {
    /// Log an error, report the task as [blocked](super::TaskState::Blocked), and keep waiting. Its lock or leadership is
    /// not released, and it is not restarted, until it has finished.
    #[default]
    Warn,
    /// Log an error and exit the process with this code, which guarantees that the task stops.
    Exit(i32),
}

/// When a task is aborted, and what happens if it cannot be.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StopPolicy {
    /// How long it may continue after it is asked to stop.
    pub(crate) grace: Duration,
    /// How long it may run in total.
    pub(crate) run_within: Option<Duration>,
    pub(crate) on_overrun: OnOverrun,
    /// How long its locks are kept if it does not return, because its last request may still be in flight.
    pub(crate) release_delay: Duration,
    /// Whether it is meant to finish, so that dropping it is reported. An endless task is dropped when its program exits.
    pub(crate) must_finish: bool,
    /// Whether it continues when another client asks for its lock.
    pub(crate) ignores_revocation: bool,
    /// Whether the time limit also applies to threads that keep a clone of its guard.
    pub(crate) limits_guard_clones: bool,
}

impl Default for StopPolicy {
    fn default() -> Self {
        Self {
            grace: Duration::ZERO,
            run_within: None,
            on_overrun: OnOverrun::default(),
            release_delay: RELEASE_DELAY_DEFAULT,
            must_finish: false,
            ignores_revocation: false,
            limits_guard_clones: false,
        }
    }
}
