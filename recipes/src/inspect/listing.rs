//! Interprets a listing of ephemeral nodes, for reports about the whole ensemble.

use std::collections::BTreeMap;

use quorate::{EphemeralNode, internal::queue};

use super::{Kind, Queue, lock, lock_path, semaphore};
use crate::{
    Participant,
    discovery::SPRING_ROOT,
    paths,
    queue::{Label, is_candidate},
};

/// Returns all locks and elections among the nodes that [`Admin::ephemerals`](quorate::Admin::ephemerals) has listed,
/// sorted by path. This does no I/O.
///
/// A queue is omitted if the caller may not read one of its contenders, because it would show the wrong holder.
pub fn queues(nodes: &[EphemeralNode]) -> Vec<Queue> {
    let mut by_parent = BTreeMap::<&str, BTreeMap<&str, &EphemeralNode>>::new();
    for node in nodes {
        by_parent.entry(paths::parent(&node.path)).or_default().insert(paths::name(&node.path), node);
    }
    // Next to a recipe's contender, a node with a similar name does block the queue.
    by_parent.retain(|_, children| children.values().any(|node| lock_path(&node.path).is_some()));
    let contenders = |parent: &str, label: Label| -> Option<Vec<Participant>> {
        let Some(children) = by_parent.get(parent) else { return Some(Vec::new()) };
        let names = label.in_order(children.keys());
        let nodes = names.iter().map(|name| children[name.as_str()]);
        nodes
            .map(|node| {
                Some(Participant::new(node.path.clone(), node.czxid, Some(node.owner?), node.ctime_ms, &node.data))
            })
            .collect()
    };
    let has_permits = |path: &str| {
        let leases = by_parent.get(paths::join(path, queue::LEASES).as_str());
        leases.is_some_and(|leases| leases.keys().any(|name| Label::LEASE.contender(name).is_some()))
    };
    let queue = |parent: &&str| match (paths::parent(parent), paths::name(parent)) {
        (path, queue::WAITERS) if has_permits(path) => None,
        (path, queue::LEASES) if has_permits(path) => {
            let waiters = contenders(&paths::join(path, queue::WAITERS), Label::LOCK)?;
            semaphore(path, waiters, &contenders(parent, Label::LEASE)?)
        }
        _ => contenders(parent, Label::LOCK).filter(|all| !all.is_empty()).map(|all| lock(parent, all)),
    };
    let mut queues: Vec<_> = by_parent.keys().filter_map(queue).collect();
    queues.sort_by(|one, other| one.path.cmp(&other.path));
    queues
}

/// Returns whether the contenders are the candidates of an election, or `None` if none of them declares what it is. The
/// locks and elections of other clients can have the same nodes. This does no I/O.
pub fn is_election(queue: &Queue) -> Option<bool> {
    let mut participants = queue.entries.iter().map(|entry| &entry.participant);
    if queue.kind == Kind::Election || participants.clone().any(|one| is_candidate(paths::name(&one.path))) {
        return Some(true);
    }
    let is_lock = queue.kind != Kind::Mutex || participants.any(|one| one.info().is_some());
    is_lock.then_some(false)
}

/// Returns the service and the id of the instance that an ephemeral node below `/services` registers. This does no I/O.
pub fn instance_name(node: &str) -> Option<(&str, &str)> {
    node.strip_prefix(SPRING_ROOT)?.strip_prefix('/')?.rsplit_once('/')
}
