//! The faults that can hit a host.

use std::{
    fmt,
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use fastrand::Rng;
use quorate::Permissions;

use crate::machine::{Block, Direction, Dns};

/// One fault of a plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    /// When it starts, counted from the start of the fault phase.
    pub(crate) at: Duration,
    /// The host of the member or observer with the same number, or the host of the clients.
    pub(crate) host: u8,
    pub(crate) kind: Kind,
    pub(crate) lasts: Duration,
}

/// The kinds of fault, including the actions of an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The process is killed.
    Kill,
    /// The host loses power.
    PowerLoss,
    /// The host loses power after this many more disk operations.
    PowerLossAtWrite(u32),
    /// All hosts of the ensemble lose power.
    Blackout,
    /// The process is asked to shut down gracefully.
    Stop,
    /// The host is suspended.
    Pause,
    /// All packets between the host and the other sidecars are dropped.
    CutOff,
    /// All packets between the host and one other host are dropped.
    CutFrom(u8),
    /// Packets from the host to one other host are dropped.
    CutTo(u8),
    /// Packets from the host to the other sidecars are dropped.
    Mute,
    /// Packets from the other sidecars to the host are dropped.
    Deaf,
    /// One listening port is blocked. The connections that the host opens keep working.
    Port(Listener, Block),
    /// A firewall rejects all connections between the member and the other members.
    Firewalled,
    /// All connections of the host are reset. New ones succeed.
    Reset,
    /// One connection of the host is reset.
    ResetOne,
    /// The packets of one connection of the host are dropped.
    StallOne(Direction),
    /// A proxy in front of one listening port acknowledges the data of the open connections, but forwards nothing.
    HungProxy(Listener),
    /// Each connection to one listening port carries this many Mbit/s.
    Bandwidth(Listener, u64),
    /// All packets between all hosts are dropped.
    NetworkDown,
    /// Round trips between all hosts take this many more milliseconds.
    RoundTrip(u64),
    /// New connections between all hosts take this many more milliseconds.
    SlowHandshakes(u64),
    /// The lookups of all hosts are slow or fail.
    Lookups(Dns),
    /// The host runs for 20 ms at a time, and is suspended for up to this many milliseconds in between.
    Starved(u64),
    /// The disk is full.
    FullDisk,
    /// The disk is below its reserve.
    LowDisk,
    /// A sync takes up to this many milliseconds.
    SlowDisk(u64),
    /// No sync completes.
    HungDisk,
    /// The host loses power and restarts with an empty disk.
    EmptyDisk,
    /// After all other faults, the host loses power and restarts with a copy of its disk from the start of this fault.
    OldDisk,
    /// The host loses power and runs on an empty disk until the original disk is put back.
    OtherDisk,
    /// A second process runs with the member's id, an empty disk and another address.
    Twin,
    /// New connections to the member's peer address reach its twin.
    AddressMoved,
    /// At this percentage of its frames, the leader registers another disk for the member, and then the original again.
    DiskReplacements(u8),
    /// The host loses power, and one bit on its disk flips.
    FlippedBit,
    /// The wall clock is off by this many seconds from now on.
    ClockSet(i64),
    /// An operator removes the member from the ensemble and later adds it again.
    Removed,
    /// An operator changes the voters to these members, and starts those that are new.
    ChangeMembers(&'static [u8]),
    /// An operator transfers leadership to the member.
    Transfer,
    /// An operator acts on the clients of the operations scenario, and rolls the action back at the end of the fault.
    Operator(Action),
    /// The clients of the operations scenario come under pressure.
    Pressure(Pressure),
}

/// A budget that is exhausted, or another condition that builds up and passes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pressure {
    /// The servers refuse further watches of both teams.
    Watches,
    /// The servers refuse new sessions.
    Sessions,
    /// The tree is full.
    Tree,
    /// The health check of the web team fails.
    FailedCheck,
}

/// What an operator does to the web team of the operations scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Applies an access policy in which the team has only these grants.
    Policy(&'static str),
    /// Changes the ACLs of some nodes, so that the team has only these permissions.
    Acl(Permissions),
    /// Issues a new token, and revokes the previous one.
    RotateToken,
    /// Revokes the token. The rollback issues a new one.
    RevokeToken,
    /// Evicts one contender of every lock, whatever its team.
    Evict,
    /// Expires the session.
    ExpireSession,
}

/// The listening ports of a sidecar. Each value is the port minus the number of the sidecar.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Listener {
    Client = 7100,
    Peer = 7200,
    Admin = 7300,
    ZooKeeper = 7400,
    Feed = 7500,
    Http = 7600,
}

impl Fault {
    /// The duration of an operator's action that is rolled back only after its effects have been checked.
    pub(crate) const UNTIL_CHECKED: Duration = Duration::from_secs(3600);
}

impl Listener {
    pub(crate) fn socket(self, sidecar: u8) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.port(sidecar)).into()
    }

    pub(crate) fn port(self, sidecar: u8) -> u16 {
        self as u16 + u16::from(sidecar)
    }
}

impl Kind {
    /// Whether the member loses data that it has acknowledged.
    pub(crate) fn loses_data(self) -> bool {
        matches!(
            self,
            Self::EmptyDisk | Self::OldDisk | Self::OtherDisk | Self::FlippedBit | Self::Removed | Self::Twin
        )
    }

    /// The same kind with random parameters.
    pub(crate) fn randomized(self, random: &mut Rng) -> Self {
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
