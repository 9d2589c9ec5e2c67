//! What a seed decides before anything runs: the ensemble, its network and clocks, and what goes wrong when.

use std::{ops::Range, time::Duration};

use fastrand::Rng;
use quorate_integration::work::Owners;

use crate::fault::{Fault, Kind};

/// What happens in one run.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) members: u8,
    /// They are numbered after the members. Each sidecar feeds one, so that some are relays.
    pub(crate) observers: u8,
    pub(crate) tick: Duration,
    pub(crate) election_timeout: Duration,
    /// The longest time a message takes.
    pub(crate) latency_max: Duration,
    /// How much faster than others each host's clock runs, in millionths.
    pub(crate) clocks: Vec<i64>,
    /// How long each client rests after a request.
    pub(crate) rest: Duration,
    /// So much log makes a snapshot due. A run writes some ten kilobytes.
    pub(crate) snapshot_log_bytes: u64,
    /// The size of the log's files.
    pub(crate) segment_bytes: u32,
    /// Whether member 1 has no client but one that reads.
    pub(crate) first_serves_only_a_reader: bool,
    /// The faults begin within this time.
    pub(crate) trouble: Duration,
    /// In the order in which they begin.
    pub(crate) faults: Vec<Fault>,
}

/// The kinds that a run chooses from freely. None of their numbers counts.
const KINDS: [Kind; 16] = [
    Kind::Kill,
    Kind::PowerLoss,
    Kind::PowerLossAtWrite(0),
    Kind::Blackout,
    Kind::Stop,
    Kind::Pause,
    Kind::CutOff,
    Kind::Mute,
    Kind::Deaf,
    Kind::FullDisk,
    Kind::SlowDisk(0),
    Kind::EmptyDisk,
    Kind::OldDisk,
    Kind::OtherDisk,
    Kind::FlippedBit,
    Kind::ClockSet(0),
];

/// The faults begin within this time, unless a run is to last longer.
const TROUBLE_MS: u64 = 2_500;
const TROUBLE: Duration = Duration::from_millis(TROUBLE_MS);

/// So long a member with an empty disk waits for those that do not answer.
const ALL_CALL_MS: u64 = 2_500;

/// No clock is faster or slower than this, in millionths: two are at most 1 % apart.
const DRIFT_PPM_MAX: i64 = 5_000;

impl Plan {
    /// What `seed` decides.
    pub(crate) fn new(seed: u64) -> Self {
        let mut random = Rng::with_seed(seed);
        let random = &mut random;
        let members = match random.u8(..20) {
            0 => 5,
            1..4 => 1,
            _ => 3,
        };
        let mut millis = |range: Range<u64>| Duration::from_millis(random.u64(range));
        let (tick, election_timeout, rest) = (millis(150..500), millis(300..1_500), millis(50..250));
        let latency_max = Duration::from_micros([300, 1_000, 5_000, 20_000][random.usize(..4)]);
        let drifts = random.bool();
        let clocks = (0..=members).map(|_| drift(drifts, random)).collect();
        let mut plan = Self {
            members,
            observers: 0,
            tick,
            election_timeout,
            latency_max,
            clocks,
            rest,
            snapshot_log_bytes: [4 << 10, 16 << 10, 64 << 10][random.usize(..3)],
            segment_bytes: [8 << 10, 32 << 10, 256 << 10][random.usize(..3)],
            first_serves_only_a_reader: false,
            trouble: TROUBLE,
            faults: Vec::new(),
        };

        if members >= 3 && random.u8(..7) == 0 {
            // What a follower makes of its first disk shows only if nothing starts it again afterwards.
            let [at, lasts] = [0..TROUBLE_MS / 2, 100..1_500].map(|range| random.u64(range));
            plan.add(at, random.u8(2..=members), Kind::OtherDisk, lasts);
        } else {
            plan.harm_members(random);
        }
        if members >= 3 && !plan.loses_data() && random.u8(..3) == 0 {
            plan.leave_one_whole_copy(random);
        }
        // The two that are left of three cannot replace a disk.
        if members >= 3 && !plan.loses_data() && random.bool() {
            let [at, lasts] = [0..TROUBLE_MS, 1..3_000].map(|range| random.u64(range));
            plan.add(at, random.u8(1..=members), Kind::Removed, lasts);
        }
        if random.u8(..4) == 0 {
            plan.add_observers(random);
        }
        plan.clocks.extend((0..plan.observers).map(|_| drift(drifts, random)));
        // All clients have one clock, for they judge each other's leases.
        plan.clocks.push(plan.clocks[0]);
        if random.u8(..3) == 0 {
            plan.harm_connections(random);
        }
        if random.bool() {
            plan.harm_clients(random);
        }
        if members >= 3 && random.u8(..5) == 0 {
            plan.let_the_leader_sleep(random);
        }
        if members >= 3 && random.u8(..6) == 0 {
            plan.outlast_sessions(random);
        }
        plan.faults.sort_by_key(|fault| fault.at);
        plan
    }

    /// The host of the clients that faults can hit. It comes after all sidecars.
    pub(crate) fn clients_host(&self) -> u8 {
        self.members + self.observers + 1
    }

    fn add(&mut self, at_ms: u64, host: u8, kind: Kind, lasts_ms: u64) {
        let (at, lasts) = (Duration::from_millis(at_ms), Duration::from_millis(lasts_ms));
        self.faults.push(Fault { at, host, kind, lasts });
    }

