//! The local replica of the tree, with one writer and many readers.
//!
//! The writer is the ensemble, which applies log entries in order. The readers are the attached sessions, each with a
//! [`SessionQueue`] that the applier fills. The watch table and the queues are local to this process.
//!
//! Locks are taken in this order: the tree, `attached` (watches and queues), one queue. None is held across an await.
//! Readers share the tree and the applier holds it exclusively, so a read never sees half of a write. No work that
//! grows with the number of nodes, sessions or watches is done under one acquisition of a lock, except for one
//! transaction, for copying or indexing the names of one node's children, for granting the readers of one lock, and for
//! finding the connections that a policy change affects.
//!
//! Task: [`Replica::sweep`].

use std::{collections::HashMap, convert::Infallible, sync::Arc, time::Duration};

use parking_lot::{Mutex, RwLock};
use quorate_common::development;
use quorate_proto::v1::{Turn, TurnRequest};
use quorate_tree::{
    AccessMode, Applied, Command, Identity, MemberId, Op, Outcome, Refusal, Refused, Reply, SessionId, StreamPosition,
    Tree, Zxid,
};
use tokio::{
    sync::{Notify, Semaphore, oneshot, watch},
    time::Instant,
};

mod attached;
mod bystanders;
mod conn_id;
mod crashes;
mod holders;
#[cfg(test)]
mod micro;
mod missing_parents;
mod names;
mod permissions;
mod queue;
mod read;
mod turns;
mod watches;

pub(crate) use holders::{contender, describe_contender, shorten};
pub(crate) use queue::{Item, QueueEnd, QueueLimits, SessionQueue, SlotId, Submit, SubmitKind, Taken};
pub(crate) use read::{ContenderRead, Declined, Event, EventKind, Part, Read, Rearm, RequestResult};
pub(crate) use watches::{WatchKind, WatchLimits};

use crate::{
    config::{MemoryBudget, Settings, limits},
    injection::{ON_APPLY, hook},
    telemetry::{
        audit::{Action, Audit},
        metrics::SessionMetrics,
    },
};
use attached::Attached;
use bystanders::Bystanders;
use missing_parents::MissingParents;
use permissions::Previous;
use queue::Run;

/// The member id of the stream that carries the leader's own commands. No real member has this id.
pub(crate) const LEADER_STREAM: MemberId = MemberId(0);

/// Members compare their digests at every zxid that is a multiple of this.
pub(crate) const DIGEST_MARK_EVERY: u64 = 4096;

/// The number of a closed connection's watched paths that are removed per lock acquisition.
const SWEEP_BATCH_PATHS: usize = 1024;

/// `apply` releases the lock after this many changes.
const CHANGES_PER_LOCK: usize = 1024;

/// The limit of concurrent load measurements. Each holds memory for every session, and on an observer, one of the
/// requests that its uplink serves at a time.
const MEASUREMENTS_MAX: usize = 8;

/// The local tree, with the watches and queues of the attached sessions.
#[derive(Debug)]
pub(crate) struct Replica {
    pub(crate) me: MemberId,
    budget: MemoryBudget,
    is_development: bool,
    tree: RwLock<Tree>,
    attached: Mutex<Attached>,
    bystanders: Mutex<Bystanders>,
    missing_parents: MissingParents,
    applied: watch::Sender<AppliedTo>,
    /// The zxid at which the access policy or the tokens last changed.
    access: watch::Sender<Zxid>,
    /// Grows with every change of the access policy, a token or an ACL, to at least the zxid of that change.
    permissions: watch::Sender<u64>,
    /// Notified when a closed connection has watches left to remove.
    to_sweep: Notify,
    /// One permit for each measurement of the sessions' load.
    pub(crate) measurements: Semaphore,
    metrics: SessionMetrics,
}

/// The position up to which this replica has applied the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct AppliedTo {
    /// The index of the last applied log entry.
    pub(crate) log_index: u64,
    /// The zxid of the last applied command.
    pub(crate) zxid: Zxid,
}

