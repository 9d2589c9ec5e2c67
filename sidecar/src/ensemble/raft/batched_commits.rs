//! Requests on a follower's log stream, of which those without entries wait a moment for company.
//!
//! The crate tells each follower how far the log is committed in a request without entries, as soon as it knows. Under
//! load the next entry is proposed right after that, and its request tells the same: sent together, they cost both
//! members one packet and one wake-up instead of two. So a request without entries lets whatever is ready to run here
//! go first, which also tells the clients of this member before the followers; it never waits for a timer.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use futures_util::{Stream, StreamExt, stream::Fuse};
use openraft::raft::AppendEntriesRequest;
use tokio::task::yield_now;

use crate::ensemble::codec::types::Types;

/// Holds back what has no entries. All is given, in its order.
pub(crate) struct BatchedCommits<S> {
    inner: Fuse<S>,
    held: Option<AppendEntriesRequest<Types>>,
    /// Came while another was held, and follows it.
    next: Option<AppendEntriesRequest<Types>>,
    /// Runs while one is held, and ends when this thread of the runtime has nothing else to do, or has done 61 other
    /// things: by then the entry is applied, mostly, and the leader's task has heard of it and proposed the next. Another
    /// wake-up ends it too.
    pause: Pin<Box<dyn Future<Output = ()> + Send>>,
}

impl<S: Stream> BatchedCommits<S> {
    pub(crate) fn new(inner: S) -> Self {
        Self { inner: inner.fuse(), held: None, next: None, pause: Box::pin(std::future::ready(())) }
    }

    /// What is held, once its pause is over.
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

    /// How far it says the log is committed, and with how many entries.
    fn said(request: AppendEntriesRequest<Types>) -> (u64, usize) {
        (request.leader_commit.unwrap().index, request.entries.len())
    }

    fn requests()
    -> (mpsc::Sender<AppendEntriesRequest<Types>>, BatchedCommits<ReceiverStream<AppendEntriesRequest<Types>>>) {
        let (sender, receiver) = mpsc::channel(10);
        (sender, BatchedCommits::new(ReceiverStream::new(receiver)))
    }

    #[tokio::test]
    async fn what_has_no_entries_goes_without_a_timer() {
        let (sender, mut requests) = requests();
        sender.send(request(7, 0)).await.unwrap();

        assert_eq!(requests.next().await.map(said), Some((7, 0)));
    }

    #[tokio::test]
    async fn what_has_no_entries_goes_along_with_what_is_proposed_meanwhile() {
        let (sender, mut requests) = requests();
        sender.send(request(7, 0)).await.unwrap();
        let proposing = tokio::spawn(async move {
            // One after the other, as the tasks between a commit and the next proposal.
            for _ in 0..10 {
                tokio::spawn(async {}).await.unwrap();
            }
            sender.send(request(7, 2)).await.unwrap();
            sender
        });

        assert_eq!(requests.next().await.map(said), Some((7, 0)));
        assert!(proposing.is_finished(), "it did not wait for what was ready to run");
        let mut cx = Context::from_waker(std::task::Waker::noop());
        assert_eq!(requests.poll_next_unpin(&mut cx).map(|next| next.map(said)), Poll::Ready(Some((7, 2))));
        assert!(requests.poll_next_unpin(&mut cx).is_pending());
    }

    #[tokio::test]
    async fn nothing_is_lost_at_the_end() {
        let sent = [request(1, 1), request(1, 0), request(2, 0), request(2, 1), request(3, 0)];
        // As the crate's: it must not be polled after its end.
        let sent = stream::unfold(sent.into_iter(), |mut rest| async { rest.next().map(|request| (request, rest)) });

        let given: Vec<_> = BatchedCommits::new(Box::pin(sent)).map(said).collect().await;

        assert_eq!(given, [(1, 1), (1, 0), (2, 0), (2, 1), (3, 0)]);
    }
}
