//! The queue of one attached session: its pending requests in order (slots), and the items that are ready to send.
//!
//! The connection submits requests and takes items, while the applier completes writes and pushes events. Items are
//! pushed in zxid order under the replica's lock, so a response is preceded by exactly the events up to its zxid.
//!
//! A read runs immediately if no older request is pending. A read behind a write runs directly after that write, under
//! the same lock, unless a limit holds it back. It always runs before the session's next write, so it sees exactly the
//! session's earlier writes. That includes a linearizable read that still waits for its barrier, because the commit of
//! the later write proves the leadership that the read was waiting for. Holding back the write instead would cost a
//! round trip to the quorum for every read between two writes.
//!
//! Limits: the connection limits the slots (`SESSION_INFLIGHT_MAX`), and [`QueueLimits`] limits the items. A queue that
//! would exceed them is closed with [`QueueEnd::TooSlow`], but the session survives. Expensive reads run a few at a
//! time, so that other tasks can take the lock in between.

use std::{
    collections::VecDeque,
    future::poll_fn,
    sync::{
        Arc, OnceLock,
        atomic::{
            AtomicBool, AtomicU64, AtomicUsize,
            Ordering::{Acquire, Relaxed, Release},
        },
    },
    task::Poll,
    time::{Duration, Instant},
};

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use quorate_tree::{AccessMode, Identity, Refusal, SessionEnd, SessionId, Tree, Zxid};

use super::{
    read::{Declined, Event, Read, ReadContext, Rearm, RequestResult},
    watches::{ConnId, WatchTable},
};
use crate::{injection::is_injected, telemetry::audit::Audit};

/// A request's position in its queue, counted from 0 over the queue's lifetime.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SlotId(pub(crate) u64);

/// The queue of one attached session.
#[derive(Debug)]
pub(crate) struct SessionQueue {
    pub(crate) session: SessionId,
    pub(crate) conn: ConnId,
    /// Whether the session belongs to the gateway.
    pub(crate) is_in_process: AtomicBool,
    /// Whether the client's protocol has no `Resync` event.
    pub(crate) ignores_resync: AtomicBool,
    /// Set if the session has crash detection.
    pub(crate) crash_delay: OnceLock<Duration>,
    pub(crate) traffic: Traffic,
    common: Arc<Common>,
    state: Mutex<State>,
    /// Whether a wake-up is pending for the connection, and the connection's waker.
    notified: AtomicBool,
    waker: AtomicWaker,
}

/// What a session has sent and received on its current connection.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    pub(crate) requests: AtomicU64,
    pub(crate) received_bytes: AtomicU64,
    pub(crate) sent_bytes: AtomicU64,
}

/// The state that all queues of a replica share.
#[derive(Debug)]
pub(super) struct Common {
    limits: QueueLimits,
    /// The total size of the unsent items in all queues.
    waiting_bytes: AtomicUsize,
    /// Set once, before the first queue is created.
    pub(super) audit: OnceLock<Audit>,
}

/// The limits on buffered output, and on the work done under the replica's lock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QueueLimits {
    /// The number of events in one queue. Only a tenth is allowed while the total is above half of `waiting_bytes_max`.
    pub(crate) outbox_events_max: usize,
    /// The size of the responses and events in one queue. Above half of it, reads wait in their slots.
    pub(crate) outbox_bytes_max: usize,
    /// The size of one response.
    pub(crate) reply_bytes_max: usize,
    /// The number of nodes, names and paths that reads may visit per lock acquisition. Further reads are held back.
    pub(crate) run_work_max: usize,
    /// The total size of the unsent items of all sessions. Above half of it, each session gets one response at a time.
    /// Above the limit, large read responses are declined.
    pub(crate) waiting_bytes_max: usize,
}

/// Responses up to this size are never declined for lack of memory.
const SMALL_ANSWER_BYTES: usize = 64 * 1024;

/// The size of the events that a queue may hold even when the server's output memory is exhausted.
const EVENT_BYTES_GUARANTEED: usize = 16 * 1024;

impl Common {
    pub(super) fn new(limits: QueueLimits) -> Self {
        Self { limits, waiting_bytes: AtomicUsize::new(0), audit: OnceLock::new() }
    }
}

impl QueueLimits {
    /// The maximum work that the applier spends on a session's pending reads before it applies the session's next
    /// write.
    fn before_write_work_max(&self) -> usize {
        self.run_work_max * 256
    }
}