/// The recipient of a proposal's outcome. The proposing member completes it when it applies the proposal, or drops it
/// if the outcome is unknown because a snapshot replaced the replica.
#[derive(Debug)]
pub(crate) enum Completion {
    /// A write of an attached session. The response goes into its queue slot, and the permit is released.
    Write {
        queue: Arc<SessionQueue>,
        slot: SlotId,
        permit: Option<Box<dyn std::fmt::Debug + Send + Sync>>,
        /// The response to send if the write was replaced with a placeholder, which fails with `InvalidAcl`.
        rejection: Option<Declined>,
        action: Option<Box<Action>>,
        /// The turn to return with the outcome of a [`Op::Join`].
        turn: Option<TurnRequest>,
    },
    /// A task that awaits the outcome. If the sender is dropped, the outcome is unknown.
    Ticket(oneshot::Sender<Settled>),
    /// The outcome is discarded.
    Nobody,
}

impl Completion {
    /// The server's reason for rejecting the write, if `outcome` is that of a placeholder.
    fn rejection(&self, outcome: &Outcome) -> Option<Declined> {
        match (self, outcome) {
            (Self::Write { rejection, .. }, Err(Refused { reason: Refusal::InvalidAcl, .. })) => *rejection,
            _ => None,
        }
    }
}

/// A command's outcome and its zxid.
#[derive(Clone, Debug)]
pub(crate) struct Settled {
    pub(crate) zxid: Zxid,
    pub(crate) outcome: Outcome,
    /// The reason for an outcome of `NoAuth`.
    pub(crate) denial: Option<String>,
    /// The turn of a new entry in a wait queue, if it was requested.
    pub(crate) turn: Option<Box<Turn>>,
}

/// What the caller of [`Replica::apply`] must act on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ApplyReport {
    /// How many of the commands were applied.
    pub(crate) applied: usize,
    /// Whether a proposal of this member followed a gap, so that its pending proposals must be resent.
    pub(crate) own_gap: bool,
    /// The digests at the multiples of [`DIGEST_MARK_EVERY`] that were reached.
    pub(crate) digest_marks: Vec<(Zxid, u64)>,
    /// The sessions that the commands have opened.
    pub(crate) opened: Vec<SessionId>,
    /// Whether any session is ending, so that the leader must continue to delete its nodes.
    pub(crate) some_are_ending: bool,
}

impl ApplyReport {
    /// Merges the report of the following call into this one.
    pub(crate) fn add(&mut self, next: Self) {
        self.applied += next.applied;
        self.own_gap |= next.own_gap;
        self.digest_marks.extend(next.digest_marks);
        self.opened.extend(next.opened);
        self.some_are_ending = next.some_are_ending;
    }
}

/// The session no longer exists, is ending, or has a newer attachment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NotAttached;

impl Replica {
    /// Builds an empty replica with the production limits, whose sessions are recorded in `audit`.
    pub(crate) fn build(settings: &Settings, metrics: SessionMetrics, audit: Audit) -> Arc<Self> {
        let me = settings.id;
        let budget = settings.budget();
        let queue_limits = QueueLimits {
            outbox_events_max: limits::OUTBOX_EVENTS_MAX,
            outbox_bytes_max: limits::OUTBOX_BYTES_MAX.min(budget.responses() / 2),
            reply_bytes_max: limits::REPLY_BYTES_MAX,
            run_work_max: limits::RUN_WORK_MAX,
            waiting_bytes_max: budget.responses(),
        };
        let watch_limits = WatchLimits {
            watches_max: limits::WATCHES_MAX,
            watches_per_session_max: limits::WATCHES_PER_SESSION_MAX,
            path_bytes_max: limits::WATCHED_PATH_BYTES_MAX,
            path_bytes_per_session_max: limits::WATCHED_PATH_BYTES_PER_SESSION_MAX,
        };
        let replica = Self::new(me, Tree::new(quorate_tree::Limits::DEFAULT), 0, queue_limits, watch_limits, metrics);
        _ = replica.attached.lock().queue_common.audit.set(audit);
        replica.attached.lock().watches.memory_max = budget.watches();
        Arc::new(Self { budget, is_development: settings.ensemble.is_development, ..replica })
    }

    /// The form in which clients receive an ensemble id.
    pub(crate) fn reported_id(&self, ensemble_id: u64) -> u64 {
        if self.is_development { development::mark(ensemble_id) } else { ensemble_id }
    }

    /// The shares of this server's memory limit.
    pub(crate) fn budget(&self) -> MemoryBudget {
        self.budget
    }

