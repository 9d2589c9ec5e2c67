//! The lease clock, which keeps running during a suspend, the wall clock, and timers that wake up together.
//!
//! This is not the only source of time: other code reads Tokio's clock and the system time directly.

use std::{
    ops::Add,
    sync::OnceLock,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use rustix::time::{ClockId, clock_gettime};
use tokio::time::Instant;

#[cfg(target_os = "linux")]
const CLOCK: ClockId = ClockId::Boottime;
// On Apple's systems, this clock keeps running during a suspend.
#[cfg(not(target_os = "linux"))]
const CLOCK: ClockId = ClockId::Monotonic;

/// A point in time on a monotonic clock that keeps running while the machine is suspended.
///
/// The ordinary monotonic clock stops during a suspend, so a member that resumed would consider expired leases to be
/// still valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Moment(Duration);

/// How often an idle leader wakes up anyway, with the default election timeout.
const BEAT: Duration = Duration::from_millis(120);

/// Returns the next multiple of `period`, counted from the first call in this process. This aligns periodic checks,
/// because waking an idle process costs more than all the checks together. The period may be shortened by up to 5% to
/// align it with the leader's wake-ups.
pub(crate) fn next_with_others(period: Duration) -> Instant {
    static BEGINNING: OnceLock<Instant> = OnceLock::new();
    let rest = |of: Duration, by: Duration| Duration::from_nanos((of.as_nanos() % by.as_nanos().max(1)) as u64);
    let period = if rest(period, BEAT) <= period / 20 { period - rest(period, BEAT) } else { period };
    let now = Instant::now();
    now + (period - rest(now.saturating_duration_since(*BEGINNING.get_or_init(|| now)), period))
}

/// Sleeps until [`next_with_others`].
pub(crate) async fn sleep_with_others(period: Duration) {
    tokio::time::sleep_until(next_with_others(period)).await;
}

/// A duration in whole milliseconds, saturating.
pub(crate) fn millis(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}

/// The machine's clocks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock;

impl Clock {
    /// The current time on the lease clock.
    pub(crate) fn now() -> Moment {
        let time = clock_gettime(CLOCK);
        Moment(Duration::new(time.tv_sec.cast_unsigned(), u32::try_from(time.tv_nsec).expect("less than a second")))
    }

    /// The wall clock in milliseconds since the Unix epoch, for display. Nothing relies on it being monotonic.
    pub(crate) fn wall_ms() -> i64 {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
    }
}

impl Moment {
    /// The time elapsed since `earlier`, or zero if `earlier` is later.
    pub(crate) fn since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }

    /// The time until this moment, or zero if it has passed.
    pub(crate) fn remaining(self) -> Duration {
        self.since(Clock::now())
    }
}

impl Add<Duration> for Moment {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0 + duration)
    }
}