/// A response or watch event that is ready to send.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Item {
    Reply { tag: u64, zxid: Zxid, answer: RequestResult },
    Event(Event),
}

/// Why a queue was closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QueueEnd {
    /// The session was closed or has expired.
    Session(SessionEnd),
    /// The session has started to expire. That must not be reported until all of its ephemeral nodes are deleted.
    Expiring,
    /// The session was resumed on another connection.
    Moved,
    /// Too much output was buffered, or the reads ahead of a write needed too much work.
    TooSlow,
    /// A snapshot replaced the replica. The client must reattach to learn which events it missed.
    Replaced,
    /// The client's permissions changed, and its watches can catch up only by attaching again.
    PermissionsChanged,
    /// This member cannot follow the new leader until its disk recovers.
    DiskStalled,
}

/// A request to add to the queue. Its `tag` is returned with the response.
#[derive(Debug)]
pub(crate) struct Submit {
    pub(crate) tag: u64,
    pub(crate) kind: SubmitKind,
}

#[derive(Debug)]
pub(crate) enum SubmitKind {
    /// A write, which the applier completes.
    Write,
    /// A read, which runs once no earlier request is pending and its `barrier`, if set, has been released.
    Read { read: Read, identities: Arc<[Identity]>, barrier: bool },
    /// A result that is already known, and only waits for its position in the order.
    Ready(RequestResult),
}

#[derive(Debug, Default)]
struct State {
    /// The connection's identities, which determine the events that it may receive.
    identities: Arc<[Identity]>,
    /// The pending requests, in order.
    slots: VecDeque<Submit>,
    /// The id of the first slot.
    first: u64,
    out: Vec<Item>,
    out_events: usize,
    out_event_bytes: usize,
    /// The size limit of one response on this connection.
    reply_bytes_max: usize,
    /// When the oldest event in `out` was pushed.
    oldest_event: Option<Instant>,
    out_bytes: usize,
    /// `out_bytes` as counted against this queue's limit. Each item is capped, so that no single one fills the queue.
    out_counted: usize,
    /// The size of the last batch that the connection took. It counts as unsent until the next `take`.
    taken_bytes: usize,
    end: Option<QueueEnd>,
    /// Whether the connection has been woken since its last `take`.
    woken: bool,
}

/// The result of [`SessionQueue::take`].
#[derive(Debug, Default)]
pub(crate) struct Taken {
    pub(crate) items: Vec<Item>,
    /// Set if the queue is closed, so that these items are the last.
    pub(crate) end: Option<QueueEnd>,
    /// Whether runnable reads were held back by a limit. The caller must resume them.
    pub(crate) held_back: bool,
    /// How long the oldest event in `items` was queued.
    pub(crate) event_waited: Option<Duration>,
}

impl Taken {
    /// Whether the names in all responses are sorted. Only long lists are left unsorted.
    pub(crate) fn is_sorted(&self) -> bool {
        self.items.iter().all(|item| match item {
            Item::Reply { answer, .. } => answer.is_sorted(),
            Item::Event(_) => true,
        })
    }

    /// Sorts the names in all responses. This is slow, so it should run on a blocking thread.
    pub(crate) fn sorted(mut self) -> Self {
        for item in &mut self.items {
            if let Item::Reply { answer, .. } = item {
                answer.sort();
            }
        }
        self
    }
}

/// The locked tree and watch table against which reads run.
pub(crate) struct Run<'a> {
    pub(crate) tree: &'a Tree,
    pub(crate) watches: Option<&'a mut WatchTable>,
}

impl SessionQueue {
    pub(super) fn new(session: SessionId, conn: ConnId, common: Arc<Common>) -> Self {
        let state = State { reply_bytes_max: common.limits.reply_bytes_max, ..State::default() };
        let notified = AtomicBool::new(false);
        let waker = AtomicWaker::new();
        Self {
            session,
            conn,
            common,
            state: Mutex::new(state),
            is_in_process: Default::default(),
            ignores_resync: Default::default(),
            crash_delay: Default::default(),
            traffic: Default::default(),
            notified,
            waker,
        }
    }

    /// The connection's authenticated identities.
    pub(super) fn identities(&self) -> Arc<[Identity]> {
        self.state.lock().identities.clone()
    }

    /// Sets the identities against which later events are authorized.
    pub(crate) fn set_identities(&self, identities: Arc<[Identity]>) {
        self.state.lock().identities = identities;
    }

