//! The scheduler.
//!
//! Threads are real, but only one runs at a time. A thread that would block on a lock, an event or a timer yields to a random
//! runnable thread. If there is none, time advances to the next timer or packet.

use std::{
    cell::Cell,
    ffi::{c_int, c_long, c_uint, c_void},
    io::{Cursor, Write as _},
    os::fd::AsRawFd,
    ptr,
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use super::{
    Process, State, addresses,
    clocks::getrandom,
    raw::{self, fail, real, system_call},
    state, try_state,
};

thread_local! {
    static ME: Cell<usize> = const { Cell::new(0) };
}

/// The simulated cost of a thread switch.
const SWITCH_NS: u64 = 1_000;

pub(super) struct Thread {
    pub(super) process: Process,
    status: Status,
    /// The deadline of the wait.
    until: Option<u64>,
    /// Whether the last wait was ended by its event rather than by its deadline.
    is_woken: bool,
    /// When the wait started. The longest waiter on a futex is woken first.
    since: u64,
    /// A futex word that is 1 when the thread may run.
    turn: &'static AtomicU32,
    /// Its handle in the C library.
    handle: libc::pthread_t,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Status {
    /// The thread is runnable.
    Runnable,
    /// Waits for a deadline only.
    Timer,
    /// Waits for a wake-up on the futex at this address.
    Futex(usize),
    /// Waits for an event of this epoll instance.
    Events(c_int),
    /// Waits for the exit of this thread.
    Join(usize),
    /// The thread has exited.
    Exited,
}

impl Thread {
    pub(super) fn new(process: Process) -> Self {
        let turn = Box::leak(Box::new(AtomicU32::new(0)));
        Self { process, status: Status::Runnable, until: None, is_woken: false, since: 0, turn, handle: 0 }
    }
}

/// Pins this thread and its children to one of the allowed processors.
pub fn stay_on(processor: usize) {
    let length = size_of::<libc::cpu_set_t>();
    // SAFETY: zeros are an empty set, which lives until the calls return.
    unsafe {
        let mut set: libc::cpu_set_t = std::mem::zeroed();
        system_call(libc::SYS_sched_getaffinity, [0, length, &raw mut set as usize, 0, 0, 0]);
        let allowed: Vec<usize> = (0..8 * length).filter(|nth| libc::CPU_ISSET(*nth, &set)).collect();
        libc::CPU_ZERO(&mut set);
        libc::CPU_SET(allowed[processor % allowed.len()], &mut set);
        system_call(libc::SYS_sched_setaffinity, [0, length, &raw const set as usize, 0, 0, 0]);
        // With this policy, a woken thread waits until the waker blocks instead of preempting it.
        system_call(libc::SYS_sched_setscheduler, [0, libc::SCHED_BATCH as usize, [0_i32].as_ptr() as usize, 0, 0, 0]);
    }
}

pub(super) fn me() -> usize {
    ME.get()
}

impl State {
    /// Whether its threads may run.
    fn is_awake(&self, process: Process) -> bool {
        let process = &self.processes[process.0];
        process.is_alive && !self.hosts[process.host.0].is_paused
    }

    /// Chooses the next thread to run, and advances time if none is runnable.
    fn next_thread(&mut self) -> usize {
        self.now += SWITCH_NS;
        // Polling for events takes system calls, so it happens only on some switches.
        let mut looks = self.random.u8(..4) == 0;
        loop {
            if looks {
                self.network.deliver_due(self.now);
                self.find_events();
            }
            let mut candidates = std::mem::take(&mut self.candidates);
            candidates.clear();
            let ready = |thread: &Thread| thread.status == Status::Runnable && self.is_awake(thread.process);
            candidates.extend(self.running.iter().filter(|nth| ready(&self.threads[**nth])));
            let next = (!candidates.is_empty()).then(|| candidates[self.random.usize(..candidates.len())]);
            self.candidates = candidates;
            if let Some(next) = next {
                self.record_switch(next);
                return next;
            }
            // An expired timer produces no I/O events; only an arriving packet does.
            looks = !looks || self.advance_time();
        }
    }

    /// Advances time to the next timer or packet. Returns whether the network has something due.
    fn advance_time(&mut self) -> bool {
        let arrives = self.network.next();
        let waiting = self.running.iter().map(|nth| &self.threads[*nth]);
        let timer = waiting.filter_map(|thread| thread.until.filter(|_| self.is_awake(thread.process))).min();
        let Some(due) = timer.into_iter().chain(arrives).min() else { exit_on_deadlock(self) };
        self.now = self.now.max(due);
        for nth in &self.running {
            let is_due = self.threads[*nth].until.is_some_and(|until| until <= self.now);
            if is_due && self.is_awake(self.threads[*nth].process) {
                self.threads[*nth].wake(false);
            }
        }
        arrives.is_some_and(|arrives| arrives <= self.now)
    }

    fn record_switch(&self, next: usize) {
        let Some(turns) = &self.turns else { return };
        // On the stack, because an allocation would make the addresses differ from those of a run without this file.
        let mut line = Cursor::new([0; 64]);
        writeln!(line, "{} {next} {:016x}", self.now, addresses()).expect("three numbers fit");
        let line = &line.get_ref()[..line.position() as usize];
        // SAFETY: the buffer is valid. A raw call keeps the write out of the simulated disk.
        unsafe {
            let arguments = [turns.as_raw_fd() as usize, line.as_ptr() as usize, line.len(), 0, 0, 0];
            system_call(libc::SYS_write, arguments);
        }
    }

    /// Wakes the threads whose epoll instance has events.
    fn find_events(&mut self) {
        let waiting = |nth: &usize| match self.threads[*nth].status {
            Status::Events(epoll) if self.is_awake(self.threads[*nth].process) => Some((*nth, epoll)),
            _ => None,
        };
        let waiting: Vec<(usize, c_int)> = self.running.iter().filter_map(waiting).collect();
        let poll = |(_, epoll): &(usize, c_int)| libc::pollfd { fd: *epoll, events: libc::POLLIN, revents: 0 };
        let mut polls: Vec<libc::pollfd> = waiting.iter().map(poll).collect();
        let no_wait = libc::timespec { tv_sec: 0, tv_nsec: 0 };
        // SAFETY: both buffers outlive the call, which returns immediately.
        unsafe {
            let arguments = [polls.as_mut_ptr() as usize, polls.len(), &raw const no_wait as usize, 0, 0, 0];
            system_call(libc::SYS_ppoll, arguments);
        }
        for ((nth, _), poll) in waiting.iter().zip(&polls) {
            if poll.revents != 0 {
                self.threads[*nth].wake(true);
            }
        }
    }
}

impl Thread {
    fn wake(&mut self, is_woken: bool) {
        self.status = Status::Runnable;
        self.until = None;
        self.is_woken = is_woken;
    }
}

/// Exits because all threads are blocked and no timer or packet is pending.
fn exit_on_deadlock(state: &State) -> ! {
    eprintln!("at {} ns: deadlock: all threads are blocked and no timer is pending", state.now);
    std::process::exit(3)
}

/// Blocks the calling thread. Returns `false` if the deadline passed before the event.
fn wait(status: Status, until: Option<u64>) -> bool {
    let state = state();
    let thread = &mut state.threads[me()];
    thread.status = status;
    thread.until = until;
    thread.since = state.now;
    let turn = thread.turn;
    let next = state.next_thread();
    if next != me() {
        give_turn(state.threads[next].turn);
        wait_for_turn(turn);
    }
    self::state().threads[me()].is_woken
}

/// Blocks the calling thread for a simulated duration.
pub(super) fn sleep(time: Duration) {
    let until = state().now.saturating_add(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX));
    wait(Status::Timer, Some(until));
}

fn give_turn(turn: &'static AtomicU32) {
    turn.store(1, Ordering::Release);
    let address = ptr::from_ref(turn) as usize;
    // SAFETY: the futex word is never freed.
    unsafe { system_call(libc::SYS_futex, [address, libc::FUTEX_WAKE as usize | PRIVATE, 1, 0, 0, 0]) };
}

fn wait_for_turn(turn: &'static AtomicU32) {
    while turn.swap(0, Ordering::Acquire) == 0 {
        let address = ptr::from_ref(turn) as usize;
        // SAFETY: the futex word is never freed.
        unsafe { system_call(libc::SYS_futex, [address, libc::FUTEX_WAIT as usize | PRIVATE, 0, 0, 0, 0]) };
    }
    // A thread that has exited may still be running its cleanup code.
    if let Some(leaving) = state().leaving.take() {
        // SAFETY: the arguments are integers, and signal 0 is not delivered.
        unsafe {
            let process = system_call(libc::SYS_getpid, [0; 6]);
            while system_call(libc::SYS_tgkill, [process as usize, leaving as usize, 0, 0, 0, 0]) == 0 {
                system_call(libc::SYS_sched_yield, [0; 6]);
            }
        }
    }
}

const PRIVATE: usize = libc::FUTEX_PRIVATE_FLAG as usize;

type Start = extern "C" fn(*mut c_void) -> *mut c_void;
type PthreadCreate =
    unsafe extern "C" fn(*mut libc::pthread_t, *const libc::pthread_attr_t, Start, *mut c_void) -> c_int;
type PthreadJoin = unsafe extern "C" fn(libc::pthread_t, *mut *mut c_void) -> c_int;

struct StartArguments {
    thread: usize,
    /// Passed directly, because a thread must not access the shared state before it is scheduled.
    turn: &'static AtomicU32,
    start: Start,
    argument: *mut c_void,
}

extern "C" fn run(begin: *mut c_void) -> *mut c_void {
    // SAFETY: `pthread_create` allocated this box for this thread alone.
    let begin = unsafe { Box::from_raw(begin.cast::<StartArguments>()) };
    ME.set(begin.thread);
    wait_for_turn(begin.turn);
    let result = (begin.start)(begin.argument);

    let state = state();
    let mine = &mut state.threads[begin.thread];
    mine.status = Status::Exited;
    mine.until = None;
    state.running.retain(|nth| *nth != begin.thread);
    for thread in &mut state.threads {
        if thread.status == Status::Join(begin.thread) {
            thread.wake(true);
        }
    }
    // SAFETY: the call has no arguments.
    state.leaving = Some(unsafe { system_call(libc::SYS_gettid, [0; 6]) } as i32);
    let next = state.next_thread();
    give_turn(state.threads[next].turn);
    result
}

/// Starts a thread, which waits until it is scheduled.
#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_create(
    handle: *mut libc::pthread_t,
    attributes: *const libc::pthread_attr_t,
    start: Start,
    argument: *mut c_void,
) -> c_int {
    // SAFETY: `PthreadCreate` is the type of the function, and the arguments are the caller's.
    unsafe {
        let create: PthreadCreate = real(c"pthread_create");
        let Some(state) = try_state() else { return create(handle, attributes, start, argument) };
        let thread = state.threads.len();
        let process = state.starting.take().unwrap_or(state.threads[me()].process);
        state.threads.push(Thread::new(process));
        state.running.push(thread);
        let begin =
            Box::into_raw(Box::new(StartArguments { thread, turn: state.threads[thread].turn, start, argument }));
        let created = create(handle, attributes, run, begin.cast());
        assert_eq!(created, 0, "failed to create a thread");
        state.threads[thread].handle = *handle;
        created
    }
}

