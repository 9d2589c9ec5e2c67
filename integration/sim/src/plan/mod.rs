//! What a seed decides before the run starts: the scenario, the ensemble, the workloads and the faults.

use std::{iter::once, ops::Range, time::Duration};

use clap::ValueEnum;
use fastrand::Rng;
use quorate::Permissions;
use quorate_integration::work::Owners;

use crate::{
    disaster::{Disaster, Method, Remains},
    fault::{Action, Fault, Kind, Listener, Pressure},
    level::Upgrade,
    machine::{Block, Direction},
    scenario::Scenario,
};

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

/// The kinds that the mixed scenario chooses from. The numbers are placeholders.
const KINDS: [Kind; 17] = [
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
    Kind::HungDisk,
    Kind::EmptyDisk,
    Kind::OldDisk,
    Kind::OtherDisk,
    Kind::FlippedBit,
    Kind::ClockSet(0),
];

/// Faults that lose no data.
const OUTAGES: [Kind; 6] = [Kind::Kill, Kind::PowerLoss, Kind::Stop, Kind::Pause, Kind::CutOff, Kind::Reset];

/// The events that the operations scenario combines.
const PAIRED: [Kind; 9] = [
    Kind::Pressure(Pressure::Watches),
    Kind::Pressure(Pressure::Sessions),
    Kind::Pressure(Pressure::Tree),
    Kind::Pressure(Pressure::FailedCheck),
    Kind::Operator(Action::Policy(WRONG_GRANTS[0])),
    Kind::Operator(Action::Acl(Permissions::READ)),
    Kind::Operator(Action::Evict),
    Kind::Kill,
    Kind::Stop,
];

const DIRECTIONS: [Direction; 3] = [Direction::Inbound, Direction::Outbound, Direction::Both];

/// The successive voters in the membership scenario. A removed member never returns.
const MEMBERSHIP_CHANGES: [(u8, &[&[u8]]); 8] = [
    (1, &[&[1, 2, 3]]),
    (3, &[&[1, 2, 3, 4]]),
    (3, &[&[1, 2, 3, 4, 5]]),
    (3, &[&[1, 2, 4]]),
    (3, &[&[2, 3, 4]]),
    (3, &[&[3, 4, 5]]),
    (3, &[&[2, 3, 4], &[3, 4, 5]]),
    (3, &[&[1, 2, 3, 4, 5], &[2, 4, 5]]),
];

/// The mistakes in the access policy of the operations scenario: no grant, no write grant, and grants for some subtrees.
const WRONG_GRANTS: [&str; 5] = [
    "write = ['/typo']",
    "write = ['/typo']",
    "read = ['/']",
    "write = ['/shop', '/records']",
    "write = ['/config', '/services', '/http', '/shop/catalog']",
];

/// Most faults start within this time.
const TROUBLE_MS: u64 = 2_500;
const TROUBLE: Duration = Duration::from_millis(TROUBLE_MS);