    /// Sets the size limit of responses, for a protocol that cannot paginate child lists.
    pub(crate) fn set_reply_bytes_max(&self, reply_bytes_max: usize) {
        self.state.lock().reply_bytes_max = reply_bytes_max;
    }

    /// Takes all ready items. The caller must have sent the items from its previous call.
    pub(crate) fn take(&self) -> Taken {
        let mut state = self.state.lock();
        state.woken = false;
        state.out_events = 0;
        state.out_event_bytes = 0;
        self.common.waiting_bytes.fetch_sub(state.taken_bytes, Relaxed);
        state.taken_bytes = std::mem::take(&mut state.out_bytes);
        state.out_counted = 0;
        let held_back = state.slots.front().is_some_and(Submit::is_runnable);
        if state.slots.is_empty() && state.out.is_empty() {
            // Free the slot buffer, so that an idle session holds no memory for it.
            state.slots = VecDeque::new();
        }
        let event_waited = state.oldest_event.take().map(|pushed| pushed.elapsed());
        Taken { items: std::mem::take(&mut state.out), end: state.end, held_back, event_waited }
    }

    /// Waits until there may be something to take. Only the connection's task may call this.
    ///
    /// Cancel safe: an unconsumed wake-up stays pending.
    pub(crate) fn ready(&self) -> impl Future<Output = ()> + '_ {
        poll_fn(|context| {
            // Register before checking the flag, so that a concurrent wake-up is not lost.
            self.waker.register(context.waker());
            if self.notified.swap(false, Acquire) { Poll::Ready(()) } else { Poll::Pending }
        })
    }

    /// Wakes the connection.
    pub(crate) fn wake(&self) {
        self.notified.store(true, Release);
        self.waker.wake();
    }

    /// The number of pending requests.
    pub(crate) fn in_flight(&self) -> usize {
        self.state.lock().slots.len()
    }

    /// The number of events that the connection has not taken yet.
    pub(super) fn events_queued(&self) -> usize {
        self.state.lock().out_events
    }

    /// Appends requests, and runs those that no earlier request blocks. Returns the first slot's id, and whether the
    /// connection must be woken.
    pub(super) fn submit(&self, requests: Vec<Submit>, run: &mut Run<'_>) -> (SlotId, bool) {
        let mut state = self.state.lock();
        let at = SlotId(state.first + state.slots.len() as u64);
        if state.end.is_some() {
            return (at, false);
        }
        for request in requests {
            state.slots.push_back(request);
        }
        self.run_head(&mut state, run);
        (at, state.must_wake())
    }

    /// Releases the barrier of every read up to `last`, and runs the reads that are now unblocked.
    pub(super) fn release(&self, last: SlotId, run: &mut Run<'_>) -> bool {
        let mut state = self.state.lock();
        let first = state.first;
        for (offset, slot) in state.slots.iter_mut().enumerate() {
            if first + offset as u64 > last.0 {
                break;
            }
            if let SubmitKind::Read { barrier, .. } = &mut slot.kind {
                *barrier = false;
            }
        }
        self.run_head(&mut state, run);
        state.must_wake()
    }

    /// Runs the reads that a limit held back.
    pub(super) fn resume(&self, run: &mut Run<'_>) -> bool {
        let mut state = self.state.lock();
        self.run_head(&mut state, run);
        state.must_wake()
    }

    /// Runs the reads ahead of `slot`, directly before its write is applied. This includes reads that wait for a
    /// barrier, because the write's commit proves the leadership that they were waiting for.
    ///
    /// This blocks all other sessions, so the queue is closed if the reads need too much work.
    pub(super) fn before_write(&self, slot: SlotId, run: &mut Run<'_>) {
        let mut state = self.state.lock();
        let mut work = 0;
        while state.first < slot.0 && state.end.is_none() {
            if work > self.common.limits.before_write_work_max() {
                state.close(QueueEnd::TooSlow);
                return;
            }
            let Some(head) = state.slots.pop_front() else { return };
            state.first += 1;
            assert!(!matches!(head.kind, SubmitKind::Write), "writes of a session are applied in order");
            work += self.answer(&mut state, head, run);
        }
    }

    /// Responds to the write in `slot` directly after it was applied, and runs the reads behind it.
    pub(super) fn complete(&self, slot: SlotId, zxid: Zxid, answer: RequestResult, run: &mut Run<'_>) -> bool {
        let mut state = self.state.lock();
        if state.end.is_some() {
            return false;
        }
        assert_eq!(state.first, slot.0, "writes of a session are completed in order");
        let Some(head) = state.slots.pop_front() else { return false };
        state.first += 1;
        self.push_reply(&mut state, head.tag, zxid, answer);
        self.run_head(&mut state, run);
        state.must_wake()
    }

    /// Pushes a watch event, or closes the queue if it is full. Returns whether the connection must be woken.
    pub(super) fn push_event(&self, event: Event) -> bool {
        let mut state = self.state.lock();
        self.add_event(&mut state, event);
        state.must_wake()
    }

    /// Closes the queue. If it is already closed, the first reason is kept.
    pub(super) fn close(&self, end: QueueEnd) -> bool {
        let mut state = self.state.lock();
        state.close(end);
        state.must_wake()
    }

    fn run_head(&self, state: &mut State, run: &mut Run<'_>) {
        let mut work = 0;
        while self.may_answer(state)
            && work <= self.common.limits.run_work_max
            && state.end.is_none()
            && state.slots.front().is_some_and(Submit::is_runnable)
        {
            if let Some((part, identities)) = state.split_front(self.common.limits.run_work_max) {
                let (answer, part_work) = self.read(state, &Read::Rearm(Box::new(part)), &identities, run);
                work += part_work;
                // The read may have overflowed and closed the queue, which clears its slots.
                if answer != RequestResult::Done
                    && let Some(front) = state.slots.front_mut()
                {
                    front.kind = SubmitKind::Ready(answer);
                }
                continue;
            }
            let head = state.slots.pop_front().expect("the loop condition checked the front");
            state.first += 1;
            work += self.answer(state, head, run);
        }
    }

    /// Whether the output limits allow one more response.
    fn may_answer(&self, state: &State) -> bool {
        let memory_low = self.is_memory_low();
        let room = if memory_low { 0 } else { self.common.limits.outbox_bytes_max / 2 };
        state.out_counted <= room && (!memory_low || state.taken_bytes == 0)
    }

    fn is_memory_low(&self) -> bool {
        self.common.waiting_bytes.load(Relaxed) > self.common.limits.waiting_bytes_max / 2
    }

    /// Responds to a request other than a write, and returns the work that it took.
    fn answer(&self, state: &mut State, slot: Submit, run: &mut Run<'_>) -> usize {
        let (answer, work) = match slot.kind {
            SubmitKind::Ready(answer) => (answer, 0),
            SubmitKind::Read { read, identities, .. } => self.read(state, &read, &identities, run),
            SubmitKind::Write => unreachable!("a write is answered by its completion"),
        };
        self.push_reply(state, slot.tag, run.tree.zxid(), answer);
        work
    }

    /// Runs a read, and pushes the events that must precede its response.
    fn read(
        &self,
        state: &mut State,
        read: &Read,
        identities: &[Identity],
        run: &mut Run<'_>,
    ) -> (RequestResult, usize) {
        let mut fired = Vec::new();
        let mut context = ReadContext {
            tree: run.tree,
            watches: run.watches.as_deref_mut(),
            conn: self.conn,
            session: self.session,
            reply_bytes_max: state.reply_bytes_max,
            work: 0,
        };
        let mut answer = read.run(&mut context, identities, &mut fired);
        if let Some(audit) = self.common.audit.get() {
            audit_read(audit, run.tree, read, &answer, identities, self.session);
        }
        if let RequestResult::Refused(refused) = answer
            && refused.reason == Refusal::NoAuth
            && let Some((_, action)) = read.name_and_action()
            && let Some(denial) = run.tree.explain_denied_read(action, identities)
        {
            answer = RequestResult::Denied(refused, denial);
        }
        let work = context.work;
        for event in fired {
            self.add_event(state, event);
        }
        (answer, work)
    }

    fn push_reply(&self, state: &mut State, tag: u64, zxid: Zxid, answer: RequestResult) {
        let mut answer = answer;
        let bytes = answer.held_bytes();
        if bytes > SMALL_ANSWER_BYTES && self.common.waiting_bytes.load(Relaxed) > self.common.limits.waiting_bytes_max
        {
            // A write has already taken effect, so its response must be sent. A read can be retried.
            answer = if matches!(answer, RequestResult::Wrote(_) | RequestResult::Joined(..)) {
                answer
            } else {
                RequestResult::Declined(Declined::Busy)
            };
        }
        self.push(state, Item::Reply { tag, zxid, answer });
    }

    /// Pushes an item. The limits are checked beforehand, so the last accepted item may exceed them.
    fn push(&self, state: &mut State, item: Item) {
        if state.end.is_some() {
            return;
        }
        let events_max = self.common.limits.outbox_events_max / if self.is_memory_low() { 10 } else { 1 };
        let is_exhausted = self.common.waiting_bytes.load(Relaxed) > self.common.limits.waiting_bytes_max;
        if state.out_counted > self.common.limits.outbox_bytes_max
            || state.out_events > events_max
            || is_exhausted && state.out_event_bytes > EVENT_BYTES_GUARANTEED
        {
            state.close(QueueEnd::TooSlow);
            return;
        }
        let bytes = item.bytes();
        self.common.waiting_bytes.fetch_add(bytes, Relaxed);
        state.out_bytes += bytes;
        // Cap the charge just above half of the limit: a large response then blocks further reads, but not events.
        state.out_counted += bytes.min(self.common.limits.outbox_bytes_max / 2 + 1);
        if is_injected("answer-before-events") && matches!(item, Item::Reply { .. }) {
            let events = state.out.iter().rev().take_while(|item| matches!(item, Item::Event(_))).count();
            state.out.insert(state.out.len() - events, item);
            return;
        }
        state.out.push(item);
    }

    fn add_event(&self, state: &mut State, event: Event) {
        // Catch-up events are limited by the request that caused them, so they do not count toward the event limit.
        if !event.caught_up {
            state.out_events += 1;
            state.out_event_bytes += event.bytes();
        }
        state.oldest_event.get_or_insert_with(Instant::now);
        self.push(state, Item::Event(event));
    }
}