    pub(crate) fn new(
        me: MemberId,
        tree: Tree,
        log_index: u64,
        limits: QueueLimits,
        watch_limits: WatchLimits,
        metrics: SessionMetrics,
    ) -> Self {
        let applied = AppliedTo { log_index, zxid: tree.zxid() };
        let attached = Attached::new(limits, watch_limits);
        Self {
            me,
            budget: MemoryBudget::UNLIMITED,
            is_development: false,
            tree: RwLock::new(tree),
            attached: Mutex::new(attached),
            bystanders: Mutex::default(),
            missing_parents: MissingParents::default(),
            applied: watch::channel(applied).0,
            access: watch::channel(Zxid(0)).0,
            permissions: watch::Sender::new(0),
            measurements: Semaphore::new(MEASUREMENTS_MAX),
            to_sweep: Notify::new(),
            metrics,
        }
    }

    /// An empty replica with minimal limits, for tests of the higher layers.
    #[cfg(test)]
    pub(crate) fn empty(me: MemberId) -> Self {
        let limits = QueueLimits {
            outbox_events_max: 1,
            outbox_bytes_max: 1,
            reply_bytes_max: 1,
            run_work_max: 1,
            waiting_bytes_max: 1,
        };
        let watches = WatchLimits {
            watches_max: 1,
            watches_per_session_max: 1,
            path_bytes_max: 1,
            path_bytes_per_session_max: 1,
        };
        let metrics = crate::telemetry::metrics::Metrics::new(me).sessions;
        Self::new(me, Tree::new(quorate_tree::Limits::DEFAULT), 0, limits, watches, metrics)
    }

    /// Whether a ZooKeeper client may be about to join a queue whose node it has just seen.
    pub(crate) fn is_parent_expected(&self) -> bool {
        self.missing_parents.is_recent()
    }

    /// Subscribes to changes of the access policy and the tokens.
    pub(crate) fn access_changes(&self) -> watch::Receiver<Zxid> {
        self.access.subscribe()
    }

    /// Like [`Replica::access_changes`], but also reports changed ACLs.
    pub(crate) fn permission_changes(&self) -> watch::Receiver<u64> {
        self.permissions.subscribe()
    }

