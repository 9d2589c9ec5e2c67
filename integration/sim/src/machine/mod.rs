//! The machines that a simulation runs on: their threads, clocks, randomness, network and disks.
//!
//! All of them are in this process. The program under test is the real one, unchanged: it calls the C library, and the
//! functions defined here answer in its place wherever an answer would depend on the real machine. One thread runs at a
//! time, and gives up its turn only where it would wait. Time passes only when all threads wait. So a seed decides
//! everything.
//!
//! - `threads`: whose turn it is, and what the others wait for;
//! - `clocks`: time and randomness;
//! - `heap`: whether two runs have the same addresses;
//! - `network`: connections between hosts, with delays and cuts;
//! - `disk`: what is on a disk after a crash;
//! - `listings`: what a directory lists.
//!
//! This is the only place with `unsafe`: the functions have the C library's signatures. Whatever they share is used only
//! by the thread whose turn it is.

use std::{cell::UnsafeCell, collections::BTreeSet, fs::File, time::Duration};

mod clocks;
mod disk;
mod heap;
mod listings;
mod network;
mod raw;
mod threads;

pub(crate) use self::{clocks::Clock, disk::Damage, heap::addresses, threads::stay_on};
use self::{disk::Disks, listings::Listings, network::Network, threads::Thread};

/// A run that takes longer has a thread that never waits: most take a second or two, and a long one half a minute for each
/// hour. The system ends it then.
const REAL_SECONDS_MAX: f64 = 120.0;

/// A machine of its own: it has a clock, a disk and a place in the network. 0 is that of the test itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Host(pub(crate) usize);

/// One run of a program on a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Process(usize);

/// How a process ends that nobody asked to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// As by SIGKILL: the system says goodbye to whoever is connected, and writes what it was given.
    Killed,
    /// The power went: nobody hears of it, and what was not synced may be gone.
    PowerLost,
}

struct State {
    /// Nanoseconds since the start, by no host's clock.
    now: u64,
    random: fastrand::Rng,
    hosts: Vec<HostState>,
    processes: Vec<ProcessState>,
    threads: Vec<Thread>,
    /// Those that have not ended, of processes that have not.
    running: Vec<usize>,
    /// Room for those that may run next.
    candidates: Vec<usize>,
    /// The thread that gave up its turn for good, until the system is done with it.
    leaving: Option<i32>,
    /// What the next thread belongs to, if not to the process of the one that starts it.
    starting: Option<Process>,
    network: Network,
    disks: Disks,
    listings: Listings,
    /// Where each turn is written down.
    turns: Option<File>,
}

#[derive(Default)]
struct HostState {
    clock: Clock,
    /// Its threads do not run.
    is_paused: bool,
}

struct ProcessState {
    host: Host,
    is_alive: bool,
}

struct Shared(UnsafeCell<Option<State>>);

// SAFETY: it is used only by the thread whose turn it is.
unsafe impl Sync for Shared {}

static STATE: Shared = Shared(UnsafeCell::new(None));

/// What the functions of this module share, or `None` outside of a simulation.
fn try_state() -> Option<&'static mut State> {
    // SAFETY: one thread runs at a time, and no function keeps the reference when it gives up its turn.
    unsafe { (*STATE.0.get()).as_mut() }
}

fn state() -> &'static mut State {
    try_state().expect("the simulation has begun")
}

/// Has the system put everything at the same addresses in the processes that this one starts. Says whether it does.
pub(crate) fn fix_addresses() -> bool {
    const ASK: libc::c_ulong = 0xffff_ffff;
    let fixed = libc::ADDR_NO_RANDOMIZE;
    // SAFETY: it takes numbers.
    unsafe {
        libc::personality((libc::personality(ASK) | fixed) as libc::c_ulong);
        // Some systems answer that they have, and have not.
        let now = libc::personality(ASK);
        now != -1 && now & fixed != 0
    }
}

