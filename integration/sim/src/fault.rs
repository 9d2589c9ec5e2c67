//! What can go wrong with a host.

use std::{fmt, time::Duration};

use fastrand::Rng;

/// Something that goes wrong.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fault {
    /// Since the ensemble serves.
    pub(crate) at: Duration,
    /// That of a member or an observer, which has the same number, or that of the clients.
    pub(crate) host: u8,
    pub(crate) kind: Kind,
    /// When it is over again.
    pub(crate) lasts: Duration,
}

/// The kinds of fault.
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
    /// Nothing gets through between it and this one host.
    CutFrom(u8),
    /// Its connections break, and new ones can be made at once.
    Reset,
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
    /// After all other faults, its machine loses power and comes back with its disk as it was at this fault's begin.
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

impl Kind {
    /// Whether a member loses something that it has promised to keep.
    pub(crate) fn loses_data(self) -> bool {
        matches!(self, Self::EmptyDisk | Self::OldDisk | Self::OtherDisk | Self::FlippedBit | Self::Removed)
    }

    /// The same kind, with numbers drawn for it.
    pub(crate) fn with_numbers(self, random: &mut Rng) -> Self {
        match self {
            Self::PowerLossAtWrite(_) => Self::PowerLossAtWrite(random.u32(0..200)),
            Self::SlowDisk(_) => Self::SlowDisk(random.u64(5..500)),
            Self::ClockSet(_) => Self::ClockSet(random.i64(-100_000..100_000)),
            other => other,
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} of host {} at {:?} for {:?}", self.kind, self.host, self.at, self.lasts)
    }
}
