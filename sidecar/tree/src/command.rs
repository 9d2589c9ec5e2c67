//! The commands in the Raft log. Each is one request to change the replicated state.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;

use crate::{AccessRules, Acl, Identity, MemberId, SessionId, Zxid, acl::OPEN, levels::SINGLE_NODE_LEVEL};

/// The number of ephemeral nodes that one command deletes when a session ends, plus any that were created in the same
/// transaction as the last of them. Other writes can run between such commands.
pub const EPHEMERALS_AT_ONCE: u32 = 1024;

/// One command in the log. It is evaluated once, when it is applied.
#[derive(Clone, Debug, PartialEq)]
pub struct Command {
    /// The proposing member, and the position in its proposal stream.
    pub lane: StreamPosition,
    /// The leader's wall clock, in milliseconds since the Unix epoch. It may go backwards after a leader change.
    pub stamp_ms: i64,
    /// The session on whose behalf the command runs.
    pub author: Author,
    /// The operation to perform.
    pub op: Op,
}

/// The position of a proposal in the proposal stream of one incarnation of a member.
///
/// It makes resending safe, because proposals are applied exactly once and in sequence. A duplicate, or a proposal that
/// follows a gap, changes nothing. A stream with a greater incarnation replaces the member's previous stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamPosition {
    /// The proposing member.
    pub member: MemberId,
    /// The member's start count. For an observer, the number of its stream; see [`Op::EnrolObserver`].
    pub incarnation: u64,
    /// The sequence number in the stream, which starts at 1 and has no gaps.
    pub seq: u64,
}

/// The session and identities on whose behalf a command runs.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Author {
    /// The session; [`SessionId::NONE`] for the member's own commands.
    pub session: SessionId,
    /// The session's attachment number when it sent the command. A stale one is rejected with `SessionMoved`.
    pub attachment: u64,
    /// The write number, if the client's protocol has them.
    pub write: Option<WriteNumber>,
    /// The identities of the connection, which all of its writes share.
    pub identities: Arc<[Identity]>,
}

/// The position of a write among those of its session, which makes retries idempotent. Closing a session needs none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteNumber {
    /// The write number. It starts at 1, and has no gaps over the session's lifetime.
    pub number: u64,
    /// The client has received the outcomes up to this number, so they can be discarded.
    pub answered: u64,
}

/// The operation of a command.
#[derive(Clone, Debug, PartialEq)]
pub enum Op {
    /// Creates a node.
    Create(Create),
    /// Replaces the data of a node.
    SetData(SetData),
    /// Replaces the access control list of a node.
    SetAcl(SetAcl),
    /// Deletes a node.
    Delete(Delete),
    /// Applies several operations atomically under one zxid. Each sees the effects of the earlier ones.
    Multi(Vec<MultiOp>),
    /// Creates an entry of a wait queue and its missing ancestors atomically, and replies with its first node. Fails
    /// with `NoNode` if an ancestor cannot be created, and with `BadArguments` below feature level 7.
    Join(Join),
    /// Deletes an ephemeral node of the author's session, and those that the same command created. Like closing the
    /// session, it needs no permission. Fails with `NoNode` unless the session owns the node, and with `BadArguments`
    /// below feature level 7.
    Leave {
        /// The path of the entry's first node.
        path: String,
        /// Whether to delete the node's parent too, if the same command created it as an implicit parent, no client relies
        /// on it, and it is now empty. Ignored below feature level 10, as by the members that do not know it.
        with_parent: bool,
    },
    /// Opens a session that is attached to the proposing member. Fails with `BadArguments` if the password has an
    /// invalid length.
    OpenSession {
        /// The session timeout, which the server has already clamped.
        timeout_ms: u32,
        /// 16 random bytes, or from feature level 2 their 32-byte [`secret_hash`](crate::secret_hash).
        password: Bytes,
        /// A name to display in the session list.
        client_name: String,
    },
    /// Resumes a session on the proposing member, and increments its attachment number. The password is checked first.
    AttachSession {
        /// The session to attach.
        session: SessionId,
        /// The session's password, in either form that [`Op::OpenSession`] accepts.
        password: Bytes,
        /// The new session timeout.
        timeout_ms: u32,
    },
    /// Closes the author's session and deletes its ephemeral nodes. If it has more than `nodes_max`, only the oldest
    /// are deleted, and the session is *ending* until [`Op::ExpireSession`] commands have deleted the rest.
    CloseSession {
        /// [`EPHEMERALS_AT_ONCE`], or [`u32::MAX`] for all.
        nodes_max: u32,
    },
    /// Expires a session unless it was resumed after `attachment`, or continues to delete the nodes of an ending
    /// session. It never fails: if the session no longer exists, it does nothing.
    ExpireSession {
        /// The session to expire.
        session: SessionId,
        /// The attachment that the leader saw when it decided, or [`u64::MAX`] to expire the session regardless.
        attachment: u64,
        /// The number of ephemeral nodes to delete, as for [`Op::CloseSession`].
        nodes_max: u32,
    },
    /// Deletes an expired container or TTL node. Fails with `NoNode` if the node was deleted or recreated, `NotEmpty`
    /// if it has a child, and `BadVersion` if it is not due, for example because it was set since.
    Reap(Reap),
    /// Writes the member list to `/zookeeper/config`, followed by this command's zxid as the version. Does nothing if
    /// the list is unchanged.
    PublishConfig {
        /// One line per member, or empty for a single member.
        servers: String,
    },
    /// Registers a member's disk, and sets the ensemble id if there is none yet.
    RegisterMember {
        /// The member.
        member: MemberId,
        /// The random id of the member's data directory.
        disk_id: u64,
        /// The ensemble id to set.
        ensemble_id: u64,
    },
    /// Raises the feature level, unless it is already at least `level`. Members whose version does not support the
    /// level cannot continue.
    RaiseLevel {
        /// The new level, at most [`LEVEL_MAX`](crate::LEVEL_MAX).
        level: u32,
    },
    /// Replaces the access policy and the tokens. Fails with `BadVersion` if they have changed since `replaces`, and
    /// with `BadArguments` below feature level 2.
    SetAccess {
        /// The complete new policy and tokens.
        rules: Arc<AccessRules>,
        /// The zxid of the policy that this change is based on.
        replaces: Zxid,
    },
    /// Replaces the desired membership ([`DesiredMembership`](crate::DesiredMembership)). Fails with `BadVersion` if it has changed since
    /// `replaces`, and with `BadArguments` below feature level 3 or if the members are invalid.
    ChangeMembers {
        /// All desired members, with their peer addresses.
        members: BTreeMap<MemberId, String>,
        /// The zxid of the membership that this change is based on, or 0 if there is none.
        replaces: Zxid,
    },
    /// Opens a proposal stream for an observer, numbered with this command's zxid. Above
    /// [`OBSERVER_LANES_MAX`](crate::OBSERVER_LANES_MAX) streams, the oldest is closed. Fails with `BadArguments` below
    /// feature level 4.
    EnrolObserver,
    /// Advances the zxid to [`Zxid::at`] a time, unless it is already higher. Fails with `BadArguments` below feature
    /// level 10.
    AdvanceZxid {
        /// The time, in milliseconds since the Unix epoch.
        clock_ms: i64,
    },
    /// Applies a set, a delete or a multi. An operation whose node does not have the required mzxid fails with
    /// `BadVersion`. Fails with `BadArguments` below feature level 9.
    #[doc(hidden)]
    Conditional(Conditional),
}

