//! What a seed decides before anything runs: the ensemble, its network and clocks, and what goes wrong when.

use std::{fmt, ops::Range, time::Duration};

use fastrand::Rng;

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
    /// The faults begin within this time.
    pub(crate) trouble: Duration,
    /// In the order in which they begin.
    pub(crate) faults: Vec<Fault>,
}

/// Something that goes wrong.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fault {
    /// Since the ensemble serves.
    pub(crate) at: Duration,
    pub(crate) member: u8,
    pub(crate) kind: Kind,
    /// When it is over again.
    pub(crate) lasts: Duration,
}

/// What can go wrong with a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Its process is killed.
    Kill,
    /// Its machine loses power.
    PowerLoss,
    /// Its machine loses power after so many more writes.
    PowerLossAtWrite(u32),
    /// All machines lose power.
    Blackout,
    /// It is told to end.
    Stop,
    /// Its machine is suspended.
    Pause,
    /// It hears nobody, and nobody hears it.
    CutOff,
    /// The others do not hear it.
    Mute,
    /// It does not hear the others.
    Deaf,
    /// Its disk is full.
    FullDisk,
    /// Its disk takes so many milliseconds for a sync.
    SlowDisk(u64),
    /// Its machine loses power and comes back with an empty disk.
    EmptyDisk,
    /// Its machine loses power and comes back with a copy of its disk as it was at this fault's begin.
    OldDisk,
    /// Its machine loses power and runs on another, empty disk, until the first one is put back.
    OtherDisk,
    /// Its machine loses power, and a bit of what is on its disk flips.
    FlippedBit,
    /// Somebody sets its wall clock by so many seconds.
    ClockSet(i64),
    /// An operator removes it from the ensemble, and adds it again.
    Removed,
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
const TROUBLE: Duration = Duration::from_secs(5);

impl Kind {
    /// Whether a member loses something that it has promised to keep.
    fn loses_data(self) -> bool {
        matches!(self, Self::EmptyDisk | Self::OldDisk | Self::OtherDisk | Self::FlippedBit | Self::Removed)
    }

    fn with_numbers(self, random: &mut Rng) -> Self {
        match self {
            Self::PowerLossAtWrite(_) => Self::PowerLossAtWrite(random.u32(0..200)),
            Self::SlowDisk(_) => Self::SlowDisk(random.u64(5..500)),
            Self::ClockSet(_) => Self::ClockSet(random.i64(-100_000..100_000)),
            other => other,
        }
    }
}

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
        let (tick, election_timeout, rest) = (millis(150..500), millis(300..1_500), millis(30..250));
        let latency_max = Duration::from_micros([300, 1_000, 5_000, 20_000][random.usize(..4)]);
        let drifts = random.bool();
        let mut clocks: Vec<_> = (0..=members).map(|_| if drifts { random.i64(-5_000..=5_000) } else { 0 }).collect();

        // Each run has only some kinds, so that the others do not hide what they do.
        let kinds: Vec<Kind> = KINDS.into_iter().filter(|_| random.u8(..3) == 0).collect();
        let mut faults = Vec::new();
        let mut has_lost = false;
        for _ in 0..random.usize(..12).min(12 * kinds.len()) {
            let kind = kinds[random.usize(..kinds.len())];
            // A majority that has lost its data cannot be made whole again.
            if kind.loses_data() && (members < 3 || std::mem::replace(&mut has_lost, true)) {
                continue;
            }
            let kind = kind.with_numbers(random);
            let (at, member) = (random.u64(..TROUBLE.as_millis() as u64), random.u8(1..=members));
            let lasts = Duration::from_millis(random.u64(1..3_000));
            faults.push(Fault { at: Duration::from_millis(at), member, kind, lasts });
        }
        if members >= 3 && !has_lost && random.u8(..3) == 0 {
            // One lags, one loses its disk, and the only one that still has all is away: the two must not go on by themselves.
            let (lags, loses) = (random.u8(1..=members), random.u8(1..members));
            let loses = (lags + loses - 1) % members + 1;
            let (at, kind) = (random.u64(1_000..4_000), [Kind::EmptyDisk, Kind::OtherDisk][random.usize(..2)]);
            let mut add = |at, member, kind, lasts| {
                let (at, lasts) = (Duration::from_millis(at), Duration::from_millis(lasts));
                faults.push(Fault { at, member, kind, lasts });
            };
            add(at - 1_000, lags, Kind::CutOff, 1_000 + random.u64(..300));
            add(at, loses, kind, random.u64(1..3_000));
            for member in (1..=members).filter(|member| ![lags, loses].contains(member)) {
                add(at + 20, member, Kind::Pause, random.u64(1_000..3_000));
            }
        }
        // The two that are left of three cannot replace a disk.
        if members >= 3 && !faults.iter().any(|fault| fault.kind.loses_data()) && random.bool() {
            let [at, lasts] = [0..4_000, 1..3_000].map(|range| Duration::from_millis(random.u64(range)));
            faults.push(Fault { at, member: random.u8(1..=members), kind: Kind::Removed, lasts });
        }
        let observers = if random.u8(..4) == 0 { 3 } else { 0 };
        clocks.resize(usize::from(1 + members + observers), 0);
        // Nobody relies on their disks, so anything may happen to any number of them.
        let kinds: Vec<Kind> =
            KINDS.into_iter().filter(|kind| ![Kind::OldDisk, Kind::Blackout].contains(kind)).collect();
        for _ in 0..random.u8(..=2 * observers) {
            let [at, lasts] = [0..5_000, 1..3_000].map(|range| Duration::from_millis(random.u64(range)));
            let (member, kind) = (members + random.u8(1..=observers), kinds[random.usize(..kinds.len())]);
            let swaps_twice = |fault: &Fault| fault.member == member && fault.kind.loses_data() && kind.loses_data();
            if !faults.iter().any(swaps_twice) {
                faults.push(Fault { at, member, kind: kind.with_numbers(random), lasts });
            }
        }
        faults.sort_by_key(|fault| fault.at);
        Self { members, observers, tick, election_timeout, latency_max, clocks, rest, trouble: TROUBLE, faults }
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

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} of member {} at {:?} for {:?}", self.kind, self.member, self.at, self.lasts)
    }
}
