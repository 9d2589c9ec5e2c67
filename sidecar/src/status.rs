//! Where a member stands and what it knows of the others: one model for all doors, for the members among themselves and
//! for `quorate status`. Its JSON is what scripts read, so fields stay.

use std::fmt;

use quorate_proto::v1;
use quorate_tree::{MemberId, SessionId, Zxid};
use serde::{Serialize, Serializer};

use crate::telemetry::{self, metrics::Levels};

/// The member behind a door. Each answer is taken at once and waits for nobody: not for a quorum, not for a disk.
pub(crate) trait StatusSource: Send + Sync + 'static {
    /// Where this member stands.
    fn status(&self) -> Status;

    /// What this member needs to serve clients, and whether it has it. It is ready when every check passes.
    fn readiness(&self) -> Vec<Check>;

    /// What this process needs to make progress, whatever the others do. Only a restart cures a check that fails.
    fn liveness(&self) -> Vec<Check>;

    /// The live sessions of the ensemble with ids beyond `after`, by id, at most `limit` of them.
    fn sessions(&self, after: SessionId, limit: usize) -> Vec<SessionStatus>;

    /// The levels to serve as metrics.
    fn levels(&self) -> Levels;
}

/// Where a member stands.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Status {
    #[serde(serialize_with = "member")]
    pub id: MemberId,
    pub role: Role,
    #[serde(serialize_with = "member_or_null")]
    pub leader: Option<MemberId>,
    pub term: u64,
    #[serde(serialize_with = "zxid")]
    pub zxid: Zxid,
    /// Of the tree at that zxid; text, because JSON readers round numbers of 64 bits.
    #[serde(serialize_with = "hex")]
    pub digest: u64,
    pub sessions: u64,
    pub znodes: u64,
    pub watches: u64,
    pub members: Vec<MemberStatus>,
    pub log_index: u64,
    pub snapshot_index: u64,
    pub connections: u64,
    /// So many of the voters that are up may fail, and a majority is left; null where there is none already.
    pub may_fail: Option<usize>,
    /// What does not keep this member from serving, and what an operator may want to act on: a sentence each.
    pub warnings: Vec<String>,
    /// Of the rules that the ensemble follows.
    pub level: u32,
    /// Its wall clock, milliseconds since 1970.
    pub clock_ms: i64,
    /// The longest time that it took to make entries of the log durable, of the last minute or two.
    pub slowest_flush_us: u64,
    pub doors: Vec<DoorStatus>,
    /// The feed address that an observer follows.
    pub upstream: Option<String>,
    /// Connections between an observer and a voter; 0 on a voter, and while there is no way to one.
    pub hops: u32,
    /// Observers that follow this sidecar directly.
    pub fed: u32,
}

/// How full a door is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct DoorStatus {
    pub name: String,
    pub connections: u64,
    pub connections_max: u64,
    /// Connections that came when it was full, since the start.
    pub turned_away: u64,
}

/// Where a member stands, whether it serves clients, and which build it is: what `/api/v1/status` answers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct StatusReport {
    #[serde(flatten)]
    pub status: Status,
    pub version: String,
    pub ready: bool,
    /// One clause a failed check.
    pub not_ready: Vec<String>,
}

/// What a member is to the others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    Leader,
    #[default]
    Follower,
    /// Follows without a vote.
    Observer,
    /// No leader is known and this member may become one.
    Candidate,
}

/// A member as another one sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct MemberStatus {
    #[serde(serialize_with = "member")]
    pub id: MemberId,
    pub peer_address: String,
    pub voter: bool,
    /// Log entries it is known to have; only the leader knows it of others.
    pub matched_index: Option<u64>,
    /// Whether it answers the one that is asked; null while that is not known yet.
    pub up: Option<bool>,
    /// Why it does not.
    pub trouble: Option<String>,
    /// What it last said of itself: null where it said nothing. One that is down has no role, and is not ready.
    pub role: Option<Role>,
    #[serde(serialize_with = "zxid_or_null")]
    pub zxid: Option<Zxid>,
    pub ready: Option<bool>,
    pub version: Option<String>,
    /// What it may still write to its disk.
    pub disk_free_bytes: Option<u64>,
}

/// One thing that must hold.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Check {
    pub(crate) name: &'static str,
    pub(crate) ok: bool,
    /// How it is, as a clause: «no leader is known», «3 entries behind the leader».
    pub(crate) detail: String,
}

/// A session of the ensemble.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct SessionStatus {
    #[serde(serialize_with = "display")]
    pub(crate) id: SessionId,
    pub(crate) timeout_ms: u32,
    /// The member it was last attached to.
    #[serde(serialize_with = "member")]
    pub(crate) member: MemberId,
    pub(crate) attachment: u64,
    pub(crate) ephemerals: u64,
    pub(crate) client_name: String,
    pub(crate) connected_here: bool,
}

impl dyn StatusSource {
    /// Everything there is to say of the member now.
    pub(crate) fn report(&self) -> StatusReport {
        let failed = self.readiness().into_iter().filter(|check| !check.ok);
        let not_ready: Vec<_> = failed.map(|check| check.detail).collect();
        let ready = not_ready.is_empty();
        StatusReport { status: self.status(), version: telemetry::VERSION.into(), ready, not_ready }
    }
}

impl Role {
    /// `None` if this version does not know it.
    pub(crate) fn from_proto(role: v1::Role) -> Option<Self> {
        match role {
            v1::Role::Unspecified => None,
            v1::Role::Leader => Some(Self::Leader),
            v1::Role::Follower => Some(Self::Follower),
            v1::Role::Observer => Some(Self::Observer),
            v1::Role::Candidate => Some(Self::Candidate),
        }
    }

    pub(crate) fn to_proto(self) -> v1::Role {
        match self {
            Self::Leader => v1::Role::Leader,
            Self::Follower => v1::Role::Follower,
            Self::Observer => v1::Role::Observer,
            Self::Candidate => v1::Role::Candidate,
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Observer => "observer",
            Self::Candidate => "candidate",
        })
    }
}

impl Serialize for Role {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

fn member<S: Serializer>(id: &MemberId, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_u8(id.0)
}

fn member_or_null<S: Serializer>(id: &Option<MemberId>, serializer: S) -> Result<S::Ok, S::Error> {
    id.map(|id| id.0).serialize(serializer)
}

fn zxid<S: Serializer>(zxid: &Zxid, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_u64(zxid.0)
}

fn zxid_or_null<S: Serializer>(zxid: &Option<Zxid>, serializer: S) -> Result<S::Ok, S::Error> {
    zxid.map(|zxid| zxid.0).serialize(serializer)
}

fn hex<S: Serializer>(number: &u64, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&format_args!("0x{number:016x}"))
}

fn display<S: Serializer>(id: &SessionId, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(id)
}
