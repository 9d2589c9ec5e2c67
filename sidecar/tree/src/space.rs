//! Finds the largest children of a node from the usage that each parent tracks, without visiting their descendants.

use std::{cmp::Reverse, collections::BinaryHeap};

use crate::{Identity, NODE_BYTES, Permissions, Refused, Tree, allows, state::node::NodeId};

const CHILDREN_PER_STEP: usize = 1024;
/// The result is cut short once its paths have this size.
const PATH_BYTES_MAX: usize = 1 << 20;

/// The size of a node with its descendants.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SubtreeSize {
    /// The path of the node.
    pub path: String,
    /// The number of nodes, including this one.
    pub nodes: u64,
    /// The size of their data.
    pub data_bytes: u64,
    /// Their estimated memory, without paths and ACLs.
    pub memory_bytes: u64,
    /// The number of direct children.
    pub children: u64,
}

/// A search for the largest readable children of a node. The tree may change between its steps.
#[derive(Debug)]
pub struct SpaceScan<'a> {
    path: &'a str,
    identities: &'a [Identity],
    limit: usize,
    /// The replica that the ids belong to. The scan restarts after a snapshot was installed.
    replica_tag: Option<u32>,
    pending: Vec<NodeId>,
    /// The smallest is on top.
    largest: BinaryHeap<(Reverse<u64>, NodeId)>,
}

impl<'a> SpaceScan<'a> {
    /// Starts a search for up to `limit` children of `path`.
    #[must_use]
    pub fn new(path: &'a str, identities: &'a [Identity], limit: usize) -> Self {
        Self { path, identities, limit, replica_tag: None, pending: Vec::new(), largest: BinaryHeap::new() }
    }

    /// Examines some children. The last step returns the whole subtree and its children, the largest first.
    ///
    /// # Errors
    /// `NoNode`, or `NoAuth` if none of the identities may read the node.
    pub fn step(&mut self, tree: &Tree) -> Result<Option<(SubtreeSize, Vec<SubtreeSize>)>, Refused> {
        let nodes = &tree.nodes;
        let identities = self.identities;
        let parent = tree.readable(self.path, identities)?;
        if self.replica_tag.replace(nodes.replica_tag()) != Some(nodes.replica_tag()) {
            self.pending = nodes.children_of(parent).collect();
            self.largest.clear();
        }
        // An id may have been reused since. The access policy needs no check, because a grant covers all descendants.
        let is_visible = |id: &NodeId| {
            nodes.try_get(*id).is_some_and(|node| node.parent == parent)
                && allows(nodes.acl(*id), Permissions::READ, identities)
        };
        let remaining = self.pending.len().saturating_sub(CHILDREN_PER_STEP);
        for id in self.pending.drain(remaining..).filter(is_visible) {
            let entry = (Reverse(memory_bytes(tree, id)), id);
            if self.largest.len() < self.limit {
                self.largest.push(entry);
            } else if self.largest.peek().is_some_and(|smallest| entry < *smallest) {
                self.largest.pop();
                self.largest.push(entry);
            }
        }
        if remaining > 0 {
            return Ok(None);
        }
        let mut path_bytes = 0;
        let ids = std::mem::take(&mut self.largest).into_sorted_vec().into_iter().map(|(_, id)| id);
        let largest = ids.filter(is_visible).map(|id| subtree_size(tree, id)).take_while(|size| {
            path_bytes += size.path.len();
            path_bytes <= PATH_BYTES_MAX
        });
        Ok(Some((subtree_size(tree, parent), largest.collect())))
    }
}

fn subtree_size(tree: &Tree, id: NodeId) -> SubtreeSize {
    let path = tree.nodes.path(id);
    let usage = tree.nodes.usage(id);
    SubtreeSize {
        nodes: usage.nodes,
        data_bytes: usage.bytes,
        memory_bytes: memory_bytes(tree, id),
        children: tree.nodes.get(id).child_count() as u64,
        path,
    }
}

fn memory_bytes(tree: &Tree, id: NodeId) -> u64 {
    let usage = tree.nodes.usage(id);
    usage.nodes * NODE_BYTES + usage.bytes
}