    /// Applies the commands of one log entry under one lock. `completion` is called for each of this member's proposals
    /// that is next in its stream, and returns the completion if the proposal is pending.
    ///
    /// It stops early after many changes, so that other tasks get the lock and the thread. The caller must then call
    /// again with the remaining commands. The entry counts as applied only after its last command.
    pub(crate) fn apply(
        &self,
        log_index: u64,
        commands: &[Command],
        completion: &mut dyn FnMut(&StreamPosition) -> Option<Completion>,
    ) -> ApplyReport {
        self.bystanders.lock().observe(commands, Instant::now());
        let mut report = ApplyReport::default();
        let mut to_wake = Vec::new();
        let mut changed = 0;
        let mut tree = self.tree.write();
        let mut attached = self.attached.lock();
        for command in commands {
            if changed >= CHANGES_PER_LOCK {
                break;
            }
            let own = command.lane.member == self.me;
            let is_next =
                own && tree.next_in_lane(command.lane.member, command.lane.incarnation) == Some(command.lane.seq);
            let completion = if is_next { completion(&command.lane) } else { None };
            // Proposals of an earlier process are replayed at each start, and must not be audited or logged again.
            let is_from_here = completion.is_some();
            // While the session is ending, an earlier write's response is withheld, so later reads cannot run yet.
            if let Some(Completion::Write { queue, slot, .. }) = &completion
                && !tree.is_ending(queue.session)
            {
                queue.before_write(*slot, &mut Run { tree: &tree, watches: Some(&mut attached.watches) });
            }
            let previous = Previous::of(&command.op, &tree);
            let expiry = crashes::Expiry::of(command, &tree).filter(|_| !self.is_development);
            let eviction = match &completion {
                Some(Completion::Write { action: Some(action), .. }) if action.is_eviction() => {
                    holders::Eviction::of(&command.op, &tree)
                }
                _ => None,
            };
            match tree.apply(command) {
                Applied::Fresh { zxid, outcome, changes, told_after } => {
                    if let Some(report) = hook(&ON_APPLY) {
                        report(command, &tree);
                    }
                    changed += changes.len();
                    self.missing_parents.observe(&command.op, &outcome);
                    if let Ok(Reply::Opened { session, .. }) = outcome {
                        report.opened.push(session);
                    }
                    if let Some(audit) = attached.queue_common.audit.get().filter(|_| is_from_here) {
                        let ungranted = ungranted(&tree, &command.author.identities, &command.op, &outcome);
                        let rejection = completion.as_ref().and_then(|completion| completion.rejection(&outcome));
                        let declined = rejection.map(|declined| match declined {
                            Declined::InvalidQuota => Refused::from(Refusal::BadArguments),
                            _ => Refused::from(Refusal::LimitExceeded),
                        });
                        let refused = declined.as_ref().or(outcome.as_ref().err());
                        audit.wrote(command, &changes, refused, ungranted.as_ref(), zxid);
                        if let Some(Completion::Write { action: Some(action), .. }) = &completion {
                            audit.acted(&command.author, action, &command.op, refused, zxid);
                        }
                    }
                    if let Some(eviction) = eviction.filter(|_| outcome.is_ok()) {
                        self.metrics.locks_evicted.increment();
                        eviction.log();
                    }
                    let mut vacated = Vec::new();
                    if expiry.is_some() {
                        vacated = holders::vacated(&changes, &tree);
                        self.metrics.locks_expired.add(vacated.len() as u64);
                    }
                    attached.watches.turns.crashes.apply(command.stamp_ms, expiry, &vacated);
                    attached.fire(&changes, &tree, &mut to_wake, &self.metrics);
                    if matches!(command.op, Op::SetAccess { .. } | Op::SetAcl(_)) && outcome.is_ok() {
                        self.permissions.send_modify(|revision| *revision = zxid.0.max(*revision + 1));
                        if let Some(previous) = previous {
                            attached.review(&previous, &tree, &mut to_wake);
                        }
                    }
                    if let Some(completion) = completion {
                        let denial = match outcome {
                            Err(Refused { reason: Refusal::NoAuth, failed_op }) => {
                                tree.explain_denied_write(&command.op, failed_op, &command.author.identities)
                            }
                            _ => None,
                        };
                        let turn = match (&command.op, &completion) {
                            (Op::Join(join), Completion::Write { queue, turn: Some(request), .. })
                                if outcome.is_ok() =>
                            {
                                let identities = &command.author.identities;
                                let caller = turns::Caller { conn: queue.conn, session: queue.session, identities };
                                attached.watches.turns.joined(&tree, (join, *request), &caller, !changes.is_empty())
                            }
                            _ => None,
                        };
                        let settled = Settled { zxid, outcome, denial, turn: turn.map(Box::new) };
                        match told_after {
                            None => attached.complete(completion, settled, &tree, &mut to_wake),
                            Some(ending) => attached.wait(ending, completion, settled),
                        }
                    }
                    attached.end(&changes, &tree, &mut to_wake, &self.metrics);
                    if is_from_here {
                        attached.warn_of_quotas(&changes);
                    }
                    if matches!(command.op, Op::SetAccess { .. }) {
                        self.access.send_replace(tree.access().zxid());
                    }
                }
                Applied::Repeat => {}
                Applied::Gap => report.own_gap |= own,
            }
            if tree.zxid().0.is_multiple_of(DIGEST_MARK_EVERY) {
                report.digest_marks.push((tree.zxid(), tree.digest()));
            }
            report.applied += 1;
        }
        let applied = AppliedTo { log_index, zxid: tree.zxid() };
        report.some_are_ending = tree.ending_sessions(SessionId::NONE).next().is_some();
        drop(attached);
        drop(tree);
        if report.applied == commands.len() {
            self.applied.send_replace(applied);
        }
        for queue in to_wake {
            queue.wake();
        }
        report
    }

    /// Disconnects every session from this server. The sessions stay open.
    pub(crate) fn close_queues(&self, end: QueueEnd) {
        let closed: Vec<_> = self.attached.lock().by_conn.values().filter(|queue| queue.close(end)).cloned().collect();
        for queue in closed {
            queue.wake();
        }
    }

    /// Replaces the tree with one from a snapshot, and closes every queue. Clients then reattach, and use their last
    /// zxid to learn which watch events they missed.
    pub(crate) fn install(&self, tree: Tree, log_index: u64) {
        let applied = AppliedTo { log_index, zxid: tree.zxid() };
        let access = tree.access().zxid();
        let mut current = self.tree.write();
        // Close the queues before the new tree is readable, or a response could show changes without their events.
        self.close_queues(QueueEnd::Replaced);
        self.forget_waiting();
        let old_turns = std::mem::take(&mut self.attached.lock().watches.turns);
        let old = std::mem::replace(&mut *current, tree);
        drop(current);
        self.applied.send_replace(applied);
        self.access.send_replace(access);
        self.permissions.send_modify(|revision| *revision = applied.zxid.0.max(*revision + 1));
        // Freeing a large tree is slow, so do it after releasing the locks and waking the queues.
        drop((old, old_turns));
    }

