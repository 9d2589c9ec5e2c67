//! The interface to the leader task: one bounded event queue, and a response channel for each stream.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use quorate_proto::peer;
use quorate_tree::{MemberId, Op};
use tokio::sync::{mpsc, oneshot};

use super::session_changes::SessionChanges;

/// The capacity of the leader task's event queue. While it is full, streams are not read.
const EVENTS_MAX: usize = 256;

/// The capacity of a stream's response channel. Half of it suffices for all keepalives and barriers in flight.
const ANSWERS_MAX: usize = 64;

/// Identifies a forwarding stream from a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct StreamId(pub(super) u64);

/// A handle for sending events to the leader task.
#[derive(Clone, Debug)]
pub(crate) struct LeaderHandle {
    events: mpsc::Sender<Event>,
    streams: Arc<AtomicU64>,
    session_changes: Arc<SessionChanges>,
}

#[derive(Debug)]
pub(crate) enum Event {
    Opened {
        stream: StreamId,
        from: Sender,
        answers: mpsc::Sender<peer::LeaderFrame>,
    },
    Frame {
        stream: StreamId,
        frame: peer::ForwardFrame,
    },
    Closed {
        stream: StreamId,
    },
    /// Commands to propose in the leader's own stream, if it leads in `term`. `taken` reports that they are queued.
    Own {
        term: u64,
        ops: Vec<Op>,
        taken: oneshot::Sender<()>,
    },
    /// Holds all proposals for this long. The sender is dropped when the hold has begun.
    Hold(Duration, oneshot::Sender<()>),
}

/// The member and incarnation that opened a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sender {
    pub(crate) member: MemberId,
    pub(crate) incarnation: u64,
}

/// The sending side of an open stream.
#[derive(Debug)]
pub(crate) struct LeaderStream {
    id: StreamId,
    events: mpsc::Sender<Event>,
}

/// The leader task has stopped.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaderGone;

impl LeaderHandle {
    /// Creates a handle and its event queue.
    pub(crate) fn new() -> (Self, LeaderQueue) {
        // A full queue blocks the senders, so the members' frames stay in the sockets.
        let (events, queue) = mpsc::channel(EVENTS_MAX);
        (Self { events, streams: Arc::default(), session_changes: Arc::default() }, LeaderQueue(queue))
    }

    pub(crate) fn session_changes(&self) -> &Arc<SessionChanges> {
        &self.session_changes
    }

    /// Opens a stream. Its response channel closes when the leader can no longer serve it.
    pub(crate) async fn open(
        &self,
        from: Sender,
    ) -> Result<(LeaderStream, mpsc::Receiver<peer::LeaderFrame>), LeaderGone> {
        let id = StreamId(self.streams.fetch_add(1, Ordering::Relaxed));
        // If this channel fills up, the member is not reading, and the leader closes the stream.
        let (answers, receiver) = mpsc::channel(ANSWERS_MAX);
        self.events.send(Event::Opened { stream: id, from, answers }).await.map_err(|_closed| LeaderGone)?;
        Ok((LeaderStream { id, events: self.events.clone() }, receiver))
    }

    /// Proposes commands in the leader's own stream, in one log entry if they fit. Returns `true` if they were queued,
    /// in which case they are applied unless leadership is lost first. Returns `false` if the leader task does not yet,
    /// or no longer, lead in `term`.
    pub(crate) async fn propose_own(&self, term: u64, ops: Vec<Op>) -> bool {
        let (taken, answer) = oneshot::channel();
        // The send fails only if the member is shutting down.
        self.events.send(Event::Own { term, ops, taken }).await.is_ok() && answer.await.is_ok()
    }

    /// Holds all proposals for the given time. If another member becomes the leader, the members resend them to it.
    /// Returns when the leader task has submitted its last entry to Raft, or has stopped.
    pub(crate) async fn hold(&self, hold: Duration) {
        let (sender, has_begun) = oneshot::channel();
        let _ = self.events.send(Event::Hold(hold, sender)).await;
        let _ = has_begun.await;
    }
}

/// The receiving side of the leader task's event queue.
#[derive(Debug)]
pub(crate) struct LeaderQueue(pub(crate) mpsc::Receiver<Event>);

impl LeaderStream {
    pub(crate) async fn frame(&self, frame: peer::ForwardFrame) -> Result<(), LeaderGone> {
        self.events.send(Event::Frame { stream: self.id, frame }).await.map_err(|_closed| LeaderGone)
    }

    pub(crate) async fn close(self) {
        let _ = self.events.send(Event::Closed { stream: self.id }).await;
    }
}
