//! Linearizable reads that wait for the leader to confirm its commit index.
//!
//! A barrier is valid only for reads that arrived before it was sent. One is in flight at a time and later reads share
//! the next, unless the leader is far away.
//!
//! Limits: one ticket per waiting read, which the frontends limit, and [`UNANSWERED_MAX`] barriers.

use std::{collections::VecDeque, future::Future};

use parking_lot::Mutex;
use quorate_proto::peer;
use tokio::sync::{Notify, oneshot};

use crate::{
    clock::{Clock, Moment},
    ensemble::{distance::Distance, error::Stopped},
};

/// Barriers on their way to a leader that is far away, and back.
const UNANSWERED_MAX: usize = 16;

/// The reads that wait.
#[derive(Debug, Default)]
pub(crate) struct PendingBarriers {
    barriers: Mutex<Barriers>,
    wake: Notify,
}

#[derive(Debug, Default)]
struct Barriers {
    waiting: Vec<oneshot::Sender<u64>>,
    /// In the order of their numbers.
    unanswered: VecDeque<Unanswered>,
    last_number: u64,
    /// Of the leader; none before it has answered.
    distance: Option<Distance>,
    is_pipelined: bool,
    closed: bool,
}

#[derive(Debug)]
struct Unanswered {
    number: u64,
    sent_at: Moment,
    tickets: Vec<oneshot::Sender<u64>>,
}

impl Barriers {
    fn may_send(&self) -> bool {
        let is_far = self.is_pipelined || self.distance.is_some_and(Distance::is_far);
        self.unanswered.len() < if is_far { UNANSWERED_MAX } else { 1 }
    }
}

impl PendingBarriers {
    /// For an observer: if each barrier waited for the one before, the wait would double at every hop.
    pub(crate) fn pipelined() -> Self {
        Self { barriers: Mutex::new(Barriers { is_pipelined: true, ..Barriers::default() }), wake: Notify::new() }
    }

    /// The log index that a read from now on must see.
    pub(crate) fn wait(&self) -> impl Future<Output = Result<u64, Stopped>> + Send + 'static + use<> {
        let (ticket, answer) = oneshot::channel();
        let mut barriers = self.barriers.lock();
        if !barriers.closed {
            barriers.waiting.push(ticket);
        }
        drop(barriers);
        self.wake.notify_one();
        async move { answer.await.map_err(|_closed| Stopped) }
    }

    pub(crate) fn unanswered(&self) -> usize {
        self.barriers.lock().unanswered.len()
    }

    /// How many share the next one.
    #[cfg(test)]
    pub(crate) fn waiting(&self) -> usize {
        self.barriers.lock().waiting.len()
    }

    /// Whether a barrier can be sent for somebody.
    pub(crate) fn is_due(&self) -> bool {
        let barriers = self.barriers.lock();
        barriers.may_send() && !barriers.waiting.is_empty()
    }

    /// The next barrier, for all that wait. `None` if nobody waits, or too many are unanswered.
    pub(crate) fn next(&self) -> Option<peer::Barrier> {
        let mut barriers = self.barriers.lock();
        barriers.waiting.retain(|ticket| !ticket.is_closed());
        if !barriers.may_send() || barriers.waiting.is_empty() {
            return None;
        }
        barriers.last_number += 1;
        let number = barriers.last_number;
        let tickets = std::mem::take(&mut barriers.waiting);
        barriers.unanswered.push_back(Unanswered { number, sent_at: Clock::now(), tickets });
        Some(peer::Barrier { number })
    }

    /// The leader confirmed.
    pub(crate) fn answered(&self, number: u64, log_index: u64) {
        let mut barriers = self.barriers.lock();
        // The others are unanswered still: the leader may answer a later one first.
        let Some(at) = barriers.unanswered.iter().position(|unanswered| unanswered.number == number) else { return };
        let Some(Unanswered { sent_at, tickets, .. }) = barriers.unanswered.remove(at) else { return };
        let took = Clock::now().since(sent_at);
        barriers.distance.get_or_insert(Distance::new(took)).answered(took);
        drop(barriers);
        for ticket in tickets {
            // The reader may have given up.
            let _ = ticket.send(log_index);
        }
    }

    /// A new stream begins: what was unanswered must be asked again.
    pub(crate) fn rewind(&self) {
        let mut barriers = self.barriers.lock();
        let unanswered = std::mem::take(&mut barriers.unanswered);
        barriers.waiting.extend(unanswered.into_iter().flat_map(|unanswered| unanswered.tickets));
        barriers.distance = None;
    }

    /// Resolves when somebody began to wait since the last time.
    ///
    /// Cancel safe.
    pub(crate) async fn woken(&self) {
        self.wake.notified().await;
    }

    /// Nobody will be answered any more.
    pub(crate) fn close(&self) {
        let mut barriers = self.barriers.lock();
        barriers.closed = true;
        let all = (std::mem::take(&mut barriers.waiting), std::mem::take(&mut barriers.unanswered));
        drop(barriers);
        drop(all);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn reads_that_come_after_a_barrier_was_sent_wait_for_the_next() {
        let book = PendingBarriers::default();
        let first = book.wait();
        let sent = book.next().unwrap();
        let second = book.wait();

        book.answered(sent.number, 10);
        let next = book.next().unwrap();
        book.answered(next.number, 12);

        assert_eq!(first.now_or_never(), Some(Ok(10)));
        assert_eq!(second.now_or_never(), Some(Ok(12)));
    }

    #[test]
    fn reads_wait_for_no_other_barrier_if_the_leader_is_far_away() {
        let book = PendingBarriers::default();
        let far = Some(Distance::new(std::time::Duration::from_secs(1)));
        book.barriers.lock().distance = far;
        let reads = [0, 1].map(|_| (book.wait(), book.next().unwrap().number));
        let [(first, first_number), (second, second_number)] = reads;

        book.answered(second_number, 12);
        book.answered(first_number, 10);

        assert_eq!(first.now_or_never(), Some(Ok(10)));
        assert_eq!(second.now_or_never(), Some(Ok(12)));

        book.barriers.lock().distance = far;
        let mut waiting = Vec::new();
        let sent = std::iter::from_fn(|| {
            waiting.push(book.wait());
            book.next()
        });
        assert_eq!(sent.count(), UNANSWERED_MAX);
    }

    #[test]
    fn barrier_of_a_broken_stream_is_asked_again() {
        let book = PendingBarriers::default();
        let read = book.wait();
        let lost = book.next().unwrap();

        book.rewind();
        let again = book.next().unwrap();
        book.answered(lost.number, 3);
        book.answered(again.number, 7);

        assert_eq!(read.now_or_never(), Some(Ok(7)));
    }

    #[test]
    fn reads_that_gave_up_ask_for_nothing() {
        let book = PendingBarriers::default();

        drop(book.wait());

        assert!(book.next().is_none());
    }
}
