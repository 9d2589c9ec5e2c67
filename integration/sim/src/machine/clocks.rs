//! What the clocks of a host show, and what passes for random.

use std::ffi::{c_int, c_void};

use super::{
    State,
    raw::{self, fail},
    threads, try_state,
};

/// What it takes to look at a clock: whoever waits by looking at it comes to an end.
const LOOK_NS: u64 = 20;
/// The machines were started some time before the simulation.
const UP_NS: u64 = 1_000_000_000_000;
/// 2027-01-01.
const EPOCH_NS: u64 = 1_798_761_600_000_000_000;

/// The clocks of a host.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Clock {
    /// How much faster than others it runs, in millionths. To be set before anything runs there.
    pub(crate) fast_ppm: i64,
    /// How far somebody has set the wall clock ahead, in nanoseconds.
    pub(crate) ahead_ns: i64,
}

impl Clock {
    fn monotonic(self, now: u64) -> u64 {
        UP_NS + now.saturating_add_signed((i128::from(now) * i128::from(self.fast_ppm) / 1_000_000) as i64)
    }

    /// The other way round, rather too late.
    fn reached(self, time: u64) -> u64 {
        let since = u128::from(time.saturating_sub(UP_NS));
        let rate = (1_000_000 + self.fast_ppm).cast_unsigned();
        (since * 1_000_000).div_ceil(rate.into()) as u64
    }

    fn wall(self, now: u64) -> u64 {
        (EPOCH_NS - UP_NS + self.monotonic(now)).saturating_add_signed(self.ahead_ns)
    }
}

impl State {
    fn clock(&self) -> Clock {
        let process = self.threads[threads::me()].process;
        self.hosts[self.processes[process.0].host.0].clock
    }

    /// When the clock of this host has gone on by so much.
    pub(super) fn after(&self, time: u64) -> u64 {
        let clock = self.clock();
        clock.reached(clock.monotonic(self.now).saturating_add(time)).max(self.now)
    }

    /// When the clock of this host shows that time.
    pub(super) fn at(&self, time: u64) -> u64 {
        self.clock().reached(time).max(self.now)
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> c_int {
    let Some(state) = try_state() else {
        // SAFETY: the arguments are the caller's.
        return unsafe { raw::call(libc::SYS_clock_gettime, [clock as usize, time as usize, 0, 0, 0, 0]) as c_int };
    };
    state.now += LOOK_NS;
    let shown = match clock {
        libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE => state.clock().wall(state.now),
        _ => state.clock().monotonic(state.now),
    };
    let shown = libc::timespec {
        tv_sec: (shown / 1_000_000_000).cast_signed(),
        tv_nsec: (shown % 1_000_000_000).cast_signed(),
    };
    // SAFETY: it is the caller's.
    unsafe { time.write(shown) };
    0
}

#[unsafe(no_mangle)]
pub(super) unsafe extern "C" fn getrandom(bytes: *mut c_void, length: usize, flags: u32) -> isize {
    let Some(state) = try_state() else {
        // SAFETY: the arguments are the caller's.
        return unsafe { raw::call(libc::SYS_getrandom, [bytes as usize, length, flags as usize, 0, 0, 0]) };
    };
    if length > 0 {
        // SAFETY: it is the caller's.
        state.random.fill(unsafe { std::slice::from_raw_parts_mut(bytes.cast(), length) });
    }
    length.cast_signed()
}

/// All processes have one number: programs write it into their files and messages.
#[unsafe(no_mangle)]
unsafe extern "C" fn getpid() -> libc::pid_t {
    // SAFETY: it takes nothing.
    try_state().map_or_else(|| unsafe { raw::call(libc::SYS_getpid, [0; 6]) as libc::pid_t }, |_| 1_000)
}

/// All machines have two processors.
#[unsafe(no_mangle)]
unsafe extern "C" fn sched_getaffinity(process: libc::pid_t, length: usize, set: *mut libc::cpu_set_t) -> c_int {
    if try_state().is_none() {
        let arguments = [process as usize, length, set as usize, 0, 0, 0];
        // SAFETY: the arguments are the caller's. The kernel answers how much it wrote, the C library 0.
        return unsafe { raw::call(libc::SYS_sched_getaffinity, arguments).min(0) as c_int };
    }
    if length < size_of::<libc::cpu_set_t>() {
        return fail(libc::EINVAL);
    }
    // SAFETY: it is the caller's, and long enough.
    unsafe {
        libc::CPU_ZERO(&mut *set);
        libc::CPU_SET(0, &mut *set);
        libc::CPU_SET(1, &mut *set);
    }
    0
}

/// Such timers follow the real clock. Whoever would use one has another way.
#[unsafe(no_mangle)]
unsafe extern "C" fn timerfd_create(clock: libc::clockid_t, flags: c_int) -> c_int {
    if try_state().is_some() {
        return fail(libc::ENOSYS);
    }
    // SAFETY: it takes numbers.
    unsafe { raw::call(libc::SYS_timerfd_create, [clock as usize, flags as usize, 0, 0, 0, 0]) as c_int }
}
