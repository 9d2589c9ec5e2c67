//! Answers whether it is a contender's turn in a wait queue, and notifies contenders when that changes.
//!
//! Only ephemeral children are contenders. The others may be the queues of other locks, whose names are users' text.
//!
//! A queue is indexed from the first request that subscribes or finds it long, until its last contender leaves. The
//! index is derived from the tree and is not replicated. A subscription belongs to a node that the subscriber's session
//! owns, and is removed with it, so the tree's size limits both. It does not count as a watch, and is never refused.

use std::{
    collections::{BTreeMap, HashMap},
    sync::LazyLock,
};

use quorate_proto::{
    queue::{Contender, ENTRY_NODES_MAX, LEASES, Label, Queue, WAITERS, has_entry_id, prefix_of},
    v1::{Turn, TurnRequest, turn::State},
};
use quorate_tree::{AccessRequest, Change, Identity, Join, Refused, SessionId, Stat, Tree, name_of, parent_of};

use super::{conn_id::ConnId, crashes::Crashes};
use crate::injection::is_injected;

/// Without a subscriber, a queue of up to this many nodes is evaluated without keeping an index.
const SHORT_QUEUE: usize = 8;
/// Building a larger index would block the replica for too long. The client gets a listing instead.
const NEW_INDEX_MAX: usize = 65_536;

/// The wait queues that this server knows.
#[derive(Debug, Default)]
pub(super) struct Turns {
    /// By path.
    indexes: HashMap<String, Indexed>,
    pub(super) crashes: Crashes,
}

#[derive(Debug, Default)]
struct Indexed {
    queue: Queue,
    /// The subscriptions by the first node of their entry. The second map has those of permits.
    waiters: [BTreeMap<Contender, Subscription>; 2],
    /// The subscriptions that continue after the grant, by the prefix of their nodes.
    holders: HashMap<String, Subscription>,
}

/// The rest of the tree, as the queue at one path sees it.
#[derive(Clone, Copy)]
struct Surroundings<'a> {
    tree: &'a Tree,
    crashes: &'a Crashes,
    path: &'a str,
    /// The number of permits that exist, if the queue has the waiters of a semaphore.
    permits_taken: u64,
}

/// What one command has changed in a queue.
#[derive(Default)]
struct Changes {
    departed: Vec<Contender>,
    /// The prefixes of the holders whose data was set.
    written: Vec<String>,
    /// Whether a contender of another client library has arrived.
    has_foreign: bool,
}

#[derive(Clone, Copy, Debug)]
struct Subscription {
    conn: ConnId,
    request: TurnRequest,
}

/// The client that requests a turn.
pub(super) struct Caller<'a> {
    pub(super) conn: ConnId,
    pub(super) session: SessionId,
    pub(super) identities: &'a [Identity],
}

/// An event for a subscriber. Without a turn, the subscription was cancelled.
pub(super) struct Notification {
    pub(super) conn: ConnId,
    /// The path of the entry's nodes, without their sequence numbers.
    pub(super) path: String,
    pub(super) turn: Option<Turn>,
}

