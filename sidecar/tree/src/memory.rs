//! Estimates the memory of the tree, and how much a write would add to it.
//!
//! The estimates are derived state. They are not part of snapshots or of the digest, and no command depends on them.

use crate::{
    Acl, Create, CreateMode, Join, MultiOp, Op, SessionId, SetData, Tree, not_a_write,
    state::{acl_lists::acl_bytes, node::Kind, nodes::NODE_BYTES, quotas::is_below_quotas},
};

/// The memory of a session's record, its name and the leader's deadline for it.
const SESSION_BYTES: u64 = 768;
/// The size up to which a value or an ACL is [`GrowthKind::Metadata`].
const METADATA_BYTES_MAX: u64 = 16 << 10;

/// The estimated memory of a tree, in bytes. Stored write outcomes are not included.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemoryUse {
    /// All nodes, ACLs and sessions.
    pub total: u64,
    /// The part that locks and registrations consist of: sessions, ephemeral nodes and empty containers.
    pub transient: u64,
    /// The sessions alone.
    pub sessions: u64,
}

/// What a write would add to the tree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Growth<'a> {
    /// The added memory. Deletions in the same transaction are not subtracted.
    pub bytes: u64,
    /// For a [`Join`] that creates ancestors, the part of `bytes` that its ephemeral nodes take.
    pub entry_bytes: u64,
    /// The greatest kind among the operations that add memory.
    pub kind: GrowthKind,
    /// The path of an operation of that kind.
    pub path: &'a str,
}

/// The kinds of growth, from the most to the least essential for coordination.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum GrowthKind {
    /// An ephemeral node of the writing session.
    #[default]
    Ephemeral,
    /// A container without data, such as the parent of a lock, or a node that defines a quota.
    Container,
    /// A persistent node without data, a status override, or a small value or ACL of an existing node.
    Metadata,
    /// Anything else.
    Data,
}

impl Tree {
    /// Returns the estimated memory of the tree, in constant time.
    ///
    /// ```
    /// use quorate_tree::{Limits, Tree};
    ///
    /// assert_eq!(Tree::new(Limits::DEFAULT).memory().transient, 0);
    /// ```
    #[must_use]
    pub fn memory(&self) -> MemoryUse {
        let sessions = self.sessions.count() as u64 * SESSION_BYTES;
        let nodes = self.nodes.count() as u64 * NODE_BYTES + self.node_bytes() + self.nodes.acls.bytes();
        MemoryUse { total: nodes + sessions, transient: self.nodes.transient_bytes + sessions, sessions }
    }

    /// Returns the estimated memory of a session's ephemeral nodes.
    #[must_use]
    pub fn ephemeral_bytes(&self, session: SessionId) -> u64 {
        self.sessions.get(session).map_or(0, |live| live.ephemeral_bytes)
    }

    /// Estimates what `op` would add if `session` applied it now and it succeeded.
    #[must_use]
    pub fn growth<'a>(&self, op: &'a Op, session: SessionId) -> Growth<'a> {
        match op {
            Op::Create(create) => self.growth_of_create(create),
            Op::SetData(set) => self.growth_of_set(set, session),
            Op::SetAcl(set) => {
                let bytes = self.new_acl_bytes(&set.acl);
                Growth { bytes, kind: kind_of_update(&set.path, bytes), path: &set.path, entry_bytes: 0 }
            }
            Op::Multi(ops) => {
                let parts = ops.iter().filter_map(|op| match op {
                    MultiOp::Create(create) => Some(self.growth_of_create(create)),
                    MultiOp::SetData(set) => Some(self.growth_of_set(set, session)),
                    MultiOp::Delete(_) | MultiOp::Check(_) => None,
                });
                parts.filter(|part| part.bytes > 0).fold(Growth::default(), |sum, part| Growth {
                    bytes: sum.bytes + part.bytes,
                    ..if part.kind >= sum.kind { part } else { sum }
                })
            }
            Op::Join(join) => self.growth_of_join(join),
            Op::Conditional(conditional) => self.growth(conditional.write(), session),
            Op::Delete(_) | Op::Leave { .. } | not_a_write!() => Growth::default(),
        }
    }

    fn growth_of_create<'a>(&self, create: &'a Create) -> Growth<'a> {
        self.growth_of_node(create, &create.acl)
    }

    fn growth_of_node<'a>(&self, Create { path, data, mode, .. }: &'a Create, acl: &[Acl]) -> Growth<'a> {
        use CreateMode::*;
        let data = data.as_ref().map_or(0, |data| data.len() as u64);
        let is_sequential =
            matches!(mode, EphemeralSequential | PersistentSequential | PersistentSequentialWithTtl { .. });
        // The node may be deleted just before this write, so a larger value still counts.
        let existing = if is_sequential { None } else { self.nodes.find(path) };
        let bytes = match existing {
            Some(id) => data.saturating_sub(self.nodes.get(id).data.bytes() as u64),
            None => NODE_BYTES + path.len() as u64 + data,
        };
        let kind = match mode {
            Ephemeral | EphemeralSequential => GrowthKind::Ephemeral,
            _ if is_below_quotas(path) => kind_of_update(path, data),
            Container | Parent if data == 0 => GrowthKind::Container,
            Persistent if data == 0 => GrowthKind::Metadata,
            _ if is_status_override(path) => kind_of_update(path, data),
            _ => GrowthKind::Data,
        };
        Growth { bytes: bytes + self.new_acl_bytes(acl), kind, path, entry_bytes: 0 }
    }

    fn growth_of_join<'a>(&self, join: &'a Join) -> Growth<'a> {
        let Join { first, second, .. } = join;
        let node = self.growth_of_node(first, join.acl());
        let entry_bytes = if second.is_empty() { node.bytes } else { 2 * node.bytes + second.len() as u64 };
        let (ancestors, _) = self.missing_ancestors(&first.path);
        let Some(path) = ancestors.first() else { return Growth { bytes: entry_bytes, ..node } };
        let ancestor_bytes: u64 = ancestors.iter().map(|path| NODE_BYTES + path.len() as u64).sum();
        Growth { bytes: ancestor_bytes + entry_bytes, entry_bytes, kind: GrowthKind::Container, path }
    }

    fn growth_of_set<'a>(&self, SetData { path, data, .. }: &'a SetData, session: SessionId) -> Growth<'a> {
        let data = data.as_ref().map_or(0, |data| data.len() as u64);
        let node = self.nodes.find(path).map(|id| self.nodes.get(id));
        let is_own = node.is_some_and(|node| node.life.kind() == Kind::Ephemeral(session));
        let kind = if is_own { GrowthKind::Ephemeral } else { kind_of_update(path, data) };
        Growth {
            bytes: data.saturating_sub(node.map_or(0, |node| node.data.bytes() as u64)),
            kind,
            path,
            entry_bytes: 0,
        }
    }

    fn new_acl_bytes(&self, acl: &[Acl]) -> u64 {
        if self.nodes.acls.contains(acl) { 0 } else { acl_bytes(acl) }
    }
}

/// Whether this is `<root>-overrides/<service>/<id>`, with which an operator takes an instance out of service.
fn is_status_override(path: &str) -> bool {
    path.rsplit('/').nth(2).is_some_and(|root| root.ends_with("-overrides"))
}

fn kind_of_update(path: &str, bytes: u64) -> GrowthKind {
    match bytes {
        ..=METADATA_BYTES_MAX if is_below_quotas(path) => GrowthKind::Container,
        ..=METADATA_BYTES_MAX => GrowthKind::Metadata,
        _ => GrowthKind::Data,
    }
}
