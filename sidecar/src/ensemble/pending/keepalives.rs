//! Sessions that this server has heard from, until the leader has renewed them.
//!
//! Keepalives (`peer.Touch`) are pipelined, because their latency would otherwise double at every hop. Sessions that
//! are heard between two of them share the next one, as do those of a keepalive that was in flight when the leader changed.
//!
//! The leader confirms its leadership with a quorum, once for all waiting keepalives, and responds with its commit
//! index.
//!
//! Limits: one entry per session and one ticket per waiting heartbeat, which the frontends limit.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    future::Future,
};

use parking_lot::Mutex;
use quorate_proto::peer;
use quorate_tree::SessionId;
use tokio::sync::{Notify, oneshot};

use crate::injection::is_injected;

/// The maximum number of keepalives in flight.
const UNANSWERED_MAX: usize = 16;

/// Why a session's lease was not renewed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeepaliveError {
    /// The leader has expired the session or does not know it.
    Lapsed,
    /// This member has stopped.
    Stopped,
}

type Tickets = HashMap<SessionId, Vec<oneshot::Sender<Result<u64, KeepaliveError>>>>;

/// The sessions that are waiting for the leader to renew their leases.
#[derive(Debug, Default)]
pub(crate) struct PendingKeepalives {
    keepalives: Mutex<Keepalives>,
    wake: Notify,
}

#[derive(Debug, Default)]
struct Keepalives {
    waiting: Tickets,
    unanswered: BTreeMap<u64, Tickets>,
    last_number: u64,
    closed: bool,
}

impl Keepalives {
    fn may_send(&self) -> bool {
        self.unanswered.len() < UNANSWERED_MAX
    }
}

