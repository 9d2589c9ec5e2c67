//! Decides whether the tree has space for a write or a session.
//!
//! Any write may fill the tree's budget. The reserve above it is for coordination, and the less of it is left, the less
//! a session may own and still use it. Persistent data above the budget does not count against the reserve, so locks
//! keep working after the limit was lowered.
//!
//! The client's server decides from its own replica, so the writes in flight on other servers can overshoot the budget.
//!
//! Each session may use 1/64 of the reserve for empty containers and quotas. It may use 1/256 for empty persistent
//! nodes, status overrides and updates of up to 16 KiB, until half of the reserve is used. It regains both allowances
//! by creating ephemeral nodes.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use quorate_tree::{
    Acl, Author, Create, CreateMode, GrowthKind, MemoryUse, MultiOp, NODE_BYTES, Op, SessionId, Tree, not_a_write,
};

use crate::{config::MemoryBudget, injection::is_injected, replica::Declined};

/// A session that owns at most this much may use the second half of the reserve. It suffices for about 15 locks.
const SMALL_SESSION_BYTES: u64 = 16 << 10;

/// The growth that one attachment has caused, and that the tree does not attribute to its session.
#[derive(Debug, Default)]
pub(super) struct Charges {
    pub(super) in_flight: AtomicU64,
    /// What it has taken from the reserve for parents and metadata, without then creating an ephemeral node.
    unowned: AtomicU64,
}

/// The state against which one write is checked.
pub(super) struct Admission<'a> {
    pub(super) tree: &'a Tree,
    pub(super) budget: MemoryBudget,
    /// The growth by all of this server's writes in flight.
    pub(super) in_flight: u64,
    /// The least persistent data that this server has seen since the tree became full.
    pub(super) persistent_min: &'a AtomicU64,
}

impl Admission<'_> {
    /// Returns the growth to count while `op` is in flight. A rejected `op` is replaced with a [`placeholder`].
    pub(super) fn check(&self, op: &mut Op, session: SessionId, charges: &Charges) -> Result<u64, Declined> {
        let budget = self.budget.tree();
        let reserve = self.budget.reserve();
        let memory = self.tree.memory();
        let growth = self.tree.growth(op, session);
        let added = self.in_flight + growth.bytes;
        if growth.bytes == 0 {
            return Ok(0);
        }
        // Large writes stop early, which leaves space for those that other servers have in flight.
        if memory.total + added + (8 * growth.bytes).min(budget / 8) <= budget {
            charges.unowned.store(0, Relaxed);
            self.persistent_min.store(u64::MAX, Relaxed);
            return Ok(growth.bytes);
        }
        let excess = (memory.total + added).saturating_sub(budget);
        let used = excess.min(memory.transient + added);
        let owned = self.tree.ephemeral_bytes(session) + charges.in_flight.load(Relaxed) + growth.bytes;
        let has_share =
            |limit| used <= reserve / 2 && owned <= reserve / 8 || used <= limit && owned <= SMALL_SESSION_BYTES;
        let unowned = match growth.kind {
            GrowthKind::Ephemeral => charges.unowned.load(Relaxed).saturating_sub(4 * growth.bytes),
            _ => {
                let others = growth.bytes - growth.entry_bytes;
                (charges.unowned.load(Relaxed) + others).saturating_sub(4 * growth.entry_bytes)
            }
        };
        let is_admitted = match growth.kind {
            // An instance can still report that it is down, which adds less than a new node.
            GrowthKind::Ephemeral => has_share(reserve) || growth.bytes < NODE_BYTES && used <= reserve / 4 * 3,
            GrowthKind::Container => has_share(reserve / 4 * 3) && unowned <= reserve / 64,
            GrowthKind::Metadata => (excess <= reserve / 2 || self.predates_budget(memory)) && unowned <= reserve / 256,
            GrowthKind::Data => false,
        };
        if is_admitted && !is_injected("no-memory-reserve") {
            charges.unowned.store(unowned, Relaxed);
            return Ok(growth.bytes);
        }
        let is_reserve = growth.kind <= GrowthKind::Container;
        *op = placeholder(growth.path);
        Err(Declined::MemoryFull { budget: self.budget, is_reserve })
    }

    /// Whether the persistent data is larger than this budget could have admitted, and has hardly grown since.
    fn predates_budget(&self, memory: MemoryUse) -> bool {
        let persistent = memory.total.saturating_sub(memory.transient);
        let reserve = self.budget.reserve();
        let least = self.persistent_min.fetch_min(persistent, Relaxed).min(persistent);
        least > self.budget.tree() + reserve / 8 * 5 && persistent - least <= reserve / 4
    }
}

/// Whether a new session fits. Sessions always get a quarter of the reserve, because deleting data needs one.
pub(crate) fn admits_session(memory: MemoryUse, budget: MemoryBudget) -> bool {
    memory.total < budget.tree() + budget.reserve() / 2 || memory.sessions < budget.reserve() / 4
}

/// A write that every version rejects with `InvalidAcl`. It consumes the write number of the rejected write, so that
/// the session's later writes, which may release locks, do not follow a gap.
pub(super) fn placeholder(path: &str) -> Op {
    Op::Create(Create { path: path.into(), data: None, mode: CreateMode::Persistent, acl: Vec::new() })
}

/// The meaning of a stored `InvalidAcl` for a retried write: if its ACLs are valid, it was a placeholder.
pub(super) fn earlier_rejection(tree: &Tree, author: &Author, op: &Op, budget: MemoryBudget) -> Option<Declined> {
    let is_invalid = |acl: &[Acl]| !tree.accepts_acl(acl, &author.identities);
    let has_invalid_acl = match op {
        Op::Create(create) => is_invalid(&create.acl),
        Op::Join(join) => is_invalid(join.acl()),
        Op::SetAcl(set) => is_invalid(&set.acl),
        Op::Multi(ops) => ops.iter().any(|op| matches!(op, MultiOp::Create(create) if is_invalid(&create.acl))),
        Op::Conditional(conditional) => return earlier_rejection(tree, author, conditional.write(), budget),
        Op::SetData(_) | Op::Delete(_) | Op::Leave { .. } | not_a_write!() => false,
    };
    (!has_invalid_acl).then_some(Declined::MemoryFull {
        budget,
        is_reserve: tree.growth(op, author.session).kind <= GrowthKind::Container,
    })
}