impl Op {
    /// Returns the write of an [`Op::Conditional`], and any other operation as it is.
    #[doc(hidden)]
    #[must_use]
    pub fn without_conditions(&self) -> &Self {
        match self {
            Self::Conditional(conditional) => conditional.write(),
            other => other,
        }
    }
}

/// A pattern for every [`Op`] that is not a client's write. Unlike `_`, it makes the compiler report a match that misses a
/// new kind of write.
#[doc(hidden)]
#[macro_export]
macro_rules! not_a_write {
    () => {
        $crate::Op::OpenSession { .. }
            | $crate::Op::AttachSession { .. }
            | $crate::Op::CloseSession { .. }
            | $crate::Op::ExpireSession { .. }
            | $crate::Op::Reap(_)
            | $crate::Op::PublishConfig { .. }
            | $crate::Op::RegisterMember { .. }
            | $crate::Op::RaiseLevel { .. }
            | $crate::Op::SetAccess { .. }
            | $crate::Op::ChangeMembers { .. }
            | $crate::Op::EnrolObserver
            | $crate::Op::AdvanceZxid { .. }
    };
}

/// The lifetime of a new node, and whether its name gets a sequence number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum CreateMode {
    /// The node exists until a client deletes it.
    #[default]
    Persistent,
    /// The node is deleted when its session ends. It cannot have children.
    Ephemeral,
    /// A persistent node whose name gets the parent's sequence number appended.
    PersistentSequential,
    /// An ephemeral node whose name gets the parent's sequence number appended.
    EphemeralSequential,
    /// The node is deleted after its last child has been deleted.
    Container,
    /// An implicit parent: a container that the leader stops reaping once a client writes to it or relies on it. Every
    /// command has the same outcome as for [`CreateMode::Container`].
    Parent,
    /// The node is deleted when it has no children and has not been set for its TTL.
    PersistentWithTtl {
        /// The TTL in milliseconds, from 1 to 2^40 - 1.
        ttl_ms: u64,
    },
    /// A TTL node whose name gets the parent's sequence number appended.
    PersistentSequentialWithTtl {
        /// The TTL in milliseconds, from 1 to 2^40 - 1.
        ttl_ms: u64,
    },
}

/// Creates a node.
#[derive(Clone, Debug, PartialEq)]
pub struct Create {
    /// The path as the client sent it. It is validated when applied, because the order of checks determines the error.
    pub path: String,
    /// The node's data. `None` is ZooKeeper's null, which differs from empty data.
    pub data: Option<Bytes>,
    /// The kind of node to create.
    pub mode: CreateMode,
    /// The node's ACL, which must not be empty. The gRPC frontend defaults it to `world:anyone`.
    pub acl: Vec<Acl>,
}

