//! The lease clock, which keeps running during a suspend, the wall clock, and timers that wake up together.

use std::{
    ops::Add,
    sync::OnceLock,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use rustix::time::{ClockId, clock_gettime};
use tokio::time::Instant;

#[cfg(target_os = "linux")]
const CLOCK: ClockId = ClockId::Boottime;
// On Apple's systems this one goes on in sleep.
#[cfg(not(target_os = "linux"))]
const CLOCK: ClockId = ClockId::Monotonic;

/// A point on a clock that goes on while the machine sleeps, and is never set.
///
/// The ordinary monotonic clock stands still during a suspend: a member that slept would believe that the promises
/// it was given are still fresh.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Moment(Duration);

/// How often an idle leader wakes up anyway, with the default election timeout.
const BEAT: Duration = Duration::from_millis(120);

/// When a whole number of periods will next have passed since this process first asked. Whoever looks at something now and
/// then does so together with others: an idle process that wakes up pays more for that than for all the looks. For that the period may
/// be a twentieth shorter.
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
    /// Now, for measuring how long ago something was.
    pub(crate) fn now() -> Moment {
        let time = clock_gettime(CLOCK);
        Moment(Duration::new(time.tv_sec.cast_unsigned(), u32::try_from(time.tv_nsec).expect("less than a second")))
    }

    /// The wall clock, milliseconds since 1970, for people. Nothing relies on its order.
    pub(crate) fn wall_ms() -> i64 {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
    }
}

impl Moment {
    /// How long it is from `earlier` to this; zero if it is not earlier.
    pub(crate) fn since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }

    /// How long it is from now until this; zero if it has passed.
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
