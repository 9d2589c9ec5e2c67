//! Briefly delays AppendEntries requests without entries, so that they share a packet with the next request.
//!
//! openraft sends each follower an empty request as soon as the commit index advances. Under load, the next entry is
//! proposed right afterwards. Sending both requests together costs both members one packet and one wake-up instead of
//! two. An empty request therefore yields to the tasks that are ready to run, which also lets this member respond to
//! its own clients first. It never waits for a timer, which would delay every write through a follower.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use futures_util::{Stream, StreamExt, stream::Fuse};
use openraft::raft::AppendEntriesRequest;
use tokio::task::yield_now;

use crate::ensemble::codec::types::Types;

/// Delays the requests without entries. Every request is still yielded, in order.
pub(crate) struct BatchedCommits<S> {
    inner: Fuse<S>,
    held: Option<AppendEntriesRequest<Types>>,
    /// The request that arrived while another was held. It is yielded next.
    next: Option<AppendEntriesRequest<Types>>,
    /// The delay of the held request. It ends when this worker thread is idle or has polled 61 other tasks (Tokio's
    /// event interval), or on any other wake-up. By then, the leader has usually proposed the next entry.
    pause: Pin<Box<dyn Future<Output = ()> + Send>>,
}

impl<S: Stream> BatchedCommits<S> {
    pub(crate) fn new(inner: S) -> Self {
        Self { inner: inner.fuse(), held: None, next: None, pause: Box::pin(std::future::ready(())) }
    }

    /// Yields the held request once its delay is over.
    fn poll_pause(&mut self, cx: &mut Context<'_>) -> Poll<Option<AppendEntriesRequest<Types>>> {
        self.pause.as_mut().poll(cx).map(|()| self.held.take())
    }
}

impl<S: Stream<Item = AppendEntriesRequest<Types>> + Unpin> Stream for BatchedCommits<S> {
    type Item = AppendEntriesRequest<Types>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        if let Some(next) = this.next.take() {
            return Poll::Ready(Some(next));
        }
        match this.inner.poll_next_unpin(cx) {
            Poll::Ready(Some(request)) => match this.held.take() {
                Some(held) => {
                    this.next = Some(request);
                    Poll::Ready(Some(held))
                }
                None if request.entries.is_empty() => {
                    this.held = Some(request);
                    this.pause = Box::pin(yield_now());
                    this.poll_pause(cx)
                }
                None => Poll::Ready(Some(request)),
            },
            Poll::Ready(None) => Poll::Ready(this.held.take()),
            Poll::Pending if this.held.is_none() => Poll::Pending,
            Poll::Pending => this.poll_pause(cx),
        }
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

    fn requests()
    -> (mpsc::Sender<AppendEntriesRequest<Types>>, BatchedCommits<ReceiverStream<AppendEntriesRequest<Types>>>) {
        let (sender, receiver) = mpsc::channel(10);
        (sender, BatchedCommits::new(ReceiverStream::new(receiver)))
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

        let given: Vec<_> = BatchedCommits::new(Box::pin(sent)).map(summary).collect().await;

        assert_eq!(given, [(1, 1), (1, 0), (2, 0), (2, 1), (3, 0)]);
    }
}