/// Waits for a thread to exit.
#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_join(handle: libc::pthread_t, result: *mut *mut c_void) -> c_int {
    if let Some(state) = try_state() {
        // The C library reuses the handle of a joined thread.
        if let Some(thread) = state.threads.iter().rposition(|thread| thread.handle == handle)
            && state.threads[thread].status != Status::Exited
        {
            wait(Status::Join(thread), None);
        }
    }
    // SAFETY: `PthreadJoin` is the type of the function, and the arguments are the caller's.
    unsafe { real::<PthreadJoin>(c"pthread_join")(handle, result) }
}

/// Intercepts the raw system calls that the code under test makes: `futex` and `getrandom`.
#[unsafe(no_mangle)]
unsafe extern "C" fn syscall(number: c_long, a: usize, b: usize, c: usize, d: usize, e: usize, f: usize) -> c_long {
    if number == libc::SYS_futex && try_state().is_some() {
        let operation = b as c_int & libc::FUTEX_CMD_MASK;
        match operation {
            libc::FUTEX_WAIT | libc::FUTEX_WAIT_BITSET => {
                // SAFETY: the caller waits at a valid address.
                let value = unsafe { (*(a as *const AtomicU32)).load(Ordering::Relaxed) };
                if value != c as u32 || state().threads[me()].status == Status::Exited {
                    return fail(libc::EAGAIN).into();
                }
                // SAFETY: it is null or the caller's.
                let time = unsafe { (d as *const libc::timespec).as_ref() };
                let until = time.map(|time| {
                    let time = nanoseconds(time);
                    if operation == libc::FUTEX_WAIT { state().after(time) } else { state().at(time) }
                });
                return if wait(Status::Futex(a), until) { 0 } else { fail(libc::ETIMEDOUT).into() };
            }
            libc::FUTEX_WAKE | libc::FUTEX_WAKE_BITSET => return wake(a, c as c_uint),
            other => panic!("the simulation does not support futex operation {other}"),
        }
    }
    // SAFETY: the arguments are the caller's.
    unsafe {
        match number {
            libc::SYS_pidfd_open if try_state().is_some() => crate::unix::pidfd_open(),
            libc::SYS_getrandom => getrandom(a as *mut c_void, b, c as u32) as c_long,
            _ => raw::call(number, [a, b, c, d, e, f]) as c_long,
        }
    }
}