    /// Drops the outcomes that wait for a session to finish ending, because this replica may never apply that.
    pub(crate) fn forget_waiting(&self) {
        let waiting = std::mem::take(&mut self.attached.lock().waiting);
        drop(waiting);
    }

    /// Runs `read` on the current tree, under the read lock.
    pub(crate) fn read<T>(&self, read: impl FnOnce(&Tree) -> T) -> T {
        read(&self.tree.read())
    }

    /// Gives mutable access for freezing the tree and writing a snapshot. `f` must not change the replicated state.
    pub(crate) fn with_tree_mut<T>(&self, f: impl FnOnce(&mut Tree) -> T) -> T {
        f(&mut self.tree.write())
    }

    /// Whether a client of any server that takes locks, or has only a few writes, has written in the last seconds.
    pub(crate) fn has_bystander(&self) -> bool {
        self.bystanders.lock().exist(Instant::now())
    }

    /// Subscribes to the replica's applied position.
    pub(crate) fn applied(&self) -> watch::Receiver<AppliedTo> {
        self.applied.subscribe()
    }

    /// Creates the queue for an attachment whose command this replica has applied.
    pub(crate) fn attach(&self, session: SessionId, attachment: u64) -> Result<Arc<SessionQueue>, NotAttached> {
        // Holding the tree lock excludes the applier, so any command that ends this attachment will find the queue.
        let tree = self.tree.read();
        if tree.session(session).is_none_or(|view| view.attachment != attachment || view.is_ending) {
            return Err(NotAttached);
        }
        let mut attached = self.attached.lock();
        let queue = attached.enter(session);
        attached.by_session.insert(session, queue.conn);
        Ok(queue)
    }

    /// Creates the queue for a local session, which no replicated command can close.
    pub(crate) fn attach_local(&self, session: SessionId) -> Arc<SessionQueue> {
        let _tree = self.tree.read();
        self.attached.lock().enter(session)
    }

    /// Removes a queue and its watches. If there are many watches, [`Replica::sweep`] removes the rest.
    pub(crate) fn detach(&self, queue: &SessionQueue) {
        let _tree = self.tree.read();
        let mut attached = self.attached.lock();
        // Close the queue, so that reads behind a pending write do not run when that write is applied.
        queue.close(QueueEnd::Moved);
        attached.by_conn.remove(&queue.conn);
        if attached.by_session.get(&queue.session) == Some(&queue.conn) {
            attached.by_session.remove(&queue.session);
        }
        if !attached.watches.forget(queue.conn, SWEEP_BATCH_PATHS) {
            attached.gone.push(queue.conn);
            self.to_sweep.notify_one();
        }
    }

    /// Removes the watches of closed connections in small batches, because there may be a million. Never returns.
    ///
    /// Cancel safe: the remaining watches stay queued for removal.
    pub(crate) async fn sweep(&self) -> Infallible {
        loop {
            while self.sweep_some() {
                tokio::task::yield_now().await;
            }
            self.to_sweep.notified().await;
        }
    }

    /// Removes one batch of watches, and returns `false` if there was nothing to remove.
    fn sweep_some(&self) -> bool {
        let mut attached = self.attached.lock();
        let Some(conn) = attached.gone.last().copied() else { return false };
        if attached.watches.forget(conn, SWEEP_BATCH_PATHS) {
            attached.gone.pop();
        }
        true
    }

    /// Appends requests to a queue, and runs the reads that no earlier request blocks. Returns the first request's
    /// slot; the others have consecutive slots.
    pub(crate) fn submit(&self, queue: &SessionQueue, requests: Vec<Submit>) -> SlotId {
        let watches = requests.iter().any(|request| match &request.kind {
            SubmitKind::Read { read, .. } => read.touches_watches(),
            SubmitKind::Write | SubmitKind::Ready(_) => false,
        });
        // This call may also run earlier reads that the byte limit held back. Those may set watches, so they need the
        // watch table too.
        let mut first = SlotId(0);
        self.run(queue, watches || queue.in_flight() > 0, |queue, run| {
            let (at, wake) = queue.submit(requests, run);
            first = at;
            wake
        });
        first
    }

    /// Releases the barriers of a queue's linearizable reads, up to and including slot `last`.
    pub(crate) fn release(&self, queue: &SessionQueue, last: SlotId) {
        self.run(queue, true, |queue, run| queue.release(last, run));
    }

