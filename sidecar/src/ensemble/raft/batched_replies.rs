//! Briefly delays redundant AppendEntries replies, so that they share a packet with the next useful one.
//!
//! The leader announces a new commit index in a request without entries, and the reply repeats the follower's match
//! index. Sending it alone would cost both members a wake-up and a packet per write, so it waits for the next reply
//! with a new index. The wait is short, because the reply also shows that the follower is alive.

use std::{
    collections::VecDeque,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use futures_util::{Stream, StreamExt};
use openraft::raft::AppendResult;
use tokio::time::{Sleep, sleep};

use crate::ensemble::codec::types::{LogId, Types};

/// The longest delay of a redundant request or reply. It is far below the leader lease, which the reply may renew.
pub(crate) const HOLD: Duration = Duration::from_millis(5);

/// The maximum number of delayed replies.
pub(crate) const HELD_MAX: usize = 16;

/// Delays the replies of `inner` that repeat the previous one, and preserves their order. The stream closes after a rejection.
pub(crate) struct BatchedReplies<S> {
    inner: S,
    /// The last matched log id that `inner` reported.
    last: Option<Option<LogId>>,
    held: VecDeque<AppendResult<Types>>,
    /// The timer that runs while replies are held.
    hold: Option<Pin<Box<Sleep>>>,
    /// Whether the held replies are being flushed.
    releasing: bool,
    /// Whether `inner` has reported a conflict or a higher vote, after which the leader starts a new stream.
    is_rejected: bool,
}

impl<S> BatchedReplies<S> {
    pub(crate) fn new(inner: S) -> Self {
        Self { inner, last: None, held: VecDeque::new(), hold: None, releasing: false, is_rejected: false }
    }

    fn is_redundant(&mut self, reply: &AppendResult<Types>) -> bool {
        let Ok(matched) = reply else { return false };
        self.last.replace(*matched) == Some(*matched)
    }
}

impl<S, E> Stream for BatchedReplies<S>
where
    S: Stream<Item = Result<AppendResult<Types>, E>> + Unpin,
{
    type Item = Result<AppendResult<Types>, E>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        loop {
            if this.releasing {
                if let Some(reply) = this.held.pop_front() {
                    return Poll::Ready(Some(Ok(reply)));
                }
                this.releasing = false;
                this.hold = None;
            }
            if this.is_rejected {
                return Poll::Ready(None);
            }
            match this.inner.poll_next_unpin(context) {
                Poll::Ready(Some(Ok(reply))) => {
                    this.releasing = !this.is_redundant(&reply) || this.held.len() + 1 >= HELD_MAX;
                    this.is_rejected = reply.is_err();
                    this.held.push_back(reply);
                }
                // Drop the held replies: they are redundant, and the stream is closing.
                Poll::Ready(end) => return Poll::Ready(end),
                Poll::Pending if this.held.is_empty() => return Poll::Pending,
                Poll::Pending => {
                    let hold = this.hold.get_or_insert_with(|| Box::pin(sleep(HOLD)));
                    ready!(hold.as_mut().poll(context));
                    this.releasing = true;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use openraft::raft::AppendError;
    use tokio::{sync::mpsc, time::Instant};
    use tokio_stream::wrappers::ReceiverStream;

    use super::*;
    use crate::ensemble::codec::log_id_of;

    type Reply = Result<AppendResult<Types>, ()>;

    fn matched(index: u64) -> Reply {
        Ok(Ok(Some(log_id_of(1, index))))
    }

    fn replies() -> (mpsc::Sender<Reply>, BatchedReplies<ReceiverStream<Reply>>) {
        let (sender, receiver) = mpsc::channel(100);
        (sender, BatchedReplies::new(ReceiverStream::new(receiver)))
    }

    #[tokio::test(start_paused = true)]
    async fn new_match_index_flushes_the_held_replies() {
        let (sender, mut replies) = replies();
        for index in [7, 7, 7, 8] {
            sender.send(matched(index)).await.unwrap();
        }

        for index in [7, 7, 7, 8] {
            assert_eq!(replies.next().now_or_never(), Some(Some(matched(index))));
        }
        assert_eq!(replies.next().now_or_never(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn redundant_reply_is_delayed_by_the_hold_time() {
        let (sender, mut replies) = replies();
        sender.send(matched(7)).await.unwrap();
        sender.send(matched(7)).await.unwrap();
        assert_eq!(replies.next().await, Some(matched(7)));
        assert_eq!(replies.next().now_or_never(), None);

        let asked = Instant::now();
        assert_eq!(replies.next().await, Some(matched(7)));

        assert!(asked.elapsed() >= HOLD && asked.elapsed() < HOLD * 2, "{:?}", asked.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn replies_are_flushed_at_the_hold_limit() {
        let (sender, mut replies) = replies();
        for _ in 0..=HELD_MAX {
            sender.send(matched(7)).await.unwrap();
        }

        for _ in 0..=HELD_MAX {
            assert_eq!(replies.next().now_or_never(), Some(Some(matched(7))));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn replies_end_after_a_rejection() {
        let (sender, mut replies) = replies();
        let conflict = || Ok(Err(AppendError::Conflict { log_id: log_id_of(1, 7), hint: None }));
        sender.send(conflict()).await.unwrap();
        sender.send(matched(8)).await.unwrap();

        assert_eq!(replies.next().now_or_never(), Some(Some(conflict())));
        assert_eq!(replies.next().now_or_never(), Some(None));
    }

    #[tokio::test(start_paused = true)]
    async fn errors_and_end_of_stream_are_not_delayed() {
        let (sender, mut replies) = replies();
        sender.send(matched(7)).await.unwrap();
        sender.send(Err(())).await.unwrap();
        drop(sender);

        assert_eq!(replies.next().now_or_never(), Some(Some(matched(7))));
        assert_eq!(replies.next().now_or_never(), Some(Some(Err(()))));
        assert_eq!(replies.next().now_or_never(), Some(None));
    }
}
