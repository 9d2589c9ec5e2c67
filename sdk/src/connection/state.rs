//! The session state and its change log.
//!
//! The log is an append-only linked list. Each subscriber holds the last entry it read, so it misses nothing, and
//! entries that all subscribers have read are freed. Memory use is about a hundred bytes for each change that the
//! slowest subscriber has not read. Changes follow attachments, which are rate-limited.

use std::{
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll},
};

use futures_core::Stream;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::{clock::BootInstant, error::LostReason, metrics::Metrics, model::stat::SessionId};

/// The state of a client and its session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum SessionState {
    /// The client has no session and is opening one.
    Connecting,
    /// The client is connected to a member and has a session.
    Connected {
        /// The session ID.
        session: SessionId,
    },
    /// The connection was lost. The session is still alive, and the client is reconnecting to resume it.
    Suspended {
        /// The session ID.
        session: SessionId,
        /// When the connection was lost.
        since: BootInstant,
    },
    /// The session has expired or must be assumed to have, so other clients may now hold its locks.
    ///
    /// The client opens a new session, unless authentication failed or
    /// [`ClientBuilder::single_session`](crate::ClientBuilder::single_session) or
    /// [`ClientBuilder::one_ensemble`](crate::ClientBuilder::one_ensemble) prevents it.
    Lost {
        /// Why the session was lost.
        reason: LostReason,
    },
    /// The client was closed, or this process has inherited it through a fork. This state is final.
    Closed,
}

impl SessionState {
    /// Returns `true` if the state is [`SessionState::Connected`].
    pub fn is_connected(self) -> bool {
        matches!(self, Self::Connected { .. })
    }
}

/// A transition between two [`SessionState`]s.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct StateChange {
    /// The sequence number of this change. A client numbers its changes consecutively, starting at 1.
    pub epoch: u64,
    /// The previous state.
    pub from: SessionState,
    /// The new state.
    pub to: SessionState,
    /// Why the state changed.
    pub reason: ChangeReason,
}

/// Why the state of a client changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ChangeReason {
    /// A new session was opened.
    Opened,
    /// The session was resumed, possibly on another member.
    Resumed,
    /// The connection failed, or the member stopped responding.
    ConnectionLost,
    /// The member asked the client to reconnect elsewhere, because it is shutting down or can no longer renew the
    /// session's lease.
    MemberLeft,
    /// The session was lost.
    Lost(LostReason),
    /// The client is opening a new session to replace the lost one.
    Reopening,
    /// The client was closed.
    Closed,
    /// The client is moving from a [fallback](crate::ClientBuilder::fallback) endpoint back to a preferred one.
    Returning,
    /// The client is moving to a new connection to the same server, because its
    /// [token file](crate::ClientBuilder::token_file) or its [certificate](crate::Tls::certificate) has changed.
    TokenRenewed,
}

#[derive(Debug)]
struct Node {
    change: Option<StateChange>,
    next: OnceLock<Arc<Node>>,
}

impl Drop for Node {
    // Drop iteratively. A subscriber that never read may hold a chain long enough to overflow the stack.
    fn drop(&mut self) {
        let mut next = self.next.take();
        while let Some(mut node) = next.and_then(Arc::into_inner) {
            next = node.next.take();
        }
    }
}

/// The log of changes and the newest state.
#[derive(Debug)]
pub(crate) struct StateLog {
    tail: Mutex<Arc<Node>>,
    /// Wakes subscribers; carries the newest state for snapshots.
    current: watch::Sender<(u64, SessionState)>,
    metrics: Metrics,
}

impl StateLog {
    pub(crate) fn new(metrics: Metrics) -> Self {
        metrics.gauge("quorate.connected", 0, &[]);
        Self {
            metrics,
            tail: Mutex::new(Arc::new(Node { change: None, next: OnceLock::new() })),
            current: watch::Sender::new((0, SessionState::Connecting)),
        }
    }

    pub(crate) fn state(&self) -> SessionState {
        self.current.borrow().1
    }

    pub(crate) fn epoch(&self) -> u64 {
        self.current.borrow().0
    }

    /// Returns a receiver that sees the latest state but may skip intermediate ones.
    pub(crate) fn latest(&self) -> watch::Receiver<(u64, SessionState)> {
        self.current.subscribe()
    }

