//! Briefly delays AppendEntries requests without entries, so that they share a packet with the next request.
//!
//! openraft sends each follower an empty request as soon as the commit index advances. Under load, the next entry is
//! proposed right afterwards. Sending both requests together costs both members one packet and one wake-up instead of
//! two. An empty request therefore yields to the tasks that are ready to run, which also lets this member respond to
//! its own clients first. It does not wait for a timer, which would delay every write through a follower.
//!
//! The exception is a follower that [commits the entry early](super::early_commits), and so learns nothing from the
//! request. That request is held for up to [`HOLD`], and dropped if another follows. Otherwise it is sent, because the
//! follower may have been unable to commit early, for example during a change of membership.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use futures_util::{FutureExt, Stream, StreamExt, future::BoxFuture, stream::Fuse};
use openraft::raft::{AppendEntriesRequest, AppendResult};
use parking_lot::Mutex;
use quorate_proto::peer;
use tokio::{task::yield_now, time::sleep};

use super::batched_replies::HOLD;
use crate::ensemble::codec::{
    log_id_to_proto,
    types::{LogId, Types},
};

type Request = AppendEntriesRequest<Types>;

/// Delays the requests without entries, and drops the redundant ones that a later request replaces.
pub(crate) struct BatchedCommits<S, F> {
    inner: Fuse<S>,
    /// Whether the follower commits this entry early.
    commits_early: F,
    held: Option<Held>,
    /// The request that arrived while another was held. It is yielded next.
    next: Option<Request>,
}

/// A request without entries.
struct Held {
    request: Request,
    /// The delay ends when this worker thread is idle or has polled 61 other tasks (Tokio's event interval), or on any
    /// other wake-up. By then, the leader has usually proposed the next entry.
    pause: BoxFuture<'static, ()>,
    /// Whether the follower commits early, so that a timer has replaced that delay.
    is_redundant: bool,
}

/// What the leader knows about a follower's early commits.
pub(crate) struct EarlyCommitTracker {
    /// The last entry that the leader has reported to the follower as durable.
    reported: Arc<Mutex<Option<peer::LogId>>>,
    /// The last entry that the follower has acknowledged.
    matched: Mutex<Option<LogId>>,
}

impl<S: Stream, F: Fn(&LogId) -> bool> BatchedCommits<S, F> {
    pub(crate) fn new(inner: S, commits_early: F) -> Self {
        Self { inner: inner.fuse(), commits_early, held: None, next: None }
    }

    /// Yields the held request once its delay is over.
    fn poll_pause(&mut self, cx: &mut Context<'_>) -> Poll<Option<Request>> {
        let Some(held) = &mut self.held else { return Poll::Pending };
        ready!(held.pause.poll_unpin(cx));
        if !held.is_redundant && held.request.leader_commit.as_ref().is_some_and(&self.commits_early) {
            held.is_redundant = true;
            held.pause = sleep(HOLD).boxed();
            ready!(held.pause.poll_unpin(cx));
        }
        Poll::Ready(self.held.take().map(|held| held.request))
    }
}

impl<S: Stream<Item = Request> + Unpin, F: Fn(&LogId) -> bool + Unpin> Stream for BatchedCommits<S, F> {
    type Item = Request;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        if let Some(next) = this.next.take() {
            return Poll::Ready(Some(next));
        }
        loop {
            let request = match this.inner.poll_next_unpin(cx) {
                Poll::Ready(Some(request)) => request,
                Poll::Ready(None) => return Poll::Ready(this.held.take().map(|held| held.request)),
                Poll::Pending => return this.poll_pause(cx),
            };
            if let Some(held) = this.held.take().filter(|held| !held.is_redundant) {
                this.next = Some(request);
                return Poll::Ready(Some(held.request));
            }
            if !request.entries.is_empty() {
                return Poll::Ready(Some(request));
            }
            this.held = Some(Held { request, pause: yield_now().boxed(), is_redundant: false });
        }
    }
}

impl EarlyCommitTracker {
    pub(crate) fn new(reported: Arc<Mutex<Option<peer::LogId>>>) -> Arc<Self> {
        Arc::new(Self { reported, matched: Mutex::default() })
    }

    /// Records the follower's reply to a request.
    pub(crate) fn observe(&self, result: &AppendResult<Types>) {
        *self.matched.lock() = result.as_ref().ok().copied().flatten();
    }

