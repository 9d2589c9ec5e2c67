//! The simulated hosts: their threads, clocks, randomness, network and disks.
//!
//! All hosts share this process. The code under test is unmodified and calls the C library. The functions defined here replace
//! those of the C library wherever a result would depend on the real machine. One thread runs at a time and yields only where it
//! would block. Time advances only when all threads are blocked. The seed therefore determines the entire run.
//!
//! - `threads`: the scheduler;
//! - `clocks`: time and randomness;
//! - `heap`: a digest of the allocated addresses, to compare two runs;
//! - `network` and `filter`: TCP connections with latency, and the rules that drop or reject them;
//! - `dns`: host name lookups;
//! - `unix`: Unix sockets, and pidfds that report the exit of a process;
//! - `disk`: the contents of a disk after a power loss;
//! - `listings`: deterministic directory listings;
//! - `unsupported`: what a run must not use;
//! - `preload`: the entry point of the shared library.
//!
//! This is the only crate with `unsafe`, because its functions have the signatures of the C library. Only the running thread
//! accesses their shared state.

#![cfg(target_os = "linux")]

use std::{cell::UnsafeCell, collections::BTreeSet, fs::File, time::Duration};

mod clocks;
mod disk;
mod dns;
mod filter;
mod heap;
mod listings;
mod network;
mod preload;
mod raw;
mod threads;
mod unix;
mod unsupported;

pub use self::{
    clocks::Clock,
    disk::Damage,
    dns::Dns,
    filter::{Block, Direction, PortRule},
    heap::addresses,
    network::Delays,
    threads::stay_on,
};
use self::{disk::Disks, listings::Listings, network::Network, threads::Thread, unix::Unix};

/// The CPU time of a run after which SIGXCPU terminates it. Most runs take a few seconds, so exceeding it means that a
/// thread never blocks.
const CPU_SECONDS_MAX: f64 = 300.0;

/// A simulated machine with its own clock, disk and network links. Host 0 runs the test itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Host(pub usize);

/// A simulated process on a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Process(usize);

/// How a process is terminated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// As by SIGKILL: the kernel resets the connections and keeps unsynced writes.
    Killed,
    /// The host loses power: peers are not notified, and unsynced writes may be lost.
    PowerLost,
}

struct State {
    /// Nanoseconds since the start, independent of the clock of any host.
    now: u64,
    random: fastrand::Rng,
    hosts: Vec<HostState>,
    processes: Vec<ProcessState>,
    threads: Vec<Thread>,
    /// The live threads of live processes.
    running: Vec<usize>,
    /// A reusable buffer for the runnable threads.
    candidates: Vec<usize>,
    /// A thread that has exited, until the kernel has finished removing it.
    leaving: Option<i32>,
    /// The process of the next thread, if it is not that of the spawning thread.
    starting: Option<Process>,
    network: Network,
    dns: Dns,
    unix: Unix,
    disks: Disks,
    listings: Listings,
    /// The file that records each thread switch.
    turns: Option<File>,
}

#[derive(Default)]
struct HostState {
    clock: Clock,
    /// Whether its threads are suspended.
    is_paused: bool,
}

struct ProcessState {
    host: Host,
    is_alive: bool,
}

struct Shared(UnsafeCell<Option<State>>);

// SAFETY: only the running thread accesses it.
unsafe impl Sync for Shared {}

static STATE: Shared = Shared(UnsafeCell::new(None));

/// The shared state, or `None` outside of a simulation.
fn try_state() -> Option<&'static mut State> {
    // SAFETY: one thread runs at a time, and no function keeps the reference when it yields.
    unsafe { (*STATE.0.get()).as_mut() }
}

fn state() -> &'static mut State {
    try_state().expect("the simulation has begun")
}

/// Disables address space randomization for child processes. Returns whether that succeeded.
pub fn fix_addresses() -> bool {
    const ASK: libc::c_ulong = 0xffff_ffff;
    let fixed = libc::ADDR_NO_RANDOMIZE;
    // SAFETY: the arguments are integers.
    unsafe {
        libc::personality((libc::personality(ASK) | fixed) as libc::c_ulong);
        // Some systems report success without changing anything.
        let now = libc::personality(ASK);
        now != -1 && now & fixed != 0
    }
}

/// Turns this process into a simulation. Call it once, while there is one thread, and before that thread has created a `HashMap`:
/// a thread requests random hash keys only once.
pub fn begin(seed: u64, hours: f64, hosts: usize, turns: Option<File>) {
    let seconds = (CPU_SECONDS_MAX * (1.0 + 5.0 * hours)) as libc::rlim_t;
    // SAFETY: the limit outlives the call. That fails only if a lower limit is already in effect.
    unsafe { libc::setrlimit(libc::RLIMIT_CPU, &libc::rlimit { rlim_cur: seconds, rlim_max: seconds + 1 }) };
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
        dns: Dns::default(),
        unix: Unix::default(),
        disks: Disks::new(random.fork()),
        listings: Listings::default(),
        turns,
        random,
    };
    // SAFETY: there is no other thread yet.
    unsafe { *STATE.0.get() = Some(begun) };
}

/// The time since the start, independent of the clock of any host.
pub fn now() -> Duration {
    Duration::from_nanos(state().now)
}

