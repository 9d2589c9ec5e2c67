//! The scenarios, and the one that each seed runs.

use clap::ValueEnum;

/// The families of runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Scenario {
    /// Short, overlapping faults of all kinds
    Mixed,
    /// One long network fault that affects one direction, port or connection
    OneWay,
    /// Growth, replacement and leadership transfer, combined with the loss of a disk
    Membership,
    /// The loss of a majority, then a restore or a recovery while parts of the old ensemble still run
    Recovery,
    /// Leader changes under clients that are fast enough to test the read lease
    Lease,
    /// Only callers of an HTTP lock, whose sidecar shuts down or is cut off
    HttpLock,
    /// Only callers of an HTTP lock, who must keep it while all sidecars restart in turn
    HttpRestart,
    /// Pairs of permission changes, evictions, exhausted budgets, failed health checks and restarts under every recipe
    Operations,
    /// Outages while a client fills the tree of members that have the smallest memory limit
    Memory,
    /// Outages while contenders on Unix sockets are killed and disconnected
    Crash,
    /// Slow or hung disks with the default timeouts, under which no lock may be lost
    Disks,
    /// Evictions, reconnects and leader changes while several callers in each session contend for one mutex
    Handover,
    /// Lasting delays and short outages with the default timeouts, under which no client may lose anything
    Slow,
    /// Limited bandwidth, hung proxies or hung disks during a large transfer and a token renewal, checked like `slow`
    Links,
    /// A member's address moves between two running processes, or the tree keeps forgetting its proposal stream
    Streams,
    /// The loss of any disks, also during `init` and membership changes, and the return of all disks to an earlier state
    Losses,
}

impl Scenario {
    /// The first ten seeds include every scenario except `Memory`, `Crash`,
    /// `Disks`, `Handover`, `Slow`, `Links`, `Streams`, `Losses` and `HttpRestart`.
    pub(crate) fn of(seed: u64) -> Self {
        match seed % 25 {
            10 | 12 if seed % 50 > 25 => Self::Links,
            24 if seed % 50 > 25 => Self::Losses,
            0 | 5 | 10 => Self::Operations,
            4 | 8 | 12 => Self::Recovery,
            2 | 18 => Self::OneWay,
            6 | 14 => Self::Membership,
            7 => Self::Lease,
            9 => Self::HttpLock,
            13 => Self::Memory,
            15 | 19 | 24 => Self::Slow,
            16 | 22 => Self::Streams,
            17 => Self::Crash,
            20 => Self::Disks,
            21 => Self::Handover,
            23 => Self::HttpRestart,
            _ => Self::Mixed,
        }
    }
}