    /// Whether `entry` is both the last that the follower has acknowledged and the last that was reported to it. After a
    /// later report, the follower would wait for its disk.
    pub(crate) fn is_at(&self, entry: &LogId) -> bool {
        *self.matched.lock() == Some(*entry) && *self.reported.lock() == Some(log_id_to_proto(entry))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use openraft::EntryPayload;
    use tokio::sync::mpsc;
    use tokio_stream::wrappers::ReceiverStream;

    use super::*;
    use crate::ensemble::codec::{
        log_id_of,
        types::{Entry, Vote},
    };

    fn request(commit: u64, entries: u64) -> AppendEntriesRequest<Types> {
        let entry = |index| Entry { log_id: log_id_of(1, index), payload: EntryPayload::Blank };
        AppendEntriesRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: None,
            leader_commit: Some(log_id_of(1, commit)),
            entries: (1..=entries).map(entry).collect(),
        }
    }

    /// The commit index and the number of entries in a request.
    fn summary(request: AppendEntriesRequest<Types>) -> (u64, usize) {
        (request.leader_commit.unwrap().index, request.entries.len())
    }

    /// The entry that the follower commits early.
    const EARLY: u64 = 20;

    fn requests() -> (mpsc::Sender<Request>, impl Stream<Item = Request> + Unpin) {
        let (sender, receiver) = mpsc::channel(10);
        (sender, BatchedCommits::new(ReceiverStream::new(receiver), |entry| entry.index == EARLY))
    }

    #[quorate_testkit::test]
    async fn next_request_replaces_the_announcement_of_an_early_commit() {
        for next in [(EARLY, 2), (EARLY + 1, 0)] {
            let (sender, mut requests) = requests();
            sender.send(request(EARLY, 0)).await.unwrap();
            // The second poll starts the timer.
            for _ in 0..3 {
                assert!(requests.next().now_or_never().is_none());
            }

            sender.send(request(next.0, next.1 as u64)).await.unwrap();

            assert_eq!(requests.next().await.map(summary), Some(next));
        }
    }

    #[test]
    fn follower_commits_early_only_the_entry_that_it_has_acknowledged_and_was_reported() {
        let commits_early = |matched: u64, reported: Option<LogId>| {
            let tracker = EarlyCommitTracker::new(Arc::new(Mutex::new(reported.as_ref().map(log_id_to_proto))));
            tracker.observe(&Ok(Some(log_id_of(2, matched))));
            tracker.is_at(&log_id_of(2, 7))
        };

        assert!(commits_early(7, Some(log_id_of(2, 7))));
        assert!(!commits_early(6, Some(log_id_of(2, 7))), "its disk is slower than the quorum's");
        assert!(!commits_early(7, Some(log_id_of(2, 8))), "it waits for a later entry");
        assert!(!commits_early(7, Some(log_id_of(1, 7))), "the report is from another term");
        assert!(!commits_early(7, None), "five voters get no reports");
    }

    #[quorate_testkit::test]
    async fn early_commit_is_still_announced_if_nothing_follows() {
        let (sender, mut requests) = requests();
        sender.send(request(EARLY, 0)).await.unwrap();

        assert_eq!(requests.next().await.map(summary), Some((EARLY, 0)));
    }

    #[quorate_testkit::test]
    async fn empty_request_is_sent_without_waiting_for_a_timer() {
        let (sender, mut requests) = requests();
        sender.send(request(7, 0)).await.unwrap();

        assert_eq!(requests.next().await.map(summary), Some((7, 0)));
    }

    #[quorate_testkit::test]
    async fn empty_request_is_batched_with_the_next_entries() {
        let (sender, mut requests) = requests();
        sender.send(request(7, 0)).await.unwrap();
        let proposing = tokio::spawn(async move {
            // Run a chain of tasks, like the ones between a commit and the next proposal.
            for _ in 0..10 {
                tokio::spawn(async {}).await.unwrap();
            }
            sender.send(request(7, 2)).await.unwrap();
            sender
        });

        assert_eq!(requests.next().await.map(summary), Some((7, 0)));
        assert!(proposing.is_finished(), "the empty request did not yield to ready tasks");
        let mut cx = Context::from_waker(std::task::Waker::noop());
        assert_eq!(requests.poll_next_unpin(&mut cx).map(|next| next.map(summary)), Poll::Ready(Some((7, 2))));
        assert!(requests.poll_next_unpin(&mut cx).is_pending());
    }

    #[quorate_testkit::test]
    async fn held_request_is_sent_when_the_stream_ends() {
        let sent = [request(1, 1), request(1, 0), request(2, 0), request(2, 1), request(3, 0)];
        // Like openraft's stream, this one must not be polled after it has ended.
        let sent = stream::unfold(sent.into_iter(), |mut rest| async { rest.next().map(|request| (request, rest)) });

        let given: Vec<_> = BatchedCommits::new(Box::pin(sent), |_| false).map(summary).collect().await;

        assert_eq!(given, [(1, 1), (1, 0), (2, 0), (2, 1), (3, 0)]);
    }
}
