//! What a seed decides before the run starts: the scenario, the ensemble, the workloads and the faults.

use std::{ops::Range, time::Duration};

use clap::ValueEnum;
use fastrand::Rng;

use crate::{
    disaster::{Disaster, Method},
    fault::{Fault, Kind},
    level::Upgrade,
    machine::{Block, Direction},
    scenario::Scenario,
};

mod disks;
mod locks;
mod membership;
mod mixed;
mod operations;
mod partitions;
mod slow;

/// The recipes that grant a hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Recipe {
    Mutex,
    RwLock,
    Semaphore,
    Election,
    Job,
    Partitions,
}

/// Everything that is decided before a run.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) scenario: Scenario,
    pub(crate) upgrade: Upgrade,
    /// The number of initial members.
    pub(crate) members: u8,
    /// The number of hosts that may become members later. They are numbered after the members.
    pub(crate) spares: u8,
    /// The number of observers. They are numbered after the spares. Each sidecar serves only one, so some become relays.
    pub(crate) observers: u8,
    pub(crate) tick: Duration,
    pub(crate) election_timeout: Duration,
    /// The longest one-way latency of the network.
    pub(crate) latency_max: Duration,
    /// The longest duration of a sync on a healthy disk.
    pub(crate) sync_max: Duration,
    /// The drift of each host's clock, in parts per million.
    pub(crate) clocks: Vec<i64>,
    /// How long each client pauses after a request.
    pub(crate) rest: Duration,
    /// The log growth that triggers a snapshot. A run writes some tens of kilobytes.
    pub(crate) snapshot_log_bytes: u64,
    /// The size of a log segment.
    pub(crate) segment_bytes: u32,
    /// How often the leader deletes empty containers.
    pub(crate) reap_period: Duration,
    /// Whether the only client of member 1 is a reader.
    pub(crate) first_serves_only_a_reader: bool,
    /// The sidecars that each watcher of the liveness check uses, starting with the preferred one.
    pub(crate) watched: Vec<Vec<u8>>,
    /// Whether replicas of a job run.
    pub(crate) has_jobs: bool,
    /// Whether an operator deletes the nodes of lock holders.
    pub(crate) has_evictions: bool,
    /// Whether clients share a counter and a cache.
    pub(crate) has_shared_values: bool,
    /// Whether replicas divide partitions.
    pub(crate) has_partitions: bool,
    /// Whether the HTTP ports are open, and callers contend for a lock there.
    pub(crate) has_http_locks: bool,
    /// The bursts of the lease scenario.
    pub(crate) bursts: Vec<Burst>,
    /// The disaster of the recovery scenario. Its faults hit the new ensemble.
    pub(crate) disaster: Option<Disaster>,
    /// The recipes that contend in the operations scenario.
    pub(crate) recipes: Vec<Recipe>,
    /// The recovery that follows the faults of the operations scenario.
    pub(crate) recovery: Option<Method>,
    /// The longest time that a write may take in the slow scenario.
    pub(crate) write_time_max: Duration,
    /// The shortest duration of the fault phase.
    pub(crate) trouble: Duration,
    /// Ordered by start time.
    pub(crate) faults: Vec<Fault>,
}

/// Requests around one fault of the leader.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Burst {
    /// When the writes start, counted like the time of a fault. An earlier write would block the reads at the old leader.
    pub(crate) at: Duration,
    /// The member that serves the reads.
    pub(crate) leader: u8,
    /// The member that serves the writes.
    pub(crate) follower: u8,
}

/// Faults that lose no data.
const OUTAGES: [Kind; 6] = [Kind::Kill, Kind::PowerLoss, Kind::Stop, Kind::Pause, Kind::CutOff, Kind::Reset];

const DIRECTIONS: [Direction; 3] = [Direction::Inbound, Direction::Outbound, Direction::Both];

/// Most faults start within this time.
const TROUBLE_MS: u64 = 2_500;
const TROUBLE: Duration = Duration::from_millis(TROUBLE_MS);

/// How long members with empty disks are left alone, to show that they do not start an ensemble.
pub(crate) const EMPTY_WAIT: Duration = Duration::from_millis(2_500);

/// The session timeout of the clients of the liveness check. It is short because their bounds grow with it.
pub(crate) const WATCHER_SESSION_TICKS: u32 = 5;

/// The largest drift of a clock in parts per million. The rates of two clocks differ by at most 1%.
const DRIFT_PPM_MAX: i64 = 5_000;

