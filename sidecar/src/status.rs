//! The status of a member and its view of its peers, shared by all frontends, the peer protocol and `quorate status`.
//! Scripts read its JSON form, so fields must not be renamed or removed.

use std::fmt;

use quorate_proto::v1;
use quorate_tree::{MemberId, SessionId, Zxid};
use serde::{Serialize, Serializer};

use crate::{
    advice::Diagnostic,
    telemetry::{self, metrics::Levels},
};

/// Replaces the warnings that can name clients, for a caller that may not list sessions.
pub(crate) const HIDDEN_WARNINGS: &str =
    "some warnings can name clients, so they are shown only in the server's log and with ensemble = [\"sessions\"]";

/// The source of a member's status. Each method returns immediately, without waiting for a quorum or a disk.
pub(crate) trait StatusSource: Send + Sync + 'static {
    /// Pass `names_clients` only for a caller that may list sessions.
    fn status(&self, names_clients: bool) -> Status;

    /// The readiness checks. The member is ready to serve clients when all of them pass.
    fn readiness(&self) -> Vec<Check>;

    /// The liveness checks, which do not depend on other members. Only a restart fixes a failed check.
    fn liveness(&self) -> Vec<Check>;

    /// Up to `limit` live sessions of the ensemble with ids greater than `after`, ordered by id.
    fn sessions(&self, after: SessionId, limit: usize) -> Vec<SessionStatus>;

    /// The current values of the gauge metrics.
    fn levels(&self) -> Levels;
}

/// The status of a member.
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
    /// The digest of the tree at `zxid`. It is serialized as a string, because JSON parsers may round 64-bit numbers.
    #[serde(serialize_with = "hex")]
    pub digest: u64,
    pub sessions: u64,
    pub znodes: u64,
    pub watches: u64,
    pub members: Vec<MemberStatus>,
    pub log_index: u64,
    pub snapshot_index: u64,
    pub connections: u64,
    /// How many more voters can fail without losing quorum; `None` if quorum is already lost.
    pub may_fail: Option<usize>,
    /// Conditions that may need an operator's attention but do not prevent the member from serving clients.
    pub warnings: Vec<String>,
    /// The warnings other than those about the condition of one of the `members`. Only served over gRPC.
    #[serde(skip)]
    pub other_warnings: Vec<String>,
    /// The feature level of the ensemble.
    pub level: u32,
    /// The member's wall clock, in milliseconds since the Unix epoch.
    pub clock_ms: i64,
    /// The highest log sync latency in the last one to two minutes, in microseconds.
    pub slowest_flush_us: u64,
    pub doors: Vec<ListenerStatus>,
    /// For an observer, the address of its upstream.
    pub upstream: Option<String>,
    /// The number of replication hops from an observer to a voter. It is 0 for a voter and for a disconnected observer.
    pub hops: u32,
    /// The number of observers that replicate directly from this sidecar.
    pub fed: u32,
    /// The ensemble that the data directory belongs to, or 0 while it is empty. In JSON it is hexadecimal text.
    #[serde(serialize_with = "hex")]
    pub ensemble_id: u64,
    /// The estimated memory of the tree.
    pub tree_bytes: Option<u64>,
    /// The size of the tree that fits on all members and on this server, if any of them has a memory limit.
    pub tree_budget_bytes: Option<u64>,
    /// The memory limit of this server, if it has one.
    pub memory_limit_bytes: Option<u64>,
    /// The last leader changes that this member has seen since it started, oldest first.
    pub leader_changes: Vec<String>,
}

/// The connection count and limit of a listener.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ListenerStatus {
    pub name: String,
    pub connections: u64,
    pub connections_max: u64,
    /// Connections that arrived while the listener was at its limit, since startup.
    pub turned_away: u64,
}

/// The response of `/api/v1/status`: a member's status, readiness and version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct StatusReport {
    #[serde(flatten)]
    pub status: Status,
    pub version: String,
    pub ready: bool,
    /// One reason for each failed readiness check.
    pub not_ready: Vec<String>,
}