impl Turns {
    /// Evaluates a request, and subscribes the caller if it asks for that. Returns `None` if the caller
    /// must evaluate a listing itself.
    pub(super) fn request(
        &mut self,
        tree: &Tree,
        (path, prefix, mut request): (&str, &str, TurnRequest),
        caller: &Caller<'_>,
        work: &mut usize,
    ) -> Result<Option<Turn>, Refused> {
        let (count, _) = tree.children_extent(path, caller.identities)?;
        let mut unindexed = None;
        let indexed = match self.indexes.get_mut(path) {
            _ if is_injected("list-for-some-contenders") && caller.conn.0.is_multiple_of(2) => return Ok(None),
            Some(indexed) => indexed,
            None => {
                *work += count;
                let names = || tree.ephemeral_children(path).filter(|name| has_label(name));
                if count > NEW_INDEX_MAX && names().nth(NEW_INDEX_MAX).is_some() {
                    return Ok(None);
                }
                unindexed.insert(Indexed { queue: Queue::new(names()), ..Indexed::default() })
            }
        };
        *work += count.min(request.nodes as usize);
        if sibling(path, WAITERS, LEASES).is_some_and(|leases| tree.stat(&leases, caller.identities).is_err()) {
            // The turn must not disclose the number of permits.
            request.limit = 0;
        }
        let around = Surroundings::new(tree, &self.crashes, path);
        let mut turn = evaluate(&indexed.queue, around, prefix, request);
        let subscribes = request.notify && (turn.state() == State::Waiting || turn.followed);
        if subscribes && let Some(first) = indexed.queue.entry(prefix).next() {
            let subscription = Subscription { conn: caller.conn, request };
            if stat(tree, &join(path, first.name())).is_none_or(|stat| stat.ephemeral_owner != caller.session) {
                turn = Turn::default();
            } else if turn.followed {
                indexed.waiters[usize::from(first.is_permit())].remove(&first);
                indexed.holders.insert(prefix.to_owned(), subscription);
            } else {
                indexed.holders.remove(prefix);
                indexed.waiters[usize::from(first.is_permit())].insert(first, subscription);
            }
        }
        if let Some(indexed) = unindexed.filter(|new| (subscribes || count > SHORT_QUEUE) && !new.queue.is_empty()) {
            self.indexes.insert(path.to_owned(), indexed);
        }
        Ok(Some(turn))
    }

    /// Like [`Turns::request`], for the entry of a [`Join`]. `is_new` is false if that was a repetition, whose nodes may
    /// be gone. Returns `None` if the caller must request the turn itself, which reports and audits a denial.
    pub(super) fn joined(
        &mut self,
        tree: &Tree,
        (join, request): (&Join, TurnRequest),
        caller: &Caller<'_>,
        is_new: bool,
    ) -> Option<Turn> {
        let path = parent_of(&join.first.path);
        if tree.access().would_refuse(caller.identities, AccessRequest::Read(path)) {
            return None;
        }
        let (count, _) = tree.children_extent(path, caller.identities).ok()?;
        if is_new && !request.follow && count == 1 + usize::from(!join.second.is_empty()) {
            let (crashes, start_delay_ms) = self.crashes.of(path);
            return Some(Turn { state: State::Granted.into(), crashes, start_delay_ms, ..Turn::default() });
        }
        self.request(tree, (path, name_of(&join.first.path), request), caller, &mut 0).ok()?
    }

    /// The children of `path` that start with `prefix`, if the index has all `count` children and one entry can have that
    /// many nodes.
    pub(super) fn names(&self, path: &str, count: usize, prefix: &str) -> Option<Vec<String>> {
        let queue = Some(&self.indexes.get(path)?.queue).filter(|queue| queue.name_count() == count)?;
        let names: Vec<_> = queue.names(prefix).take(ENTRY_NODES_MAX + 1).map(ToString::to_string).collect();
        (names.len() <= ENTRY_NODES_MAX).then_some(names)
    }

