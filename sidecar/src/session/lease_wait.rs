//! Delays the creation of ephemeral nodes in an ensemble that was just restored or recovered.
//!
//! Any ephemeral node may be a lock or a leadership. A client of the previous ensemble may act as its holder until its
//! lease runs out, so none is created until the leader has expired the [placeholder session](Tree::lease_wait). Only
//! [registrations](crate::registration) and settings reports, which are not locks, are exempt. Other sessions keep
//! reading and writing, and heartbeats are answered.
//!
//! Limits: a delayed write keeps its slot in the session's queue, and blocks no other session. A session is not read
//! further while its delayed writes cost [`COST_MAX`].
//!
//! The wait starts when the ensemble first accepts writes. It lasts for the longest session timeout that the leader
//! allows or the restored state has, plus an eighth (at least 2.5 s). If a caller's own wait elapses first, an HTTP
//! lock responds with 503, and `quorate lock` exits with code 7.

use std::time::Duration;

use quorate_tree::{Author, Check, Create, CreateMode, Delete, Identity, Join, MultiOp, Op, Tree, not_a_write};
use serde::{Deserialize, de::IgnoredAny};

use super::{
    Sessions,
    writes::{Write, cost},
};
use crate::{
    injection::is_injected,
    registration::{is_registration, retained_path},
};

/// How often a session with delayed writes checks whether the wait is over.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// At most 2 MiB of writes.
const COST_MAX: usize = 1024;

/// The writes of one session that are not proposed yet, in order.
#[derive(Default)]
pub(super) struct DelayedWrites {
    writes: Vec<Write>,
    cost: usize,
}

impl DelayedWrites {
    pub(super) fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    pub(super) fn has_room(&self) -> bool {
        self.cost < COST_MAX
    }

    /// Appends a write to `ready`, unless it or an earlier write of its session has to wait.
    pub(super) fn pass(&mut self, sessions: &Sessions, write: Write, ready: &mut Vec<Write>) {
        if self.is_empty() && (ephemerals(&write.op).next().is_none() || !is_waiting(sessions)) {
            ready.push(write);
        } else if self.is_empty() && ephemerals(&write.op).all(is_exempt) {
            let removals: Vec<_> = ephemerals(&write.op).filter_map(|node| write.remove_copy(sessions, node)).collect();
            ready.push(write);
            ready.extend(removals);
        } else {
            self.cost += cost(&write.op);
            self.writes.push(write);
        }
    }

    /// Takes the delayed writes if the wait is over.
    pub(super) fn release(&mut self, sessions: &Sessions) -> Option<Vec<Write>> {
        (!self.is_empty() && !is_waiting(sessions)).then(|| std::mem::take(self).writes)
    }
}

impl Write {
    /// The write that deletes the retained copy of `node`, if there is one, provided that this proposal has created the node.
    fn remove_copy(&self, sessions: &Sessions, node: &Create) -> Option<Self> {
        let copy = retained_path(&node.path);
        let identities = [Identity::superuser()];
        let is_retained = |tree: &Tree| {
            let stat = tree.stat(&copy, &identities);
            stat.is_ok_and(|stat| Some(stat.ephemeral_owner) == tree.lease_wait())
        };
        if !sessions.replica.read(is_retained) {
            return None;
        }
        let op = Op::Multi(vec![
            MultiOp::Check(Check { path: node.path.clone(), version: -1 }),
            MultiOp::Delete(Delete { path: copy, version: -1 }),
        ]);
        let author = Author { write: None, identities: identities.into(), ..self.author.clone() };
        Some(Self { author, op, traceparent: None, action: None, turn: None, slot: None })
    }
}

impl Sessions {
    /// Whether clients are notified that this ensemble is waiting for the leases of its predecessor.
    pub(crate) fn announces_lease_wait(&self) -> bool {
        is_waiting(self) && !is_injected("recover-without-instances")
    }
}

fn is_waiting(sessions: &Sessions) -> bool {
    sessions.replica.read(Tree::lease_wait).is_some()
}

/// The ephemeral nodes that a write creates.
fn ephemerals(op: &Op) -> impl Iterator<Item = &Create> {
    let (single, parts) = match op {
        Op::Join(_) if is_injected("join-during-the-lease-wait") => (None, &[][..]),
        Op::Create(create) | Op::Join(Join { first: create, .. }) => (Some(create), &[][..]),
        Op::Multi(parts) => (None, &parts[..]),
        Op::Conditional(conditional) => return ephemerals(conditional.write()),
        Op::SetData(_) | Op::SetAcl(_) | Op::Delete(_) | Op::Leave { .. } | not_a_write!() => (None, &[][..]),
    };
    let parts = parts.iter().filter_map(|part| if let MultiOp::Create(create) = part { Some(create) } else { None });
    let creates = single.into_iter().chain(parts);
    creates.filter(|create| matches!(create.mode, CreateMode::Ephemeral | CreateMode::EphemeralSequential))
}

/// The fields that identify the report of a `Config`. It is on by default, so delaying it would block the sessions of most services.
#[derive(Deserialize)]
struct SettingsReport {
    #[serde(rename = "contexts")]
    _contexts: Vec<IgnoredAny>,
    #[serde(rename = "revision")]
    _revision: u64,
    #[serde(rename = "rejected")]
    _rejected: Vec<IgnoredAny>,
}

/// Whether an ephemeral node is known not to be a lock.
fn is_exempt(node: &Create) -> bool {
    let data = node.data.as_deref().unwrap_or_default();
    matches!(node.mode, CreateMode::Ephemeral)
        && (is_registration(&node.path, data) || serde_json::from_slice::<SettingsReport>(data).is_ok())
        && !is_injected("recover-without-instances")
}