/// How long a member with an empty disk waits for unresponsive members before it may bootstrap.
pub(crate) const BOOTSTRAP_WAIT: Duration = Duration::from_millis(2_500);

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
            Scenario::Streams => plan.streams(random),
        }
        let drifts = random.bool();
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

    fn mixed(&mut self, random: &mut Rng) {
        self.members = match random.u8(..20) {
            0 => 5,
            1..4 => 1,
            _ => 3,
        };
        let members = self.members;
        let is_replicated = self.members >= 3;
        if is_replicated && random.u8(..7) == 0 {
            // A later restart would hide how the follower handles its original disk, so this is the only fault of a member.
            self.add(random.u64(..TROUBLE_MS / 2), random.u8(2..=members), Kind::OtherDisk, random.u64(100..1_500));
        } else {
            self.add_member_faults(random);
        }
        if is_replicated && !self.loses_data() && random.u8(..3) == 0 {
            self.leave_one_complete_replica(random);
        }
        // The two members that remain after a removal could not replace a lost disk.
        if is_replicated && !self.loses_data() && random.bool() {
            self.add_short(random.u8(1..=members), Kind::Removed, random);
        }
        if random.u8(..4) == 0 {
            self.add_observers(random);
        }
        if random.bool() {
            self.add_connection_faults(random);
        }
        if random.bool() {
            self.add_client_faults(random);
        }
        if is_replicated && random.u8(..5) == 0 {
            self.pause_the_leader(random);
        }
        if is_replicated && random.u8(..6) == 0 {
            self.outlast_sessions(random);
        }
        self.has_http_locks = random.u8(..6) == 0;
        if random.u8(..3) == 0 {
            let sidecars = 1 + u8::from(self.first_serves_only_a_reader)..self.clients_host();
            self.watched = vec![once(random.u8(sidecars.clone())).chain(sidecars).collect()];
        }
    }

    fn http_lock(&mut self, random: &mut Rng) {
        self.has_http_locks = true;
        self.add(
            random.u64(500..TROUBLE_MS),
            random.u8(1..=self.members),
            pick(&[Kind::Stop, Kind::CutOff], random),
            3_000,
        );
    }

    /// Each outage is much shorter than the TTL.
    fn http_restart(&mut self, random: &mut Rng) {
        self.has_http_locks = true;
        self.observers = 1;
        self.tick = Duration::from_millis(600);
        self.election_timeout = millis(300..600, random);
        for nth in 0..8 {
            let kind = pick(&[Kind::Stop, Kind::Kill, Kind::PowerLoss], random);
            let lasts = if kind == Kind::Stop { 2_500 } else { random.u64(1..2_500) };
            self.add(u64::from(nth) * 5_000 + random.u64(500..1_500), nth % 4 + 1, kind, lasts);
        }
    }

    fn operations(&mut self, random: &mut Rng) {
        self.members = pick(&[1, 3, 3], random);
        self.observers = u8::from(random.u8(..3) == 0);
        self.tick = millis(200..300, random);
        self.election_timeout = millis(300..600, random);
        self.rest = millis(120..280, random);
        self.reap_period = millis(100..400, random);
        self.has_http_locks = true;
        self.recipes = Recipe::value_variants().iter().copied().filter(|_| random.bool()).collect();
        self.recovery = (random.u8(..3) == 0).then(|| pick(&[Method::Recover, Method::Restore], random));
        for _ in 0..random.u8(1..=3) {
            let action = match random.u8(..10) {
                0..4 => Action::Policy(pick(&WRONG_GRANTS, random)),
                4..7 => Action::Acl(pick(
                    &[Permissions::ADMIN, Permissions::READ, Permissions::CREATE | Permissions::DELETE],
                    random,
                )),
                7 => Action::RotateToken,
                8 => Action::RevokeToken,
                _ => Action::ExpireSession,
            };
            let at = random.u64(..TROUBLE_MS);
            let is_lasting = random.u8(..5) == 0;
            let lasts = if is_lasting { Fault::UNTIL_CHECKED.as_millis() as u64 } else { random.u64(1..3_000) };
            self.add(at, 0, Kind::Operator(action), lasts);
            if random.bool() {
                // While the web team may not see it, or while it reconnects.
                self.add(at + random.u64(..300), 0, Kind::Operator(Action::Evict), 1);
            }
        }
        for _ in 0..random.u8(..4).saturating_sub(1) {
            self.add_short(random.u8(1..self.clients_host()), pick(&OUTAGES, random), random);
        }
        self.add_pair(random);
    }

    /// Adds two events of the operations scenario. The second one starts while the first one lasts.
    fn add_pair(&mut self, random: &mut Rng) {
        let start = random.u64(..TROUBLE_MS);
        let lasts = random.u64(1_000..3_000);
        for (at, lasts) in [(start, lasts), (start + random.u64(..lasts), random.u64(1..3_000))] {
            let kind = pick(&PAIRED, random);
            let is_outage = matches!(kind, Kind::Kill | Kind::Stop);
            self.add(at, if is_outage { random.u8(1..self.clients_host()) } else { 0 }, kind, lasts);
            if kind == Kind::Pressure(Pressure::Tree) {
                self.snapshot_log_bytes = 4 << 20;
                self.segment_bytes = 2 << 20;
            }
        }
    }

    /// Whether the sidecars have the smallest memory limit.
    pub(crate) fn has_little_memory(&self) -> bool {
        self.scenario == Scenario::Memory || self.faults.iter().any(|fault| matches!(fault.kind, Kind::Pressure(_)))
    }

    /// The tree has megabytes of data, so frequent snapshots would be expensive.
    fn memory(&mut self, random: &mut Rng) {
        self.snapshot_log_bytes = 4 << 20;
        self.segment_bytes = 2 << 20;
        self.observers = u8::from(random.u8(..4) == 0);
        self.rest = millis(10..50, random);
        for _ in 0..random.u8(1..=3) {
            self.add_short(random.u8(1..self.clients_host()), pick(&OUTAGES, random), random);
        }
        // A reset makes the client resend writes whose rejection it has not received.
        for _ in 0..8 {
            self.add(random.u64(..TROUBLE_MS), random.u8(1..self.clients_host()), Kind::Reset, 1);
        }
        if random.u8(..3) == 0 {
            self.add_short(random.u8(1..=self.members), Kind::EmptyDisk, random);
        }
    }

    fn crash(&mut self, random: &mut Rng) {
        self.observers = random.u8(..3);
        self.trouble = TROUBLE * 4;
        for _ in 0..random.u8(..4) {
            self.add_short(random.u8(1..self.clients_host()), pick(&OUTAGES, random), random);
        }
    }

    /// The faults outlast a session. Member 1 is usually the leader.
    fn disks(&mut self, random: &mut Rng) {
        self.members = if random.u8(..5) == 0 { 5 } else { 3 };
        self.tick = Duration::from_secs(2);
        self.election_timeout = Duration::from_millis(600);
        let mut hosts: Vec<u8> = (1..=self.members).collect();
        random.shuffle(&mut hosts);
        let slow = Kind::SlowDisk(pick(&[400, 1_000, 1_000], random));
        let (kind, count) = match random.u8(..8) {
            0 | 1 => (Kind::HungDisk, 1),
            2 => (Kind::HungDisk, random.usize(2..=hosts.len())),
            3 | 4 => (slow, random.usize(1..hosts.len())),
            _ => (slow, hosts.len()),
        };
        // Sessions that stayed on the member after a handover would expire within this time.
        let lasts = if kind == Kind::HungDisk && count == 1 { 22_000 } else { 14_000 };
        for host in &hosts[..count] {
            self.add(random.u64(..300), *host, kind, lasts);
        }
        if kind == Kind::HungDisk && count == 1 && random.u8(..3) == 0 {
            // The member loses the entries that it has applied but not stored.
            self.add(12_000, hosts[0], Kind::Kill, 3_000);
        }
        if kind == slow && random.u8(..3) == 0 {
            match random.bool() {
                true => self.add(random.u64(500..1_500), 1, Kind::Kill, 13_000),
                false => self.add(random.u64(500..1_500), 2, Kind::Transfer, 1),
            }
        }
    }

    /// Most faults are brief, so that the sessions survive them. A slow network keeps the releases in flight for longer.
    fn handover(&mut self, random: &mut Rng) {
        self.observers = u8::from(random.u8(..4) == 0);
        self.tick = millis(200..400, random);
        self.election_timeout = millis(300..600, random);
        self.latency_max = Duration::from_micros(pick(&[1_000, 5_000, 5_000, 20_000], random));
        for _ in 0..random.u8(2..=6) {
            self.add(random.u64(..TROUBLE_MS), random.u8(1..self.clients_host()), Kind::Reset, 1);
        }
        for _ in 0..random.u8(6..=10) {
            self.add(random.u64(..TROUBLE_MS), random.u8(1..=self.members), Kind::Transfer, 1);
        }
        for _ in 0..random.u8(..3) {
            self.add_short(random.u8(1..self.clients_host()), pick(&OUTAGES, random), random);
        }
        if random.u8(..3) == 0 {
            // A release is declined if it follows a declined write.
            let at = random.u64(..1_000);
            for member in 1..=self.members {
                self.add(at, member, Kind::LowDisk, 1_500);
            }
        }
    }

    fn streams(&mut self, random: &mut Rng) {
        self.election_timeout = millis(300..600, random);
        if random.bool() {
            self.latency_max = Duration::from_millis(20);
            for member in 1..=self.members {
                self.add(0, member, Kind::DiskReplacements(random.u8(5..30)), 2 * TROUBLE_MS);
                self.add(random.u64(..TROUBLE_MS), member, Kind::Reset, 1);
            }
            return;
        }
        let member = random.u8(1..=self.members);
        let mut at = 0;
        for _ in 0..random.u8(1..=3) {
            at += random.u64(10..1_000);
            let lasts = if random.bool() { random.u64(10..200) } else { random.u64(200..2_000) };
            self.add(at, member, Kind::AddressMoved, lasts);
            // Without a reset, the established connections keep reaching the previous process.
            for moved_at in [at, at + lasts].into_iter().filter(|_| random.u8(..4) != 0) {
                self.add(moved_at + 1, member, Kind::Reset, 1);
            }
            at += lasts;
        }
        self.add(0, member, Kind::Twin, at + random.u64(..1_000));
    }

    fn add_member_faults(&mut self, random: &mut Rng) {
        // Each run uses only some of the kinds, so that frequent faults do not mask the effects of others.
        let kinds: Vec<Kind> = KINDS.into_iter().filter(|_| random.u8(..3) == 0).collect();
        for _ in 0..random.usize(..12).min(12 * kinds.len()) {
            let kind = pick(&kinds, random);
            // An ensemble cannot repair itself after a majority has lost data.
            if !kind.loses_data() || self.members >= 3 && !self.loses_data() {
                self.add_short(random.u8(1..=self.members), kind.randomized(random), random);
            }
        }
    }

    /// One member lags, one loses its disk, and the members with all data are down. The first two must not continue alone.
    fn leave_one_complete_replica(&mut self, random: &mut Rng) {
        let lags = random.u8(1..=self.members);
        let loses = another(lags, self.members, random);
        // Enough time to elect a leader and to commit a write.
        let election = 2 * self.election_ms();
        let at = random.u64(..500) + election;
        let away = BOOTSTRAP_WAIT.as_millis() as u64 + election + random.u64(..1_000);
        self.add(at - election, lags, Kind::CutOff, election + random.u64(..300));
        match random.bool() {
            true => self.add(at, loses, Kind::EmptyDisk, random.u64(1..500)),
            false => self.add(at, loses, Kind::OtherDisk, random.u64(1..away + 1_000)),
        }
        for member in (1..=self.members).filter(|member| ![lags, loses].contains(member)) {
            self.add(at + 20, member, pick(&[Kind::Pause, Kind::Kill, Kind::Kill], random), away);
        }
    }

    /// No guarantee depends on the disks of observers, so any number of them may lose data.
    fn add_observers(&mut self, random: &mut Rng) {
        self.observers = 3;
        let kinds: Vec<Kind> =
            KINDS.into_iter().filter(|kind| ![Kind::OldDisk, Kind::Blackout].contains(kind)).collect();
        for _ in 0..random.u8(..=2 * self.observers) {
            let host = random.u8(self.observer_ids());
            let kind = pick(&kinds, random);
            let swaps_twice = |fault: &Fault| fault.host == host && fault.kind.loses_data() && kind.loses_data();
            if !self.faults.iter().any(swaps_twice) {
                self.add_short(host, kind.randomized(random), random);
            }
        }
    }

    fn add_connection_faults(&mut self, random: &mut Rng) {
        let hosts = self.clients_host();
        for _ in 0..random.u8(1..=4) {
            let host = random.u8(1..hosts);
            let listeners = [Listener::Peer, Listener::Peer, Listener::Client, Listener::ZooKeeper, Listener::Feed];
            match random.u8(..8) {
                0 | 1 => self.add(random.u64(..TROUBLE_MS), host, Kind::Reset, 1),
                2 => self.add(random.u64(..TROUBLE_MS), host, Kind::ResetOne, 1),
                3 => self.add_short(host, Kind::StallOne(pick(&DIRECTIONS, random)), random),
                4 => self.add_short(host, Kind::CutFrom(another(host, hosts, random)), random),
                5 => self.add_short(host, Kind::CutTo(another(host, hosts, random)), random),
                _ => self.add_short(host, Kind::Port(pick(&listeners, random), block(random)), random),
            }
        }
    }

    /// About half of these faults outlast the sessions.
    fn add_client_faults(&mut self, random: &mut Rng) {
        let session_ms = (self.tick * Owners::SESSION_TICKS_MAX).as_millis() as u64;
        for _ in 0..random.u8(1..=2) {
            let kind = pick(&[Kind::Kill, Kind::PowerLoss, Kind::Pause, Kind::Pause, Kind::CutOff], random);
            self.add(random.u64(..TROUBLE_MS), self.clients_host(), kind, random.u64(1..session_ms * 3 / 2));
        }
    }

    /// A member is cut off until the others have expired the sessions that stay on it.
    fn outlast_sessions(&mut self, random: &mut Rng) {
        let lasts = (self.election_timeout + self.tick * (Owners::SESSION_TICKS_MAX + 2)).as_millis() as u64;
        self.add(random.u64(..1_000), random.u8(1..=self.members), Kind::CutOff, lasts);
    }

    /// The first leader is paused during an election and resumes without a network, so only its clock shows that its lease has
    /// expired. It serves no writers, because reads would wait behind their writes.
    fn pause_the_leader(&mut self, random: &mut Rng) {
        self.first_serves_only_a_reader = true;
        let at = random.u64(..1_500);
        let lasts = self.election_ms() + random.u64(..1_000);
        self.add(at, 1, Kind::Pause, lasts);
        self.add(at, 1, Kind::CutOff, lasts + 500);
    }

    /// The fault outlasts the bounds of the liveness check. Short timeouts and slow clients keep the run cheap.
    fn one_way(&mut self, random: &mut Rng) {
        self.members = if random.u8(..10) == 0 { 5 } else { 3 };
        self.observers = u8::from(random.u8(..3) == 0);
        self.tick = millis(200..300, random);
        self.election_timeout = millis(300..450, random);
        self.rest = millis(600..1_200, random);
        // Member 1 is usually the first leader.
        let host = if random.bool() { 1 } else { random.u8(2..=self.members) };
        let kind = match random.u8(..16) {
            0 => Kind::Mute,
            1 => Kind::Deaf,
            2 => Kind::CutTo(another(host, self.members, random)),
            3 => Kind::StallOne(pick(&DIRECTIONS, random)),
            4 => Kind::Port(if self.observers > 0 { Listener::Feed } else { Listener::Client }, block(random)),
            _ => Kind::Port(Listener::Peer, block(random)),
        };
        let at = random.u64(..500);
        let lasts = progress_bound(self.tick, self.election_timeout) + self.rest + 2 * self.tick;
        self.add(at, host, kind, lasts.as_millis() as u64);
        if matches!(kind, Kind::Port(_, Block::DropNew)) {
            // Otherwise the established connections would hide the fault.
            self.add(at + 1, host, Kind::Reset, 1);
        }
        // The healthy members must make progress for clients that cannot fall back to the faulty one.
        let healthy: Vec<u8> = (1..=self.members).filter(|id| *id != host).collect();
        let preferred = [host, pick(&healthy, random)].into_iter().chain(self.observer_ids());
        self.watched = preferred.map(|id| once(id).chain(healthy.iter().copied()).collect()).collect();
    }

    fn membership(&mut self, random: &mut Rng) {
        let (members, changes) = pick(&MEMBERSHIP_CHANGES, random);
        let hosts = changes.concat().into_iter().max().expect("each change has members");
        self.members = members;
        self.spares = hosts - members;
        self.observers = u8::from(random.u8(..4) == 0);
        self.rest = millis(150..400, random);
        let mut at = 0;
        for voters in changes {
            at += random.u64(1..1_200);
            self.add(at, 1, Kind::ChangeMembers(voters), 1);
        }
        // Close to the last change, which takes little time unless a fault delays it.
        let near_the_change = |random: &mut Rng| (at + random.u64(..600)).saturating_sub(200);
        if random.u8(..4) != 0 {
            // The only initial member must keep its disk.
            let host = random.u8(if members == 1 { 2 } else { 1 }..=hosts);
            let kind = pick(&[Kind::EmptyDisk, Kind::EmptyDisk, Kind::OtherDisk, Kind::FlippedBit], random);
            self.add(near_the_change(random), host, kind, random.u64(1..1_500));
        }
        for _ in 0..random.u8(..3) {
            self.add(near_the_change(random), random.u8(1..=hosts), Kind::Transfer, 1);
        }
        for _ in 0..random.u8(..3) {
            self.add(near_the_change(random), random.u8(1..=hosts), pick(&OUTAGES, random), random.u64(1..2_000));
        }
    }

    fn recovery(&mut self, random: &mut Rng) {
        self.tick = millis(150..250, random);
        self.election_timeout = millis(500..1_000, random);
        self.rest = millis(300..600, random);
        self.observers = 1;
        self.trouble = Duration::ZERO;
        let (remains, has_new_hosts) = match random.u8(..10) {
            0..2 => (Remains::EmptyMajority, false),
            2..5 => (Remains::Minority, false),
            5 => (Remains::Majority, false),
            6 => (Remains::Majority, true),
            _ => (Remains::Nothing, true),
        };
        self.members = if !has_new_hosts && random.u8(..6) == 0 { 5 } else { 3 };
        self.spares = if has_new_hosts { 2 } else { 0 };
        let disaster = Disaster {
            method: pick(&[Method::Recover, Method::Restore], random),
            remains,
            successors: if has_new_hosts { vec![1, 4, 5] } else { (1..=self.members).collect() },
            has_changed_members: random.u8(..4) != 0,
            // An abandoned majority renews leases until it learns of its successor. No guarantee covers its lock holders.
            has_lock_holder: remains != Remains::Majority && random.u8(..3) != 0,
            leader: random.u8(1..=self.members),
            has_join: random.bool(),
            is_partitioned: random.u8(..4) != 0,
            restart_after: (random.u8(..4) == 0).then(|| millis(0..1_500, random)),
        };
        if has_new_hosts {
            // The observer loses the new ensemble while the abandoned one is reachable.
            let observer = self.observer_ids().start;
            let lasts = 5 * self.election_ms();
            self.add(random.u64(..300), observer, Kind::CutOff, lasts);
            if random.bool() {
                self.add(random.u64(..lasts / 2), observer, pick(&[Kind::Kill, Kind::PowerLoss], random), 1);
            }
        }
        for _ in 0..random.u8(..3) {
            let host = pick(&disaster.successors, random);
            let kind = pick(&OUTAGES, random);
            self.add(random.u64(..500), host, kind, random.u64(1..1_500));
        }
        self.disaster = Some(disaster);
    }

    /// Only a transfer or a refused connection starts an election before the lease of the leader has expired.
    fn lease(&mut self, random: &mut Rng) {
        self.election_timeout = millis(600..900, random);
        self.latency_max = Duration::from_micros(pick(&[300, 1_000], random));
        self.sync_max = Duration::from_micros(300);
        let election = self.election_ms();
        for round in 0..3 {
            let leader = random.u8(1..=self.members);
            let follower = another(leader, self.members, random);
            let at = round * 2 * election + election / 2;
            self.add(at - election / 2, leader, Kind::Transfer, 1);
            let mut isolated_at = at;
            if random.bool() {
                self.add(at, leader, Kind::Firewalled, election / 2);
            } else {
                isolated_at += random.u64(1..8);
                self.add(at, follower, Kind::Transfer, 1);
                self.add(isolated_at, leader, Kind::CutOff, election / 2);
            }
            self.bursts.push(Burst { at: Duration::from_millis(isolated_at + 1), leader, follower });
        }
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