/// A borrowed [`Create`], so that a command can create further nodes without copying their parts.
#[derive(Clone, Copy)]
pub(crate) struct NewNode<'a> {
    pub(crate) path: &'a str,
    pub(crate) data: Option<&'a [u8]>,
    pub(crate) mode: CreateMode,
    pub(crate) acl: &'a [Acl],
}

impl Create {
    pub(crate) fn node(&self) -> NewNode<'_> {
        NewNode { path: &self.path, data: self.data.as_deref(), mode: self.mode, acl: &self.acl }
    }
}

/// An entry of a wait queue.
#[derive(Clone, Debug, PartialEq)]
pub struct Join {
    /// The first node, which must be ephemeral and sequential. All nodes get its [ACL](Self::acl).
    pub first: Create,
    /// The name of a second node with the same parent, mode and data. Empty if there is none.
    pub second: String,
    /// Whether to fail with `NotEmpty` if the parent already has a child.
    pub if_empty: bool,
    /// Whether the first node's name has its sequence number wherever a ZooKeeper client looks for one. Ignored below
    /// feature level 10, as by the members that do not know it.
    pub is_single: bool,
}

impl Join {
    /// Returns the ACL of the entry's nodes. A single node that has none is open, as in the gRPC API.
    #[must_use]
    pub fn acl(&self) -> &[Acl] {
        if self.is_single && self.first.acl.is_empty() { &*OPEN } else { &self.first.acl }
    }

    /// Omits an open ACL if the ensemble's feature level allows that, so that no member has to decode it.
    pub fn omit_open_acl(&mut self, level: u32) {
        if self.is_single && level >= SINGLE_NODE_LEVEL && self.first.acl == *OPEN {
            self.first.acl.clear();
        }
    }
}

/// Replaces the data of a node.
#[derive(Clone, Debug, PartialEq)]
pub struct SetData {
    /// The node's path.
    pub path: String,
    /// The new data. `None` is ZooKeeper's null, which differs from empty data.
    pub data: Option<Bytes>,
    /// The expected version, or -1 for any.
    pub version: i32,
}

/// Replaces the access control list of a node.
#[derive(Clone, Debug, PartialEq)]
pub struct SetAcl {
    /// The node's path.
    pub path: String,
    /// The new ACL.
    pub acl: Vec<Acl>,
    /// The expected ACL version (`aversion`), or -1 for any.
    pub version: i32,
}

/// Deletes a node.
#[derive(Clone, Debug, PartialEq)]
pub struct Delete {
    /// The node's path.
    pub path: String,
    /// The expected version, or -1 for any.
    pub version: i32,
}

/// Requires that a node exists and has a version.
#[derive(Clone, Debug, PartialEq)]
pub struct Check {
    /// The node's path.
    pub path: String,
    /// The expected version, or -1 for any.
    pub version: i32,
}

/// One operation of a multi.
#[derive(Clone, Debug, PartialEq)]
pub enum MultiOp {
    /// Creates a node.
    Create(Create),
    /// Replaces the data of a node.
    SetData(SetData),
    /// Deletes a node.
    Delete(Delete),
    /// Requires that a node exists and has a version.
    Check(Check),
}

/// A set, a delete or a multi, and the mzxid that each of its operations requires. Unlike a version, an mzxid does not
/// repeat when a node is deleted and created again.
///
/// ```
/// use quorate_tree::{Conditional, Delete, Op, Zxid};
///
/// let delete = Op::Delete(Delete { path: "/claim".into(), version: -1 });
/// let conditional = Conditional::new(delete, vec![Some(Zxid(7))]).expect("a delete has one operation");
/// let op = Op::Conditional(conditional);
/// ```
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq)]
pub struct Conditional {
    write: Box<Op>,
    mzxids: Vec<Option<Zxid>>,
}

impl Conditional {
    /// Adds conditions to a write. `mzxids` has one element for each operation, which is `None` to accept any mzxid.
    ///
    /// Returns `None` for another kind of write or number of elements, or if a create has a condition.
    #[must_use]
    pub fn new(write: Op, mzxids: Vec<Option<Zxid>>) -> Option<Self> {
        let applies = |(op, mzxid): (&MultiOp, &Option<Zxid>)| mzxid.is_none() || !matches!(op, MultiOp::Create(_));
        let is_valid = match &write {
            Op::SetData(_) | Op::Delete(_) => mzxids.len() == 1,
            Op::Multi(ops) => mzxids.len() == ops.len() && ops.iter().zip(&mzxids).all(applies),
            _ => false,
        };
        is_valid.then(|| Self { write: Box::new(write), mzxids })
    }

    /// Returns the write without its conditions.
    #[must_use]
    pub fn write(&self) -> &Op {
        &self.write
    }

    /// Returns the mzxid that each operation requires.
    #[must_use]
    pub fn mzxids(&self) -> &[Option<Zxid>] {
        &self.mzxids
    }
}

/// A container or TTL node that the leader has found to be due for deletion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reap {
    /// The node's path.
    pub path: String,
    /// The node's creation zxid, which protects a newer node at the same path.
    pub czxid: Zxid,
}
