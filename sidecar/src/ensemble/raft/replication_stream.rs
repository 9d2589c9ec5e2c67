//! The connection on which the leader replicates the log to one follower.
//!
//! A new leader probes for the end of a follower's log. openraft opens a stream for each probe, and commits nothing in
//! the meantime. A stream whose requests have all been answered therefore passes its connection on to the
//! next one.

use std::{
    fmt,
    sync::Arc,
    task::{Poll, ready},
};

use futures_util::{
    Stream, StreamExt,
    stream::{self, BoxStream},
};
use parking_lot::Mutex;
use quorate_proto::peer::{AppendReply, AppendRequest, StreamKind, append_reply};
use tonic::Status;

use crate::ensemble::peers::{
    link::{LinkError, PeerLink},
    socket::PeerIo,
    stream::PeerStream,
};

type Connection = PeerStream<PeerIo<quorate_tls::Stream>, BoxStream<'static, AppendRequest>, AppendReply>;

/// Holds the idle connection between two streams, with the id of the follower's disk.
#[derive(Default)]
pub(super) struct ReplicationStream(Arc<Mutex<Option<(Connection, u64)>>>);

#[derive(Default, PartialEq)]
struct Sent {
    requests: u64,
    is_all: bool,
}

impl ReplicationStream {
    /// Streams `requests` to the peer's disk, and returns the replies. Cancel safe: cancellation closes the connection.
    pub(super) async fn exchange<S: Stream<Item = AppendRequest> + Send + Unpin + 'static>(
        &self,
        link: &PeerLink,
        disk_id: u64,
        requests: S,
    ) -> Result<impl Stream<Item = Result<AppendReply, Status>> + use<S>, LinkError> {
        let sent = Arc::<Mutex<Sent>>::default();
        let kept = self.0.clone();
        let requests = counted(requests, sent.clone()).boxed();
        let left = kept.lock().take().filter(|(_, leads_to)| *leads_to == disk_id);
        let mut connection = Some(match left {
            Some((mut connection, _)) => {
                connection.set_outgoing(requests);
                connection
            }
            None => link.exchange(StreamKind::Append, disk_id, requests).await?,
        });
        // Count only successful replies: after any other reply, the follower closes the connection.
        let mut matched = 0;
        Ok(stream::poll_fn(move |cx| {
            let Some(open) = &mut connection else { return Poll::Ready(None) };
            let reply = open.poll_next_unpin(cx);
            match &reply {
                Poll::Ready(Some(Ok(AppendReply { result: Some(append_reply::Result::Matched(_)), .. }))) => {
                    matched += 1
                }
                Poll::Pending if *sent.lock() == (Sent { requests: matched, is_all: true }) => {
                    open.set_outgoing(stream::pending().boxed());
                    *kept.lock() = connection.take().map(|connection| (connection, disk_id));
                    return Poll::Ready(None);
                }
                // openraft polls a stream to its end, even after an error.
                Poll::Ready(Some(Err(_))) => connection = None,
                _ => {}
            }
            reply
        }))
    }
}

/// Counts the requests, and stays pending after the last one to keep the connection open. It ends only if there was no
/// request at all, because openraft would otherwise open the next stream in a busy loop.
fn counted<S: Stream + Unpin>(requests: S, sent: Arc<Mutex<Sent>>) -> impl Stream<Item = S::Item> {
    let mut requests = requests.fuse();
    stream::poll_fn(move |cx| {
        let request = ready!(requests.poll_next_unpin(cx));
        let mut sent = sent.lock();
        sent.requests += u64::from(request.is_some());
        sent.is_all = request.is_none() && sent.requests > 0;
        if sent.is_all { Poll::Pending } else { Poll::Ready(request) }
    })
}

impl fmt::Debug for ReplicationStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplicationStream").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt;
    use quorate_proto::peer::{LogId, Matched};
    use quorate_tree::MemberId;
    use tokio::{
        net::{TcpListener, TcpStream},
        time::timeout,
    };

    use super::*;
    use crate::ensemble::{
        config::Timing,
        identity::{handshake::tests::identity, registered_disks::RegisteredDisks},
        peers::{socket::PeerSockets, stream::Caller},
    };

    const TIMEOUT: Duration = Duration::from_secs(60);

    /// A link to a follower with an empty log. Its replies carry the number of their connection in `promise_ms`.
    async fn link() -> PeerLink {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            for number in 1..=u32::MAX {
                tokio::spawn(follow(listener.accept().await.unwrap().0, number));
            }
        });
        let identity = Arc::new(identity(1, &[(1, "a:1"), (2, &address)], 0));
        let timing = Timing::of(TIMEOUT * 2);
        let disks = Arc::new(RegisteredDisks::new(identity.known().clone()));
        let sockets = PeerSockets::new(Default::default(), None, timing, None);
        PeerLink::new(MemberId(2), &[address], identity, disks, &sockets, timing)
    }

    async fn follow(socket: TcpStream, number: u32) -> std::io::Result<()> {
        let (replies, requests) = Caller::read(socket, TIMEOUT).await?.accept::<AppendReply, AppendRequest>().await?;
        let reply = |request: AppendRequest| {
            let matched = append_reply::Result::Matched(Matched::default());
            AppendReply {
                result: Some(request.prev.map_or(matched, append_reply::Result::Conflict)),
                promise_ms: number,
                ..Default::default()
            }
        };
        requests.map(|request| request.map(reply)).forward(replies).await
    }

    /// Sends two requests that match the follower's log, and returns the number of the connection of each reply.
    async fn connections(log: &ReplicationStream, link: &PeerLink, disk_id: u64) -> Vec<u32> {
        let requests = stream::repeat(AppendRequest::default()).take(2);
        let replies = log.exchange(link, disk_id, requests).await.unwrap();
        timeout(TIMEOUT, replies.map(|reply| reply.unwrap().promise_ms).collect()).await.unwrap()
    }

    #[quorate_testkit::test]
    async fn fully_acknowledged_stream_passes_its_connection_to_the_next() {
        let log = ReplicationStream::default();
        let link = link().await;

        assert_eq!(connections(&log, &link, 7).await, [1, 1]);
        assert_eq!(connections(&log, &link, 7).await, [1, 1]);
    }

    #[quorate_testkit::test]
    async fn connection_is_not_reused_for_another_disk() {
        let log = ReplicationStream::default();
        let link = link().await;

        assert_eq!(connections(&log, &link, 7).await, [1, 1]);
        assert_eq!(connections(&log, &link, 8).await, [2, 2]);
    }

    #[quorate_testkit::test]
    async fn a_connection_is_not_kept_after_a_conflict() {
        let log = ReplicationStream::default();
        let link = link().await;
        let request = AppendRequest { prev: Some(LogId::default()), ..Default::default() };
        let mut replies = log.exchange(&link, 7, stream::iter([request])).await.unwrap();

        let reply = timeout(TIMEOUT, replies.next()).await.unwrap().unwrap().unwrap();

        assert!(matches!(reply.result, Some(append_reply::Result::Conflict(_))));
        assert!(replies.next().now_or_never().is_none(), "the stream stays open until the follower closes it");
        drop(replies);
        assert_eq!(connections(&log, &link, 7).await, [2, 2]);
    }
}