    /// Appends a change. Ignored once the client is closed.
    pub(crate) fn push(&self, to: SessionState, reason: ChangeReason) {
        let mut tail = self.tail.lock();
        let (epoch, from) = *self.current.borrow();
        if from == SessionState::Closed {
            return;
        }
        // Under the lock, so that concurrent changes cannot leave an outdated value.
        self.metrics.gauge("quorate.connected", to.is_connected().into(), &[]);
        let change = StateChange { epoch: epoch + 1, from, to, reason };
        let node = Arc::new(Node { change: Some(change), next: OnceLock::new() });
        // Linked under the channel's lock, so that a subscriber that has read the change cannot read an older state.
        self.current.send_modify(|current| {
            *current = (change.epoch, to);
            tail.next.set(node.clone()).expect("only the tail grows, and under this lock");
        });
        *tail = node;
    }

    /// Subscribes to future changes.
    pub(crate) fn subscribe(&self) -> StateStream {
        let (cursor, latest) = {
            let tail = self.tail.lock();
            (tail.clone(), self.current.subscribe())
        };
        let changes = stream::unfold((cursor, latest), |(mut cursor, mut latest)| async move {
            loop {
                if let Some(next) = cursor.next.get() {
                    cursor = next.clone();
                    let change = cursor.change.expect("only the head of the log has no change");
                    return Some((change, (cursor, latest)));
                }
                // `Closed` is final.
                if latest.borrow_and_update().1 == SessionState::Closed && cursor.next.get().is_none() {
                    return None;
                }
                if cursor.next.get().is_none() && latest.changed().await.is_err() && cursor.next.get().is_none() {
                    return None;
                }
            }
        });
        StateStream { changes: Box::pin(changes.fuse()) }
    }
}

/// A stream of every state change since its creation, in order. Returned by [`Client::states`](crate::Client::states).
///
/// The stream finishes after the change to [`SessionState::Closed`].
///
/// # Cancel safety
///
/// Calling `next` is cancel safe. No change is lost if its future is dropped.
pub struct StateStream {
    changes: Pin<Box<dyn Stream<Item = StateChange> + Send + Sync>>,
}

impl std::fmt::Debug for StateStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StateStream").finish_non_exhaustive()
    }
}

impl Stream for StateStream {
    type Item = StateChange;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<StateChange>> {
        self.changes.as_mut().poll_next(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connected(session: u64) -> SessionState {
        SessionState::Connected { session: SessionId(session) }
    }

    #[quorate_testkit::test]
    async fn slow_subscriber_receives_every_state_change_in_order() {
        let log = StateLog::new(Metrics::default());
        let mut changes = log.subscribe();

        for session in 0..1000 {
            log.push(connected(session), ChangeReason::Opened);
        }
        log.push(SessionState::Closed, ChangeReason::Closed);

        for session in 0..1000 {
            let change = changes.next().await.unwrap();
            assert_eq!((change.epoch, change.to), (session + 1, connected(session)));
        }
        assert_eq!(changes.next().await.unwrap().to, SessionState::Closed);
        assert_eq!(changes.next().await, None);
        assert_eq!(changes.next().await, None);
    }

    #[quorate_testkit::test]
    async fn state_change_wakes_a_waiting_subscriber() {
        let log = Arc::new(StateLog::new(Metrics::default()));
        let mut changes = log.subscribe();
        let reader = tokio::spawn(async move { changes.next().await });
        tokio::task::yield_now().await;

        log.push(connected(7), ChangeReason::Opened);

        assert_eq!(reader.await.unwrap().unwrap().to, connected(7));
    }

    #[test]
    fn gauge_follows_the_state_until_the_client_closes() {
        let recorder = crate::metrics::PrometheusRecorder::default();
        let log = StateLog::new(Metrics::new(recorder.clone()));
        assert!(recorder.render().ends_with("quorate_connected 0\n"));

        for (state, value) in [(connected(1), 1), (SessionState::Closed, 0), (connected(2), 0)] {
            log.push(state, ChangeReason::Opened);
            assert!(recorder.render().ends_with(&format!("quorate_connected {value}\n")), "{state:?}");
        }
    }

    #[test]
    #[ignore = "second tier: long"]
    fn dropping_a_long_unread_backlog_does_not_overflow_the_stack() {
        let log = StateLog::new(Metrics::default());
        let unread = log.subscribe();
        for _ in 0..1_000_000 {
            log.push(connected(1), ChangeReason::Opened);
        }

        drop(unread);

        assert_eq!(log.epoch(), 1_000_000);
    }
}