impl PendingKeepalives {
    /// Asks the leader to renew a session, and resolves with the leader's commit index at that time. The session is
    /// renewed even if the future is dropped.
    pub(crate) fn touch(
        &self,
        session: SessionId,
    ) -> impl Future<Output = Result<u64, KeepaliveError>> + Send + 'static + use<> {
        let (ticket, answer) = oneshot::channel();
        let mut keepalives = self.keepalives.lock();
        // Only the first waiting session needs to wake the sender, which then takes all of them.
        let first = keepalives.waiting.is_empty();
        if is_injected("vouch-without-the-leader") {
            _ = ticket.send(Ok(0));
        } else if !keepalives.closed {
            keepalives.waiting.entry(session).or_default().push(ticket);
        }
        drop(keepalives);
        if first {
            self.wake.notify_one();
        }
        async move { answer.await.unwrap_or(Err(KeepaliveError::Stopped)) }
    }

    pub(crate) fn unanswered(&self) -> usize {
        self.keepalives.lock().unanswered.len()
    }

    /// The number of the oldest keepalive in flight.
    pub(crate) fn oldest_unanswered(&self) -> Option<u64> {
        self.keepalives.lock().unanswered.keys().next().copied()
    }

    /// The number of sessions that will share the next keepalive.
    #[cfg(test)]
    pub(crate) fn waiting(&self) -> usize {
        self.keepalives.lock().waiting.len()
    }

    /// Whether sessions are waiting and another keepalive may be sent.
    pub(crate) fn is_due(&self) -> bool {
        let keepalives = self.keepalives.lock();
        keepalives.may_send() && !keepalives.waiting.is_empty()
    }

    /// Creates a keepalive for all waiting sessions. An empty one still checks that the leader is alive. Returns
    /// `None` while too many are in flight.
    pub(crate) fn next(&self) -> Option<peer::Touch> {
        let mut keepalives = self.keepalives.lock();
        if !keepalives.may_send() {
            return None;
        }
        keepalives.last_number += 1;
        let number = keepalives.last_number;
        let tickets = std::mem::take(&mut keepalives.waiting);
        let sessions = tickets.keys().map(|session| session.0).collect();
        keepalives.unanswered.insert(number, tickets);
        Some(peer::Touch { number, sessions })
    }

    /// Completes keepalive `number`: the leader renewed all of its sessions except those in `lapsed`.
    pub(crate) fn answered(&self, number: u64, commit_index: u64, lapsed: &[u64]) {
        let mut keepalives = self.keepalives.lock();
        // Ignore a late response from an earlier stream: its sessions were requeued for a later keepalive.
        let Some(tickets) = keepalives.unanswered.remove(&number) else { return };
        drop(keepalives);
        let lapsed: HashSet<u64> = lapsed.iter().copied().collect();
        for (session, tickets) in tickets {
            let answer = if lapsed.contains(&session.0) { Err(KeepaliveError::Lapsed) } else { Ok(commit_index) };
            for ticket in tickets {
                // The caller may have dropped its future; the session is renewed anyway.
                let _ = ticket.send(answer);
            }
        }
    }

    /// Requeues the sessions of all keepalives in flight, so that they are sent on a new stream.
    pub(crate) fn rewind(&self) {
        let mut keepalives = self.keepalives.lock();
        for tickets in std::mem::take(&mut keepalives.unanswered).into_values() {
            for (session, mut tickets) in tickets {
                tickets.retain(|ticket| !ticket.is_closed());
                keepalives.waiting.entry(session).or_default().append(&mut tickets);
            }
        }
    }

    /// Resolves when the set of waiting sessions becomes non-empty.
    ///
    /// Cancel safe.
    pub(crate) async fn woken(&self) {
        self.wake.notified().await;
    }

    /// Fails all current and future renewals with [`KeepaliveError::Stopped`].
    pub(crate) fn close(&self) {
        let mut keepalives = self.keepalives.lock();
        keepalives.closed = true;
        let all = (std::mem::take(&mut keepalives.waiting), std::mem::take(&mut keepalives.unanswered));
        drop(keepalives);
        drop(all);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn renewals_share_the_next_keepalive_while_too_many_are_in_flight() {
        let pending = PendingKeepalives::default();
        let first = pending.touch(SessionId(1));
        let sent = pending.next().unwrap();
        assert_eq!(std::iter::from_fn(|| pending.next()).count(), UNANSWERED_MAX - 1);
        let second = pending.touch(SessionId(2));
        let third = pending.touch(SessionId(3));

        assert!(pending.next().is_none());
        pending.answered(sent.number, 7, &[]);

        assert_eq!(first.now_or_never(), Some(Ok(7)));
        let mut next = pending.next().unwrap();
        next.sessions.sort_unstable();
        assert_eq!(next.sessions, [2, 3]);
        pending.answered(next.number, 7, &[3]);
        assert_eq!(second.now_or_never(), Some(Ok(7)));
        assert_eq!(third.now_or_never(), Some(Err(KeepaliveError::Lapsed)));
    }

    #[test]
    fn keepalive_is_resent_on_a_new_stream_and_late_response_ignored() {
        let pending = PendingKeepalives::default();
        let touched = pending.touch(SessionId(1));
        let lost = pending.next().unwrap();

        pending.rewind();
        let again = pending.next().unwrap();
        pending.answered(lost.number, 7, &[]);

        assert_eq!(again.sessions, [1]);
        pending.answered(again.number, 7, &[]);
        assert_eq!(touched.now_or_never(), Some(Ok(7)));
    }

    #[test]
    fn session_is_renewed_even_if_the_future_is_dropped() {
        let pending = PendingKeepalives::default();
        drop(pending.touch(SessionId(1)));

        assert_eq!(pending.next().unwrap().sessions, [1]);
        pending.rewind();
        assert_eq!(pending.next().unwrap().sessions, [1]);
    }

    #[test]
    fn close_fails_pending_and_later_renewals() {
        let pending = PendingKeepalives::default();
        let before = pending.touch(SessionId(1));

        pending.close();

        assert_eq!(before.now_or_never(), Some(Err(KeepaliveError::Stopped)));
        assert_eq!(pending.touch(SessionId(1)).now_or_never(), Some(Err(KeepaliveError::Stopped)));
    }
}