/// The Raft role of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    Leader,
    #[default]
    Follower,
    /// Replicates the log without voting.
    Observer,
    /// No leader is known and this member may become one.
    Candidate,
}

/// The status of a member as seen by the reporting member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct MemberStatus {
    #[serde(serialize_with = "member")]
    pub id: MemberId,
    pub peer_address: String,
    /// The listen address of its client port, if it has reported one. Only served over gRPC, for clients that follow membership.
    #[serde(skip)]
    pub client_address: Option<String>,
    pub voter: bool,
    /// The last log index that the member is known to have. Only the leader knows this for other members.
    pub matched_index: Option<u64>,
    /// Whether the member is reachable from the reporting member; `None` if that is not known yet.
    pub up: Option<bool>,
    /// Only served over gRPC.
    #[serde(skip)]
    pub condition: Condition,
    /// Describes the condition for operators, unless it is healthy or unknown.
    pub trouble: Option<String>,
    /// The role that the member last reported, if any. An unreachable member has no role and is not ready.
    pub role: Option<Role>,
    #[serde(serialize_with = "zxid_or_null")]
    pub zxid: Option<Zxid>,
    pub ready: Option<bool>,
    pub version: Option<String>,
    /// The disk space available to the member, in bytes.
    pub disk_free_bytes: Option<u64>,
}

/// Whether a member can contribute to a quorum, as seen by the reporting member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Condition {
    /// The member has not been polled yet, or the reporting server is an observer.
    #[default]
    Unknown,
    Healthy,
    /// The member responds, but a write to its disk has been pending for several seconds.
    DiskStalled,
    Unreachable,
}

impl Condition {
    pub(crate) fn is_up(self) -> Option<bool> {
        (self != Self::Unknown).then_some(self != Self::Unreachable)
    }

    pub(crate) fn to_proto(self) -> v1::MemberCondition {
        match self {
            Self::Unknown => v1::MemberCondition::Unspecified,
            Self::Healthy => v1::MemberCondition::Healthy,
            Self::DiskStalled => v1::MemberCondition::DiskStalled,
            Self::Unreachable => v1::MemberCondition::Unreachable,
        }
    }
}

/// The result of a readiness or liveness check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Check {
    pub(crate) name: &'static str,
    pub(crate) ok: bool,
    /// The state, as a clause such as "a leader is known". A failed check has a hint.
    pub(crate) detail: Diagnostic,
}

/// A session of the ensemble.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct SessionStatus {
    #[serde(serialize_with = "display")]
    pub(crate) id: SessionId,
    pub(crate) timeout_ms: u32,
    /// The member that the session was last attached to.
    #[serde(serialize_with = "member")]
    pub(crate) member: MemberId,
    pub(crate) attachment: u64,
    pub(crate) ephemerals: u64,
    pub(crate) client_name: String,
    pub(crate) connected_here: bool,
    /// The client's name in the audit log, and its IP address. Only the server that it is connected to knows them.
    pub(crate) identity: Option<String>,
    pub(crate) address: Option<String>,
    /// Whether the session expires when the client's process exits, and how much later. Known as `identity` is.
    pub(crate) crash_detection: Option<bool>,
    pub(crate) crash_delay_ms: Option<u32>,
}

impl dyn StatusSource {
    /// The member's current status, readiness and version.
    pub(crate) fn report(&self, names_clients: bool) -> StatusReport {
        let failed = self.readiness().into_iter().filter(|check| !check.ok);
        let not_ready: Vec<_> = failed.map(|check| check.detail.cause).collect();
        let ready = not_ready.is_empty();
        StatusReport { status: self.status(names_clients), version: telemetry::VERSION.into(), ready, not_ready }
    }
}

impl Role {
    /// Returns `None` for a role that this version does not know.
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
