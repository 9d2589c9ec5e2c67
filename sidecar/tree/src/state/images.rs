//! Copy-on-write images of nodes that change while a snapshot is being written.
//!
//! The snapshot walks the arena in id order. The first change to a slot that it has not reached yet saves the slot's
//! old contents. Slots that it has passed, or that were added after the freeze, need no image.

use std::collections::HashMap;
use std::sync::Arc;

use super::{
    acl_lists::AclLists,
    node::{Data, Life, Name, Node, NodeId},
};
use crate::{Acl, Zxid};

/// The node images of one snapshot in progress.
#[derive(Debug)]
pub(crate) struct Images {
    /// The next slot that the snapshot will visit.
    next: u32,
    /// The number of slots at the time of the freeze.
    end: u32,
    /// The saved images. `None` means that the slot was vacant.
    kept: HashMap<NodeId, Option<Image>>,
}

/// A node at the time of the freeze. It has no child table, which the loader rebuilds from the parent ids.
#[derive(Clone, Debug)]
pub(crate) struct Image {
    pub(crate) parent: NodeId,
    pub(crate) name: Name,
    pub(crate) data: Data,
    pub(crate) acl: Arc<[Acl]>,
    pub(crate) life: Life,
    pub(crate) czxid: Zxid,
    pub(crate) mzxid: Zxid,
    pub(crate) pzxid: Zxid,
    pub(crate) ctime_ms: i64,
    pub(crate) mtime_ms: i64,
    pub(crate) version: i32,
    pub(crate) aversion: i32,
    pub(crate) created: u64,
    pub(crate) queue_base: u64,
}

impl Image {
    pub(crate) fn of(node: &Node, acls: &AclLists) -> Self {
        Self {
            parent: node.parent,
            name: node.name.clone(),
            data: node.data.clone(),
            acl: Arc::clone(acls.get(node.acl)),
            life: node.life,
            czxid: node.czxid,
            mzxid: node.mzxid,
            pzxid: node.pzxid(),
            ctime_ms: node.ctime_ms,
            mtime_ms: node.mtime_ms,
            version: node.version,
            aversion: node.aversion,
            created: node.created(),
            queue_base: node.queue_base(),
        }
    }
}

impl Images {
    pub(crate) fn new(slot_count: usize) -> Self {
        let end = u32::try_from(slot_count).expect("slots are numbered by u32");
        Self { next: 0, end, kept: HashMap::new() }
    }

    /// Whether this slot's contents must be saved before it changes.
    pub(crate) fn needs(&self, id: NodeId) -> bool {
        (self.next..self.end).contains(&id.0) && !self.kept.contains_key(&id)
    }

    pub(crate) fn keep(&mut self, id: NodeId, image: Option<Image>) {
        self.kept.insert(id, image);
    }

    /// Advances to the next slot, and returns it with its saved image if it has changed. Returns `None` at the end.
    pub(crate) fn step(&mut self) -> Option<(NodeId, Option<Option<Image>>)> {
        if self.next == self.end {
            return None;
        }
        let id = NodeId(self.next);
        self.next += 1;
        Some((id, self.kept.remove(&id)))
    }
}