/// A random number generator derived from the seed.
pub fn random() -> fastrand::Rng {
    state().random.fork()
}

/// The host of the calling thread.
pub fn here() -> Host {
    let state = state();
    state.processes[state.threads[threads::me()].process.0].host
}

/// The process of the calling thread.
pub fn this_process() -> Process {
    state().process()
}

/// Starts a program on `host`.
pub fn start(host: Host, name: &str, program: impl FnOnce() + Send + 'static) -> Process {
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

/// Whether a process is running.
pub fn is_alive(process: Process) -> bool {
    state().processes[process.0].is_alive
}

/// Terminates a process immediately. None of its code runs afterwards.
pub fn end(process: Process, how: End) {
    let state = state();
    let ended = &mut state.processes[process.0];
    if !std::mem::replace(&mut ended.is_alive, false) {
        return;
    }
    state.running.retain(|nth| state.threads[*nth].process != process);
    state.network.process_ended(process, ended.host, how, state.now);
    state.unix.process_ended(process, how);
    if how == End::PowerLost {
        state.disks.lose_power(ended.host);
    }
}

/// Breaks the Unix connections of a process, which keeps running.
pub fn disconnect(process: Process) {
    state().unix.disconnect(process);
}

impl From<u8> for Host {
    fn from(number: u8) -> Self {
        Self(number.into())
    }
}

impl Host {
    /// Suspends or resumes all processes of the host.
    pub fn pause(self, is_paused: bool) {
        state().hosts[self.0].is_paused = is_paused;
    }

    /// Whether the host is suspended.
    pub fn is_paused(self) -> bool {
        state().hosts[self.0].is_paused
    }

    /// Sets its clocks.
    pub fn set_clock(self, change: impl FnOnce(&mut Clock)) {
        let state = state();
        change(&mut state.hosts[self.0].clock);
    }

    /// Drops all packets from this host to those hosts.
    pub fn cut(self, to: &[Self]) {
        let state = state();
        state.network.change_filter(state.now, |filter| filter.cuts.extend(to.iter().map(|to| (self, *to))));
    }

    /// Drops all packets between this host and those hosts.
    pub fn cut_both_ways(self, others: &[Self]) {
        self.cut(others);
        others.iter().for_each(|other| other.cut(&[self]));
    }

    /// Removes the cuts between this host and those hosts.
    pub fn heal(self, others: &[Self]) {
        let state = state();
        let is_between = |one: &Self, other: &Self| *one == self && others.contains(other);
        state.network.change_filter(state.now, |filter| {
            filter.cuts.retain(|(from, to)| !is_between(from, to) && !is_between(to, from));
        });
    }

    /// Resets all its connections. New connections are unaffected.
    pub fn reset_connections(self) {
        let state = state();
        state.network.reset_all(self, state.now);
    }

    /// Resets one random connection. Returns the listening port of that connection.
    pub fn reset_one_connection(self) -> Option<u16> {
        let state = state();
        state.network.reset_one(self, state.now)
    }

    /// Drops the packets of one random connection. Returns the listening port of that connection.
    pub fn stall_one_connection(self, direction: Direction) -> Option<u16> {
        let state = state();
        state.network.stall_one(self, direction, state.now)
    }

    /// Resumes its stalled connections.
    pub fn resume_connections(self) {
        let state = state();
        state.network.resume_all(self, state.now);
    }

    /// Changes how its disk fails; see [`Damage`].
    pub fn damage(self, change: impl FnOnce(&mut Damage)) {
        change(state().disks.damage(self));
    }
}

impl PortRule {
    /// Puts the rule into effect.
    pub fn add(self) {
        let state = state();
        state.network.change_filter(state.now, |filter| filter.ports.push(self));
    }

    /// Removes the rule, and all rules that are equal to it.
    pub fn remove(self) {
        let state = state();
        state.network.change_filter(state.now, |filter| filter.ports.retain(|rule| *rule != self));
    }
}

/// The hosts that have synced a write containing `bytes`, even if they have lost their disk since.
///
/// The search starts with the most recent sync and stops as soon as `is_enough` accepts the hosts found so far.
pub fn durable_copies(bytes: &[u8], is_enough: impl Fn(&BTreeSet<Host>) -> bool) -> BTreeSet<Host> {
    state().disks.copies(bytes, is_enough)
}

/// Sets the longest duration of a sync on all disks.
pub fn set_sync_time(max: Duration) {
    state().disks.sync_max = max;
}

/// Sets the longest one-way latency of the network.
pub fn set_latency(max: Duration) {
    state().network.set_latency(max);
}

/// Changes the delays that the network adds to its latency.
pub fn change_delays(change: impl FnOnce(&mut Delays)) {
    change(&mut state().network.delays);
}

/// Sets the behavior of the lookups that start from now on.
pub fn set_dns(dns: Dns) {
    state().dns = dns;
}

/// From now on, a proxy acknowledges the data of the open connections to a port, but forwards nothing. New ones work.
pub fn hang_connections(port: u16) {
    state().network.hang(port);
}

/// Makes new connections to a port reach the listener of another one.
pub fn redirect(port: u16, to: u16) {
    state().network.redirects.insert(port, to);
}