/// Records a read, or its denial, in the audit log.
fn audit_read(
    audit: &Audit,
    tree: &Tree,
    read: &Read,
    answer: &RequestResult,
    identities: &[Identity],
    session: SessionId,
) {
    if let (Read::Many(reads), RequestResult::Many(answers)) = (read, answer) {
        reads.iter().zip(answers).for_each(|(read, answer)| audit_read(audit, tree, read, answer, identities, session));
        return;
    }
    if let Some((op, action)) = read.name_and_action() {
        let is_refused = matches!(answer, RequestResult::Refused(refused) if refused.reason == Refusal::NoAuth);
        let access = tree.access();
        let may_be_by_rules = is_refused || access.mode() == AccessMode::Trial;
        let by_rules =
            may_be_by_rules && access.mode() != AccessMode::Off && access.granted_by(identities, action).is_none();
        audit.read(identities, session, op, action.path(), is_refused, by_rules);
    }
}

impl Drop for SessionQueue {
    fn drop(&mut self) {
        let state = self.state.get_mut();
        self.common.waiting_bytes.fetch_sub(state.out_bytes + state.taken_bytes, Relaxed);
    }
}

impl Item {
    /// The approximate memory size of the queued item.
    fn bytes(&self) -> usize {
        match self {
            Self::Reply { answer, .. } => answer.held_bytes(),
            Self::Event(event) => event.bytes(),
        }
    }
}

impl Submit {
    fn is_runnable(&self) -> bool {
        match &self.kind {
            SubmitKind::Write => false,
            SubmitKind::Read { barrier, .. } => !barrier,
            SubmitKind::Ready(_) => true,
        }
    }
}

impl State {
    /// If the first request restores more than `paths_max` watches, splits off a batch of them.
    fn split_front(&mut self, paths_max: usize) -> Option<(Rearm, Arc<[Identity]>)> {
        match &mut self.slots.front_mut()?.kind {
            SubmitKind::Read { read: Read::Rearm(rearm), identities, .. } => {
                Some((rearm.split_first(paths_max)?, identities.clone()))
            }
            _ => None,
        }
    }

    fn close(&mut self, end: QueueEnd) {
        if self.end.is_none() {
            self.end = Some(end);
            self.slots.clear();
        }
    }

    /// Whether the connection must be woken for new items, a closed queue or held-back reads. Marks it as woken.
    fn must_wake(&mut self) -> bool {
        let held_back = self.slots.front().is_some_and(Submit::is_runnable);
        let wake = !self.woken && (!self.out.is_empty() || self.end.is_some() || held_back);
        self.woken |= wake;
        wake
    }
}