impl Plan {
    pub(crate) fn new(seed: u64, scenario: Scenario) -> Self {
        let random = &mut Rng::with_seed(seed);
        let mut plan = Self {
            scenario,
            upgrade: Upgrade::of(seed),
            members: 3,
            spares: 0,
            observers: 0,
            tick: millis(150..500, random),
            election_timeout: millis(300..1_500, random),
            latency_max: Duration::from_micros(pick(&[300, 1_000, 5_000, 20_000], random)),
            sync_max: Duration::from_micros(pick(&[300, 300, 2_000, 10_000], random)),
            clocks: Vec::new(),
            rest: millis(70..280, random),
            snapshot_log_bytes: pick(&[4 << 10, 16 << 10, 64 << 10], random),
            segment_bytes: pick(&[8 << 10, 32 << 10, 256 << 10], random),
            reap_period: Duration::from_secs(60),
            first_serves_only_a_reader: false,
            watched: Vec::new(),
            has_jobs: random.u8(..4) == 0,
            has_evictions: random.u8(..4) == 0,
            has_shared_values: seed % 4 == 1,
            has_partitions: seed % 5 == 2,
            has_http_locks: false,
            bursts: Vec::new(),
            disaster: None,
            recipes: Vec::new(),
            recovery: None,
            write_time_max: Duration::MAX,
            trouble: TROUBLE,
            faults: Vec::new(),
        };
        match scenario {
            Scenario::Mixed => plan.mixed(random),
            Scenario::OneWay => plan.one_way(random),
            Scenario::Membership => plan.membership(random),
            Scenario::Recovery => plan.recovery(random),
            Scenario::Lease => plan.lease(random),
            Scenario::HttpLock => plan.http_lock(random),
            Scenario::HttpRestart => plan.http_restart(random),
            Scenario::Operations => plan.operations(random),
            Scenario::Memory => plan.memory(random),
            Scenario::Crash => plan.crash(random),
            Scenario::Disks => plan.disks(random),
            Scenario::Handover => plan.handover(random),
            Scenario::Slow => plan.slow(random),
            Scenario::Links => plan.links(random),
            Scenario::Streams => plan.streams(random),
            Scenario::Losses => plan.losses(random),
        }
        // After a return to an earlier state, tokens keep growing only if the clocks are right.
        let drifts = random.bool() && scenario != Scenario::Losses;
        plan.clocks = (0..plan.clients_host()).map(|_| drift(drifts, random)).collect();
        // All clients share one clock, because they check each other's leases.
        plan.clocks.push(plan.clocks[0]);
        plan.faults.sort_by_key(|fault| fault.at);
        plan
    }

    /// The host of the clients that faults can hit. It is numbered after all sidecars.
    pub(crate) fn clients_host(&self) -> u8 {
        self.observer_ids().end
    }

    pub(crate) fn observer_ids(&self) -> Range<u8> {
        let first = self.members + self.spares + 1;
        first..first + self.observers
    }

    /// Spreads the same faults and requests over `hours`. Faults last up to a minute, and the tick has its default length.
    pub(crate) fn stretch(&mut self, hours: f64) {
        let trouble = Duration::from_secs_f64(hours * 3600.0).max(TROUBLE);
        let times = trouble.as_secs_f64() / TROUBLE.as_secs_f64();
        for fault in &mut self.faults {
            fault.at = fault.at.mul_f64(times);
            fault.lasts = fault.lasts.mul_f64(times.min(20.0));
        }
        self.rest = self.rest.mul_f64(times);
        self.tick = self.tick.max(Duration::from_secs(2));
        self.trouble = trouble;
    }

    fn add(&mut self, at_ms: u64, host: u8, kind: Kind, lasts_ms: u64) {
        let at = Duration::from_millis(at_ms);
        let lasts = Duration::from_millis(lasts_ms);
        self.faults.push(Fault { at, host, kind, lasts });
    }

    /// Adds a fault with a random start and a duration of up to three seconds.
    fn add_short(&mut self, host: u8, kind: Kind, random: &mut Rng) {
        self.add(random.u64(..TROUBLE_MS), host, kind, random.u64(1..3_000));
    }

    fn election_ms(&self) -> u64 {
        self.election_timeout.as_millis() as u64
    }

    fn loses_data(&self) -> bool {
        self.faults.iter().any(|fault| fault.kind.loses_data())
    }

    /// Whether the sidecars have the smallest memory limit.
    pub(crate) fn has_little_memory(&self) -> bool {
        self.scenario == Scenario::Memory || self.faults.iter().any(|fault| matches!(fault.kind, Kind::Pressure(_)))
    }
}

/// The time within which a change must reach all watchers while a majority is healthy. It allows for a leader change, and for
/// the writer and a watcher to move their sessions one after the other.
pub(crate) fn progress_bound(tick: Duration, election_timeout: Duration) -> Duration {
    2 * WATCHER_SESSION_TICKS * tick + 10 * election_timeout
}

fn pick<T: Copy>(choices: &[T], random: &mut Rng) -> T {
    choices[random.usize(..choices.len())]
}

fn millis(range: Range<u64>, random: &mut Rng) -> Duration {
    Duration::from_millis(random.u64(range))
}

/// A random host from 1 to `last` other than `host`.
fn another(host: u8, last: u8, random: &mut Rng) -> u8 {
    (host + random.u8(1..last) - 1) % last + 1
}

fn block(random: &mut Rng) -> Block {
    match random.u8(..6) {
        0 | 1 => Block::Reject,
        2 => Block::DropNew,
        _ => Block::Drop(pick(&DIRECTIONS, random)),
    }
}

/// The drift of one clock. Half of the drifting clocks have the largest drift that is allowed.
fn drift(drifts: bool, random: &mut Rng) -> i64 {
    if drifts { (2 * random.i64(-DRIFT_PPM_MAX..=DRIFT_PPM_MAX)).clamp(-DRIFT_PPM_MAX, DRIFT_PPM_MAX) } else { 0 }
}