/// From here on this process is a simulation. To be called once, while there is one thread, and before that one has made a
/// `HashMap`: a thread asks for random keys only for its first.
pub(crate) fn begin(seed: u64, hours: f64, hosts: usize, turns: Option<File>) {
    // SAFETY: it takes a number.
    unsafe { libc::alarm((REAL_SECONDS_MAX * (1.0 + 5.0 * hours)) as u32) };
    let mut random = fastrand::Rng::with_seed(seed);
    let begun = State {
        now: 0,
        hosts: (0..hosts).map(|_| HostState::default()).collect(),
        processes: vec![ProcessState { host: Host(0), is_alive: true }],
        threads: vec![Thread::new(Process(0))],
        running: vec![0],
        candidates: Vec::new(),
        leaving: None,
        starting: None,
        network: Network::new(random.fork()),
        disks: Disks::new(random.fork()),
        listings: Listings::default(),
        turns,
        random,
    };
    // SAFETY: nobody else is there yet.
    unsafe { *STATE.0.get() = Some(begun) };
}

/// The time since the start, by no host's clock.
pub(crate) fn now() -> Duration {
    Duration::from_nanos(state().now)
}

/// Randomness that the seed decides.
pub(crate) fn random() -> fastrand::Rng {
    state().random.fork()
}

/// The host whose program asks.
pub(crate) fn here() -> Host {
    let state = state();
    state.processes[state.threads[threads::me()].process.0].host
}

/// Starts a program on `host`.
pub(crate) fn start(host: Host, name: &str, program: impl FnOnce() + Send + 'static) -> Process {
    let state = state();
    state.processes.push(ProcessState { host, is_alive: true });
    let process = Process(state.processes.len() - 1);
    state.network.host_is_back(host);
    state.starting = Some(process);
    let run = move || {
        program();
        end(process, End::Killed);
    };
    let started = std::thread::Builder::new().name(name.to_owned()).spawn(run);
    started.expect("a thread can be started");
    process
}

/// Whether a program runs.
pub(crate) fn is_alive(process: Process) -> bool {
    state().processes[process.0].is_alive
}

/// Ends a program where it stands: none of its code runs any more.
pub(crate) fn end(process: Process, how: End) {
    let state = state();
    let ended = &mut state.processes[process.0];
    if !std::mem::replace(&mut ended.is_alive, false) {
        return;
    }
    state.running.retain(|nth| state.threads[*nth].process != process);
    state.network.process_ended(process, ended.host, how, state.now);
    if how == End::PowerLost {
        state.disks.lose_power(ended.host);
    }
}

impl Host {
    /// Stops all that runs there, as a suspended machine, or lets it go on.
    pub(crate) fn pause(self, is_paused: bool) {
        state().hosts[self.0].is_paused = is_paused;
    }

    /// Whether all that runs there is stopped.
    pub(crate) fn is_paused(self) -> bool {
        state().hosts[self.0].is_paused
    }

    /// Sets its clocks.
    pub(crate) fn set_clock(self, change: impl FnOnce(&mut Clock)) {
        let state = state();
        change(&mut state.hosts[self.0].clock);
    }

    /// From now on nothing gets from here to these hosts.
    pub(crate) fn cut(self, to: &[Self]) {
        let state = state();
        let cuts = to.iter().map(|to| (self, *to)).collect::<BTreeSet<_>>();
        state.network.cut(&cuts, state.now);
    }

    /// From now on nothing gets through between it and these hosts, in either direction.
    pub(crate) fn cut_both_ways(self, others: &[Self]) {
        self.cut(others);
        others.iter().for_each(|other| other.cut(&[self]));
    }

    /// Ends the cuts between it and these hosts.
    pub(crate) fn heal(self, others: &[Self]) {
        let state = state();
        state.network.heal(self, others, state.now);
    }

    /// Breaks its connections. New ones can be made at once.
    pub(crate) fn reset_connections(self) {
        let state = state();
        state.network.reset(self, state.now);
    }

    /// Changes how its disk fails; see [`Damage`].
    pub(crate) fn damage(self, change: impl FnOnce(&mut Damage)) {
        change(state().disks.damage(self));
    }
}

/// The longest time a message takes, from now on.
pub(crate) fn set_latency(max: Duration) {
    state().network.set_latency(max);
}