    /// Updates the indexes after a command. Turns are evaluated only after its last change, because it is atomic.
    #[inline]
    pub(super) fn apply(&mut self, changes: &[Change], tree: &Tree) -> Vec<Notification> {
        let mut notifications = Vec::new();
        if self.indexes.is_empty() {
            return notifications;
        }
        let mut changed = BTreeMap::<String, Changes>::new();
        for change in changes {
            let (Change::Created { path } | Change::Deleted { path, .. } | Change::DataChanged { path, .. }) = change
            else {
                continue;
            };
            let parent = parent_of(path);
            let name = name_of(path);
            if matches!(change, Change::Deleted { .. })
                && let Some(waiters) = sibling(parent, LEASES, WAITERS)
            {
                changed.entry(waiters).or_default();
            }
            let Some(Indexed { queue, holders, .. }) = self.indexes.get_mut(parent) else { continue };
            let is_ephemeral = || stat(tree, path).is_some_and(|stat| stat.ephemeral_owner != SessionId::NONE);
            match change {
                Change::Deleted { .. } => {
                    changed.entry(parent.to_owned()).or_default().departed.extend(queue.remove(name));
                }
                Change::Created { .. } if has_label(name) && is_ephemeral() => {
                    queue.insert(name);
                    if !has_entry_id(name) && Label::LOCK.contender(name).is_some() {
                        changed.entry(parent.to_owned()).or_default().has_foreign = true;
                    }
                }
                Change::DataChanged { .. } if holders.contains_key(prefix_of(name)) => {
                    changed.entry(parent.to_owned()).or_default().written.push(prefix_of(name).to_owned());
                }
                _ => {}
            }
        }
        for (path, changes) in changed {
            let Some(indexed) = self.indexes.get_mut(&path) else { continue };
            let around = Surroundings::new(tree, &self.crashes, &path);
            let mut notify = |conn, prefix: &str, turn| {
                notifications.push(Notification { conn, path: join(&path, prefix), turn: Some(turn) });
            };
            indexed.review_holders(&changes, around, &mut notify);
            indexed.review_waiters(&changes.departed, around, &mut notify);
            if indexed.queue.is_empty() {
                self.indexes.remove(&path);
            }
        }
        notifications
    }

    /// Cancels the subscriptions of the connections that may no longer read their queue: the one at `only`, or any.
    pub(super) fn cancel_denied(
        &mut self,
        only: Option<&str>,
        may_read: impl Fn(ConnId, &str) -> bool,
    ) -> Vec<Notification> {
        let mut notifications = Vec::new();
        let mut cancel = |path: &str, indexed: &mut Indexed| {
            let mut decisions = HashMap::new();
            let mut is_kept = |prefix: &str, conn| {
                let is_permitted = *decisions.entry(conn).or_insert_with(|| may_read(conn, path));
                if !is_permitted {
                    notifications.push(Notification { conn, path: join(path, prefix), turn: None });
                }
                is_permitted
            };
            for waiters in &mut indexed.waiters {
                waiters.retain(|first, subscription| is_kept(prefix_of(first.name()), subscription.conn));
            }
            indexed.holders.retain(|prefix, subscription| is_kept(prefix, subscription.conn));
        };
        match only {
            Some(path) => self.indexes.get_mut(path).into_iter().for_each(|indexed| cancel(path, indexed)),
            None => self.indexes.iter_mut().for_each(|(path, indexed)| cancel(path, indexed)),
        }
        notifications
    }
}

type Notify<'a> = &'a mut dyn FnMut(ConnId, &str, Turn);

impl Indexed {
    /// Notifies the holders that have lost a node, were written to, or are ignored by a new contender.
    fn review_holders(&mut self, changes: &Changes, around: Surroundings<'_>, notify: Notify<'_>) {
        for prefix in changes.departed.iter().map(|node| prefix_of(node.name())) {
            if let Some(Subscription { conn, .. }) = self.holders.remove(prefix)
                && !is_injected("hide-an-eviction")
            {
                notify(conn, prefix, Turn::default());
            }
        }
        for (prefix, holder) in changes.written.iter().filter_map(|prefix| self.holders.get_key_value(prefix)) {
            notify(holder.conn, prefix, evaluate(&self.queue, around, prefix, holder.request));
        }
        if changes.has_foreign {
            for (prefix, holder) in &self.holders {
                let turn = self.queue.turn(prefix, &holder.request, around.permits_taken);
                if !turn.incompatible.is_empty() {
                    notify(holder.conn, prefix, turn);
                }
            }
        }
    }

