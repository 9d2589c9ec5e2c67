//! The results of applying a command.

use crate::{SessionId, Stat};

/// The response to a command. Rejections are stored and replayed like successes.
pub type Outcome = Result<Reply, Refused>;

/// The result of a successful command.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// A node was created.
    Created {
        /// The node's path, including any sequence number.
        path: String,
        /// The node's stat directly after its creation.
        stat: Stat,
    },
    /// A node's data or ACL was set.
    Stat(Stat),
    /// An operation without a result succeeded, such as a deletion, a check, or closing a session.
    Done,
    /// One reply for each operation, in order.
    Multi(Vec<Reply>),
    /// A session was opened.
    Opened {
        /// The new session's id.
        session: SessionId,
        /// The granted timeout.
        timeout_ms: u32,
        /// The session's first attachment number.
        attachment: u64,
    },
    /// A session was resumed.
    Attached {
        /// The granted timeout.
        timeout_ms: u32,
        /// The new attachment number.
        attachment: u64,
        /// The write number the session expects next.
        next_write: u64,
    },
}

/// A rejected command. It changed no node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refused {
    /// Why the command was rejected.
    pub reason: Refusal,
    /// For a multi, the zero-based index of the operation that failed.
    pub failed_op: Option<u32>,
}

/// The reason why the tree rejected a command or a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Refusal {
    /// The node, or the parent of the node to create, does not exist.
    NoNode,
    /// The node exists.
    NodeExists,
    /// The node's version or mzxid differs from the expected one.
    BadVersion,
    /// The node has children.
    NotEmpty,
    /// An ephemeral node cannot be a parent.
    NoChildrenForEphemerals,
    /// The ACL or the access policy denies the operation.
    NoAuth,
    /// The ACL is empty or contains an invalid identity.
    InvalidAcl,
    /// An argument is invalid, such as a malformed path, a TTL out of range or a reserved node.
    BadArguments,
    /// The write would exceed a hard quota.
    QuotaExceeded,
    /// The session has expired, was closed, or never existed.
    SessionExpired,
    /// The session was resumed on another connection after the command was sent.
    SessionMoved,
    /// The session password is wrong.
    WrongPassword,
    /// The write number skips an earlier one, or belongs to an outcome that the client has already acknowledged.
    /// Nothing changed, and the number is not consumed.
    Gap,
    /// The command would exceed one of the [`crate::Limits`].
    LimitExceeded,
}

impl From<Refusal> for Refused {
    fn from(reason: Refusal) -> Self {
        Self { reason, failed_op: None }
    }
}
