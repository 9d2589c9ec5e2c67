//! The metadata of a node.

use quorate_proto::v1;

use crate::error::{Error, Result};

/// The ID of a session, unique within its ensemble.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionId(pub u64);

impl std::fmt::Display for SessionId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:#018x}", self.0)
    }
}

/// The metadata of a node. The fields have the same names and meanings as in ZooKeeper.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Stat {
    /// The zxid of the change that created the node. It increases with each creation, so it can serve as a fencing
    /// token.
    pub czxid: u64,
    /// The zxid of the last data change, or of the creation. It does not repeat at one path, so a write can
    /// [require it](crate::Set::mzxid). Like any zxid, it can repeat if the ensemble returns to copies of its data
    /// directories. Restoring a backup gives every node a new mzxid instead.
    pub mzxid: u64,
    /// The zxid of the last creation or deletion of a direct child.
    pub pzxid: u64,
    /// The leader's wall-clock time at creation, in milliseconds since the Unix epoch.
    pub ctime_ms: i64,
    /// The leader's wall-clock time at the last data change, in milliseconds since the Unix epoch.
    pub mtime_ms: i64,
    /// The number of data changes. It starts at 0 again if the node is deleted and created again.
    pub version: i32,
    /// The number of child creations and deletions.
    pub cversion: i32,
    /// The number of ACL changes.
    pub aversion: i32,
    /// The session that owns the node, if it is ephemeral.
    pub ephemeral_owner: Option<SessionId>,
    /// The length of the data in bytes.
    pub data_length: u32,
    /// The number of direct children.
    pub num_children: u32,
}

impl From<v1::Stat> for Stat {
    fn from(stat: v1::Stat) -> Self {
        Self {
            czxid: stat.czxid,
            mzxid: stat.mzxid,
            pzxid: stat.pzxid,
            ctime_ms: stat.ctime_ms,
            mtime_ms: stat.mtime_ms,
            version: stat.version,
            cversion: stat.cversion,
            aversion: stat.aversion,
            ephemeral_owner: (stat.ephemeral_owner != 0).then_some(SessionId(stat.ephemeral_owner)),
            data_length: stat.data_length,
            num_children: stat.num_children,
        }
    }
}

pub(crate) fn stat_of(op: &str, stat: Option<v1::Stat>) -> Result<Stat> {
    stat.map(Stat::from).ok_or_else(|| Error::Protocol(format!("the reply to the {op} request has no stat")))
}
