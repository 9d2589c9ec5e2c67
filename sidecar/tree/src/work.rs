//! What a command accumulates while it is applied.

use std::collections::HashMap;

use smallvec::SmallVec;

use crate::{
    Author, Change, Permissions, Zxid,
    state::node::{AclId, Data, NodeId},
};

/// The context of the command that is being applied.
pub(crate) struct Work<'a> {
    pub(crate) zxid: Zxid,
    pub(crate) stamp_ms: i64,
    pub(crate) author: &'a Author,
    pub(crate) changes: Vec<Change>,
    /// The undo log of a multi, oldest first.
    pub(crate) undo: Option<SmallVec<[Undo; 2]>>,
    /// Cached results of expensive ACL checks. An interned ACL does not change during a command.
    pub(crate) checked: HashMap<(AclId, Permissions), bool>,
}

impl<'a> Work<'a> {
    pub(crate) fn new(zxid: Zxid, stamp_ms: i64, author: &'a Author) -> Self {
        Self { zxid, stamp_ms, author, changes: Vec::new(), undo: None, checked: HashMap::new() }
    }

    pub(crate) fn remember(&mut self, undo: impl FnOnce() -> Undo) {
        if let Some(log) = &mut self.undo {
            log.push(undo());
        }
    }
}

/// An undo record for one change.
pub(crate) enum Undo {
    Create {
        id: NodeId,
        parent_pzxid: Zxid,
        queue_base: u64,
    },
    /// The node is unlinked from its parent, but keeps its slot until the multi can no longer roll back.
    Delete {
        id: NodeId,
        parent_pzxid: Zxid,
    },
    /// The data of a quota's usage node before the quota took effect. Precedes the `Create` of its limits node.
    Usage {
        id: NodeId,
        data: Data,
    },
    SetData {
        id: NodeId,
        data: Data,
        mzxid: Zxid,
        mtime_ms: i64,
    },
    /// An implicit parent was protected from reaping.
    Keep {
        id: NodeId,
    },
}
