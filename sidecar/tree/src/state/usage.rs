//! Subtree usage. Every parent tracks it incrementally, so that no query has to scan a subtree.
//!
//! It is derived from the nodes, and is not part of snapshots or of the digest.
//!
//! Tracking costs 16 bytes per parent, and one update per ancestor on each write. Counting a subtree only when its
//! quota is set would let a client block all writes for about 0.1 s per million nodes, and counting it in steps would
//! report a wrong usage until the count finished.

use std::fmt;

/// A number of nodes, and the total size of their data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    pub(crate) nodes: u64,
    pub(crate) bytes: u64,
}

impl Usage {
    pub(crate) fn after(self, nodes: i64, bytes: i64) -> Self {
        let sum = |now: u64, more| now.checked_add_signed(more).expect("removed usage was added before");
        Self { nodes: sum(self.nodes, nodes), bytes: sum(self.bytes, bytes) }
    }
}

/// The format of ZooKeeper's `zookeeper_stats` nodes.
impl fmt::Display for Usage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "count={},bytes={}", self.nodes, self.bytes)
    }
}