    /// Notifies the waiters that are now granted, have lost a node, or directly followed a departed contender.
    fn review_waiters(&mut self, departed: &[Contender], around: Surroundings<'_>, notify: Notify<'_>) {
        let Self { queue, waiters, holders } = self;
        let mut notify = |prefix: &str, subscription: Subscription, turn: Turn| {
            if turn.followed {
                holders.insert(prefix.to_owned(), subscription);
            }
            notify(subscription.conn, prefix, turn);
        };
        // Contenders are granted in order, so the first one that still waits ends the search.
        for waiters in waiters.iter_mut() {
            while let Some(first) = waiters.first_entry() {
                let prefix = prefix_of(first.key().name());
                let turn = evaluate(queue, around, prefix, first.get().request);
                if turn.state() == State::Waiting {
                    break;
                }
                notify(prefix, *first.get(), turn);
                first.remove();
            }
        }
        let mut affected = Vec::new();
        for node in departed {
            let before = waiters[usize::from(node.is_permit())].range(..=node).next_back().map(|(first, _)| first);
            let owner = before.filter(|first| prefix_of(first.name()) == prefix_of(node.name()));
            affected.extend(owner.into_iter().chain(queue.successor(node)).cloned());
        }
        affected.sort_unstable();
        affected.dedup();
        for first in affected {
            let waiters = &mut waiters[usize::from(first.is_permit())];
            let Some(subscription) = waiters.get(&first).copied() else { continue };
            let prefix = prefix_of(first.name());
            let is_present = queue.entry(prefix).next().as_ref() == Some(&first);
            let turn = if is_present { evaluate(queue, around, prefix, subscription.request) } else { Turn::default() };
            if turn.state() != State::Waiting {
                waiters.remove(&first);
            }
            notify(prefix, subscription, turn);
        }
    }
}

impl<'a> Surroundings<'a> {
    fn new(tree: &'a Tree, crashes: &'a Crashes, path: &'a str) -> Self {
        let count = |leases: String| stat(tree, &leases).map_or(0, |stat| stat.num_children.into());
        Self { tree, crashes, path, permits_taken: sibling(path, WAITERS, LEASES).map_or(u64::MAX, count) }
    }
}

fn evaluate(queue: &Queue, around: Surroundings<'_>, prefix: &str, mut request: TurnRequest) -> Turn {
    request.limit += u64::from(is_injected("grant-an-extra-permit"));
    let mut turn = queue.turn(prefix, &request, around.permits_taken);
    if is_injected("grant-a-reader-behind-a-writer") && turn.ahead == 1 && prefix.ends_with(Label::READ.as_str()) {
        turn.set_state(State::Granted);
    }
    let is_unchanged =
        |node: Contender| stat(around.tree, &join(around.path, node.name())).is_some_and(|stat| stat.version == 0);
    if is_injected("hand-over-past-a-waiter") && !turn.predecessor.is_empty() {
        turn.predecessor = queue.turn(prefix, &TurnRequest::default(), 0).first;
    }
    if request.notify && turn.state() == State::Granted {
        turn.followed = request.follow;
        turn.unchanged = request.follow && queue.entry(prefix).all(is_unchanged);
        (turn.crashes, turn.start_delay_ms) = around.crashes.of(around.path);
    }
    turn
}

/// Whether a node with this name can be part of an entry.
fn has_label(name: &str) -> bool {
    Label::is_in(name) || Label::LEASE.contender(name).is_some()
}

fn stat(tree: &Tree, path: &str) -> Option<Stat> {
    static SUPERUSER: LazyLock<[Identity; 1]> = LazyLock::new(|| [Identity::superuser()]);
    tree.stat(path, &*SUPERUSER).ok()
}

/// If the last component of `path` is `name`, returns the path with `other` in its place.
fn sibling(path: &str, name: &str, other: &str) -> Option<String> {
    path.strip_suffix(name).filter(|parent| parent.ends_with('/')).map(|parent| [parent, other].concat())
}

fn join(parent: &str, name: &str) -> String {
    [parent.trim_end_matches('/'), "/", name].concat()
}
