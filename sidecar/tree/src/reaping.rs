//! Which nodes may be reaped from when: childless containers that had a child, and childless nodes with a ttl.
//!
//! Kept in the order of that moment, so that finding the due ones looks at no others. It follows from the nodes, so
//! it is part of no snapshot.

use std::{
    collections::BTreeSet,
    ops::Bound::{Excluded, Unbounded},
};

use crate::{
    Reap, Tree, Zxid,
    state::node::{Kind, NodeId},
};

/// The nodes that wait for nothing but time.
#[derive(Debug, Default)]
pub(crate) struct Reaping(BTreeSet<(i64, NodeId)>);

impl Reaping {
    /// Moves a node to where it belongs now.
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

    /// The nodes that are due at `now_ms`, those that are due for longest first.
    pub(crate) fn due(&self, now_ms: i64) -> impl Iterator<Item = NodeId> + '_ {
        self.0.range(..=(now_ms, NodeId(u32::MAX))).map(|(_, id)| *id)
    }
}

/// A node that waits for nothing but time.
#[derive(Clone, Copy)]
pub struct Reapable<'a> {
    tree: &'a Tree,
    due_from_ms: i64,
    id: NodeId,
}

impl Tree {
    /// The container and ttl nodes that wait for nothing but time, in the order in which they are due by the clocks that
    /// stamped them; with `after`, those behind that place (`Reapable::place`).
    pub fn reapable(&self, after: Option<(i64, u32)>) -> impl Iterator<Item = Reapable<'_>> {
        let from = after.map_or(Unbounded, |(due_from_ms, id)| Excluded((due_from_ms, NodeId(id))));
        self.reaping.0.range((from, Unbounded)).map(|&(due_from_ms, id)| Reapable { tree: self, due_from_ms, id })
    }

    /// Like [`Tree::reapable`], but only the empty containers, which precede all TTL nodes.
    pub fn empty_containers(&self, after: Option<(i64, u32)>) -> impl Iterator<Item = Reapable<'_>> {
        self.reapable(after).take_while(|node| node.due_from_ms == i64::MIN)
    }
}

impl Reapable<'_> {
    /// Where it stands among them.
    #[must_use]
    pub fn place(&self) -> (i64, u32) {
        (self.due_from_ms, self.id.0)
    }

    /// [`Tree::apply`] reaps it with a command that is stamped with this or later.
    #[must_use]
    pub fn due_from_ms(&self) -> i64 {
        self.due_from_ms
    }

    /// How long it stays after it was last set; nothing for a container.
    #[must_use]
    pub fn ttl_ms(&self) -> u64 {
        match self.tree.nodes.get(self.id).life.kind() {
            Kind::Ttl { ttl_ms } => ttl_ms,
            Kind::Persistent | Kind::Container | Kind::Ephemeral(_) => 0,
        }
    }

    /// The change that last set it.
    #[must_use]
    pub fn set_by(&self) -> Zxid {
        self.tree.nodes.get(self.id).mzxid
    }

    /// The change that deleted its last child.
    #[must_use]
    pub fn emptied_by(&self) -> Zxid {
        self.tree.nodes.get(self.id).pzxid()
    }

    /// What reaps this very node.
    #[must_use]
    pub fn reap(&self) -> Reap {
        Reap { path: self.tree.nodes.path(self.id), czxid: self.tree.nodes.get(self.id).czxid }
    }
}