    fn loses_data(&self) -> bool {
        self.faults.iter().any(|fault| fault.kind.loses_data())
    }

    fn harm_members(&mut self, random: &mut Rng) {
        // Each run has only some kinds, so that the others do not hide what they do.
        let kinds: Vec<Kind> = KINDS.into_iter().filter(|_| random.u8(..3) == 0).collect();
        for _ in 0..random.usize(..12).min(12 * kinds.len()) {
            let kind = kinds[random.usize(..kinds.len())];
            // A majority that has lost its data cannot be made whole again.
            if kind.loses_data() && (self.members < 3 || self.loses_data()) {
                continue;
            }
            let kind = kind.with_numbers(random);
            self.add(random.u64(..TROUBLE_MS), random.u8(1..=self.members), kind, random.u64(1..3_000));
        }
    }

    /// One lags, one loses its disk, and the only one that still has all is away: the two must not go on by themselves.
    fn leave_one_whole_copy(&mut self, random: &mut Rng) {
        let members = self.members;
        let (lags, loses) = (random.u8(1..=members), random.u8(1..members));
        let loses = (lags + loses - 1) % members + 1;
        // Time for the others to elect a leader and go on, and later for the two to do so.
        let election = 2 * self.election_timeout.as_millis() as u64;
        let (at, away) = (random.u64(..500) + election, ALL_CALL_MS + election + random.u64(..1_000));
        self.add(at - election, lags, Kind::CutOff, election + random.u64(..300));
        match random.bool() {
            true => self.add(at, loses, Kind::EmptyDisk, random.u64(1..500)),
            false => self.add(at, loses, Kind::OtherDisk, random.u64(1..away + 1_000)),
        }
        for member in (1..=members).filter(|member| ![lags, loses].contains(member)) {
            self.add(at + 20, member, [Kind::Pause, Kind::Kill, Kind::Kill][random.usize(..3)], away);
        }
    }

    /// Nobody relies on their disks, so anything may happen to any number of them.
    fn add_observers(&mut self, random: &mut Rng) {
        self.observers = 3;
        let kinds: Vec<Kind> =
            KINDS.into_iter().filter(|kind| ![Kind::OldDisk, Kind::Blackout].contains(kind)).collect();
        for _ in 0..random.u8(..=2 * self.observers) {
            let [at, lasts] = [0..TROUBLE_MS, 1..3_000].map(|range| random.u64(range));
            let (host, kind) = (self.members + random.u8(1..=self.observers), kinds[random.usize(..kinds.len())]);
            let swaps_twice = |fault: &Fault| fault.host == host && fault.kind.loses_data() && kind.loses_data();
            if !self.faults.iter().any(swaps_twice) {
                self.add(at, host, kind.with_numbers(random), lasts);
            }
        }
    }

    /// Resets, and cuts between a sidecar and one other host.
    fn harm_connections(&mut self, random: &mut Rng) {
        let hosts = self.clients_host();
        for _ in 0..random.u8(1..=4) {
            let host = random.u8(1..hosts);
            let other = (host + random.u8(1..hosts) - 1) % hosts + 1;
            let (kind, lasts) =
                if random.bool() { (Kind::Reset, 1) } else { (Kind::CutFrom(other), random.u64(1..3_000)) };
            self.add(random.u64(..TROUBLE_MS), host, kind, lasts);
        }
    }

    /// About half of these outlast the sessions.
    fn harm_clients(&mut self, random: &mut Rng) {
        let session_ms = (self.tick * Owners::SESSION_TICKS_MAX).as_millis() as u64;
        for _ in 0..random.u8(1..=2) {
            let kind = [Kind::Kill, Kind::PowerLoss, Kind::Pause, Kind::Pause, Kind::CutOff][random.usize(..5)];
            self.add(random.u64(..TROUBLE_MS), self.clients_host(), kind, random.u64(1..session_ms * 3 / 2));
        }
    }

    /// A member is cut off until the others have ended the sessions that stay with it.
    fn outlast_sessions(&mut self, random: &mut Rng) {
        let lasts = (self.election_timeout + self.tick * (Owners::SESSION_TICKS_MAX + 2)).as_millis() as u64;
        self.add(random.u64(..1_000), random.u8(1..=self.members), Kind::CutOff, lasts);
    }

    /// The first leader sleeps through an election, and wakes up without a way to the others: only its clock can tell it that
    /// its lease is over. Nobody writes through it, for reads would wait behind that write.
    fn let_the_leader_sleep(&mut self, random: &mut Rng) {
        self.first_serves_only_a_reader = true;
        let (at, lasts) = (random.u64(..1_500), self.election_timeout.as_millis() as u64 + random.u64(..1_000));
        self.add(at, 1, Kind::Pause, lasts);
        self.add(at, 1, Kind::CutOff, lasts + 500);
    }

    /// Has the same happen in so many hours: faults begin later and last up to a minute, clients rest longer, and a tick is
    /// that of a member that nobody has told another.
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
}

/// How much faster a clock runs. Half of those that drift do so by as much as they may.
fn drift(drifts: bool, random: &mut Rng) -> i64 {
    if drifts { (2 * random.i64(-DRIFT_PPM_MAX..=DRIFT_PPM_MAX)).clamp(-DRIFT_PPM_MAX, DRIFT_PPM_MAX) } else { 0 }
}