    /// Runs the reads that were held back by the limits on buffered output or on work.
    pub(crate) fn resume(&self, queue: &SessionQueue) {
        self.run(queue, true, SessionQueue::resume);
    }

    /// The total number of watches on this replica.
    pub(crate) fn watch_count(&self) -> usize {
        self.attached.lock().watches.count()
    }

    /// The numbers of watching sessions, watched paths and watches.
    pub(crate) fn watch_extent(&self) -> (usize, usize, usize) {
        let attached = self.attached.lock();
        let (sessions, paths) = attached.watches.extent();
        (sessions, paths, attached.watches.count())
    }

    /// Up to `limit` pairs of a session and a path that it watches, in no particular order.
    pub(crate) fn watchers(&self, limit: usize) -> Vec<(SessionId, Arc<str>)> {
        let attached = self.attached.lock();
        let pairs = attached.watches.watchers().take(limit);
        pairs.filter_map(|(conn, path)| Some((attached.by_conn.get(&conn)?.session, path.clone()))).collect()
    }

    /// The number of events in all session queues.
    pub(crate) fn events_queued(&self) -> usize {
        let queues: Vec<_> = self.attached.lock().by_conn.values().cloned().collect();
        queues.iter().map(|queue| queue.events_queued()).sum()
    }

    /// The queues of all sessions here, including local ones, each with a connection number and its watched path count.
    pub(crate) fn connections(&self) -> Vec<(u32, Arc<SessionQueue>, usize)> {
        let attached = self.attached.lock();
        attached
            .by_conn
            .values()
            .map(|queue| (queue.conn.0, queue.clone(), attached.watches.paths_of(queue.conn).len()))
            .collect()
    }

    /// The identities of a queue's client.
    pub(crate) fn identities_of(queue: &SessionQueue) -> Arc<[Identity]> {
        queue.identities()
    }

    /// The number of local, read-only sessions.
    pub(crate) fn local_session_count(&self) -> usize {
        let attached = self.attached.lock();
        attached.by_conn.values().filter(|queue| queue.session.member() == MemberId(0)).count()
    }

    /// The replicated sessions that are attached to this replica.
    pub(crate) fn attached_sessions(&self) -> Vec<SessionId> {
        self.attached.lock().by_session.keys().copied().collect()
    }

    /// The sessions of other processes that are attached here, and whether each waits for responses.
    pub(crate) fn attached_sessions_waiting(&self) -> Vec<(SessionId, bool)> {
        let attached = self.attached.lock();
        let queues = attached.by_session.values().filter_map(|conn| attached.by_conn.get(conn));
        let external = queues.filter(|queue| !queue.is_in_process.load(std::sync::atomic::Ordering::Relaxed));
        external.map(|queue| (queue.session, queue.in_flight() > 0)).collect()
    }

    /// The sessions attached here, with the identities and the crash delays of their clients.
    pub(crate) fn attached_clients(&self) -> HashMap<SessionId, (Arc<[Identity]>, Option<Duration>)> {
        let queues: Vec<_> = {
            let attached = self.attached.lock();
            attached.by_session.values().filter_map(|conn| attached.by_conn.get(conn).cloned()).collect()
        };
        queues.iter().map(|queue| (queue.session, (queue.identities(), queue.crash_delay.get().copied()))).collect()
    }

    /// The id of the member that owns this replica.
    pub(crate) fn member(&self) -> MemberId {
        self.me
    }

    fn run(&self, queue: &SessionQueue, watches: bool, f: impl FnOnce(&SessionQueue, &mut Run<'_>) -> bool) {
        let tree = self.tree.read();
        let mut attached = watches.then(|| self.attached.lock());
        let watches = attached.as_deref_mut().map(|attached| &mut attached.watches);
        let wake = f(queue, &mut Run { tree: &tree, watches });
        drop(attached);
        drop(tree);
        if wake {
            queue.wake();
        }
    }
}

/// The part of a write that the access policy denied, or would have denied in trial mode.
fn ungranted(tree: &Tree, identities: &[Identity], op: &Op, outcome: &Outcome) -> Option<Refused> {
    let may_be = match tree.access().mode() {
        AccessMode::Off => false,
        AccessMode::Trial => true,
        AccessMode::On => matches!(outcome, Err(refused) if refused.reason == Refusal::NoAuth),
    };
    may_be.then(|| tree.access().ungranted_part(identities, op)).flatten()
}

#[cfg(test)]
mod tests;
