//! The index of reapable nodes: empty containers that once had a child, and childless TTL nodes.
//!
//! It is ordered by due time, so finding the due nodes reads no others. It is derived from the nodes, and is not stored
//! in snapshots.
//!
//! An implicit parent is left out once a client writes its data or ACL, tries to create it as a persistent node, or
//! creates a child that [relies on it](relies_on_parent). Replicas can disagree on the [`Retention`] of a node
//! from before 0.4.0, so it is not in the digest and only changes what the leader proposes. The exception is
//! [`Op::Leave`], which deletes only a parent that is as young as the entry.
//!
//! # Implicit parents
//!
//! Missing parents are containers, so that locks with a key per order or user leave nothing behind. A rule for the
//! leader, unlike a new node type, also covers the containers that are already stored.
//!
//! Stored data does not always distinguish explicit containers from implicit parents. A container therefore
//! counts as implicit unless it came from a ZooKeeper client, was created with data, or had `explicit_container` set. A
//! node that stays too long can be deleted manually, but deleted data cannot be recovered.
//!
//! A snapshot from before 0.4.0 shows only which containers were written to. A replica that loads one reaps a parent
//! that was kept for another reason, such as a kazoo lock, unless a client relies on it again first.

use std::{
    collections::BTreeSet,
    ops::Bound::{Excluded, Unbounded},
};

use crate::{
    Create, CreateMode, MultiOp, Op, Reap, Tree, Zxid,
    command::NewNode,
    not_a_write,
    path::{name_of, parent_of},
    state::node::{Kind, NodeId, Retention},
};

/// Whether `data` is the note that the 0.3.0 SDK writes to the parent of a long wait queue. It is not a user's data.
pub(crate) fn is_lock_note(data: &[u8]) -> bool {
    data.starts_with(b"quorate-holder:")
}

/// Whether the client that creates this node expects the parent to outlive it.
pub(crate) fn relies_on_parent(create: NewNode<'_>) -> bool {
    match create.mode {
        // A new parent would issue the same sequence numbers again.
        CreateMode::PersistentSequential | CreateMode::PersistentSequentialWithTtl { .. } => true,
        mode => is_kazoo_contender(create.path, mode),
    }
}

/// Whether a create with this path and mode is that of a contender of kazoo, whose locks check only once that their path exists.
#[must_use]
pub fn is_kazoo_contender(path: &str, mode: CreateMode) -> bool {
    let is_lock = path.ends_with("__lock__") || path.ends_with("__rlock__");
    // The nodes that Quorate creates for kazoo start with `_c_`.
    mode == CreateMode::EphemeralSequential && is_lock && !name_of(path).starts_with("_c_")
}

/// The reapable nodes, ordered by due time.
#[derive(Debug, Default)]
pub(crate) struct Reaping(BTreeSet<(i64, NodeId)>);

impl Reaping {
    /// Updates a node's entry after its due time has changed. `None` means that it is not reapable.
    pub(crate) fn update(&mut self, id: NodeId, before: Option<i64>, after: Option<i64>) {
        if before == after {
            return;
        }
        if let Some(due_from_ms) = before {
            self.0.remove(&(due_from_ms, id));
        }
        if let Some(due_from_ms) = after {
            self.0.insert((due_from_ms, id));
        }
    }

    /// The nodes that are due at `now_ms`, the most overdue first.
    pub(crate) fn due(&self, now_ms: i64) -> impl Iterator<Item = NodeId> + '_ {
        self.0.range(..=(now_ms, NodeId(u32::MAX))).map(|(_, id)| *id)
    }
}

/// A container or TTL node that can be deleted once its due time has passed.
#[derive(Clone, Copy)]
pub struct Reapable<'a> {
    tree: &'a Tree,
    due_from_ms: i64,
    id: NodeId,
}

impl Tree {
    /// Returns the reapable nodes in the order of their due times, which derive from the leaders' timestamps. Starts
    /// after the cursor `after`, which comes from `Reapable::place`.
    pub fn reapable(&self, after: Option<(i64, u32)>) -> impl Iterator<Item = Reapable<'_>> {
        let from = after.map_or(Unbounded, |(due_from_ms, id)| Excluded((due_from_ms, NodeId(id))));
        self.reaping.0.range((from, Unbounded)).map(|&(due_from_ms, id)| Reapable { tree: self, due_from_ms, id })
    }

    /// The paths of the implicit parents that `op` may protect from reaping, or has protected already.
    ///
    /// A [`Reap`] would still delete them, so a leader must not propose one while `op` is in its log but not applied.
    #[must_use]
    pub fn parents_written_by<'a>(&self, op: &'a Op) -> Vec<&'a str> {
        let of_create =
            |create: &'a Create| if relies_on_parent(create.node()) { parent_of(&create.path) } else { &create.path };
        let mut paths = match op {
            Op::Create(create) => vec![of_create(create)],
            Op::SetData(set) => vec![&*set.path],
            Op::SetAcl(set) => vec![&*set.path],
            Op::Multi(ops) => Vec::from_iter(ops.iter().filter_map(|op| match op {
                MultiOp::Create(create) => Some(of_create(create)),
                MultiOp::SetData(set) => Some(&*set.path),
                MultiOp::Delete(_) | MultiOp::Check(_) => None,
            })),
            Op::Join(join) => vec![parent_of(&join.first.path)],
            Op::Conditional(conditional) => self.parents_written_by(conditional.write()),
            Op::Delete(_) | Op::Leave { .. } | not_a_write!() => Vec::new(),
        };
        paths.retain(|path| {
            let kind = self.nodes.find(path).map(|id| self.nodes.get(id).life.kind());
            matches!(kind, Some(Kind::Container(Retention::Implicit | Retention::Kept)))
        });
        paths
    }

    /// Like [`Tree::reapable`], but only the empty containers, which precede all TTL nodes.
    pub fn empty_containers(&self, after: Option<(i64, u32)>) -> impl Iterator<Item = Reapable<'_>> {
        self.reapable(after).take_while(|node| node.due_from_ms == i64::MIN)
    }
}

impl Reapable<'_> {
    /// Returns the node's position in the index, as a cursor for [`Tree::reapable`].
    #[must_use]
    pub fn place(&self) -> (i64, u32) {
        (self.due_from_ms, self.id.0)
    }

    /// Returns the earliest command timestamp at which [`Tree::apply`] reaps the node.
    #[must_use]
    pub fn due_from_ms(&self) -> i64 {
        self.due_from_ms
    }

    /// Returns the node's TTL, or 0 for a container.
    #[must_use]
    pub fn ttl_ms(&self) -> u64 {
        match self.tree.nodes.get(self.id).life.kind() {
            Kind::Ttl { ttl_ms } => ttl_ms,
            Kind::Persistent | Kind::Container(_) | Kind::Ephemeral(_) => 0,
        }
    }

    /// Returns the zxid at which the node's data was last set.
    #[must_use]
    pub fn set_by(&self) -> Zxid {
        self.tree.nodes.get(self.id).mzxid
    }

    /// Returns the zxid at which the node's last child was deleted.
    #[must_use]
    pub fn emptied_by(&self) -> Zxid {
        self.tree.nodes.get(self.id).pzxid()
    }

    /// Returns the operation that reaps this node, but not a newer node at the same path.
    #[must_use]
    pub fn reap(&self) -> Reap {
        Reap { path: self.tree.nodes.path(self.id), czxid: self.tree.nodes.get(self.id).czxid }
    }
}