fn wake(address: usize, count: c_uint) -> c_long {
    let threads = &mut state().threads;
    let mut waiting: Vec<usize> =
        (0..threads.len()).filter(|nth| threads[*nth].status == Status::Futex(address)).collect();
    waiting.sort_by_key(|nth| threads[*nth].since);
    waiting.truncate(count.min(i32::MAX as c_uint) as usize);
    for nth in &waiting {
        threads[*nth].wake(true);
    }
    waiting.len() as c_long
}

pub(super) fn nanoseconds(time: &libc::timespec) -> u64 {
    time.tv_sec.max(0).cast_unsigned() * 1_000_000_000 + time.tv_nsec.cast_unsigned()
}

/// Waits for events.
#[unsafe(no_mangle)]
unsafe extern "C" fn epoll_wait(epoll: c_int, events: *mut libc::epoll_event, max: c_int, timeout_ms: c_int) -> c_int {
    let mut until = None;
    loop {
        let Some(state) = try_state() else {
            let arguments = [epoll as usize, events as usize, max as usize, timeout_ms as usize, 0, 8];
            // SAFETY: the arguments are the caller's.
            return unsafe { raw::call(libc::SYS_epoll_pwait, arguments) as c_int };
        };
        // SAFETY: the arguments are the caller's.
        let found = unsafe {
            raw::call(libc::SYS_epoll_pwait, [epoll as usize, events as usize, max as usize, 0, 0, 8]) as c_int
        };
        if found != 0 || timeout_ms == 0 {
            return found;
        }
        if timeout_ms > 0 && until.is_none() {
            until = Some(state.after(timeout_ms.cast_unsigned() as u64 * 1_000_000));
        }
        if !wait(Status::Events(epoll), until) {
            return 0;
        }
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn sched_yield() -> c_int {
    if try_state().is_some() {
        wait(Status::Runnable, None);
    }
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn nanosleep(time: *const libc::timespec, remaining: *mut libc::timespec) -> c_int {
    // SAFETY: the arguments are the caller's.
    unsafe { clock_nanosleep(libc::CLOCK_MONOTONIC, 0, time, remaining) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn clock_nanosleep(
    clock: libc::clockid_t,
    flags: c_int,
    time: *const libc::timespec,
    remaining: *mut libc::timespec,
) -> c_int {
    let Some(state) = try_state() else {
        let arguments = [clock as usize, flags as usize, time as usize, remaining as usize, 0, 0];
        // SAFETY: the arguments are the caller's. This function returns the error number instead of setting `errno`.
        return unsafe { -system_call(libc::SYS_clock_nanosleep, arguments) as c_int };
    };
    // SAFETY: the caller guarantees a valid pointer.
    let time = nanoseconds(unsafe { &*time });
    wait(Status::Timer, Some(if flags == 0 { state.after(time) } else { state.at(time) }));
    0
}
