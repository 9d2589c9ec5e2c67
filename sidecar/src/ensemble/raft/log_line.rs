//! The connection on which a leader gives one follower the log.
//!
//! A new leader finds out how much a follower has by a binary search, and the Raft crate opens a stream for each step. Nothing is
//! committed meanwhile. So a stream that was answered to its end leaves its connection to the next one.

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

/// Between two streams it holds the connection, and the disk at its other end.
#[derive(Default)]
pub(super) struct LogLine(Arc<Mutex<Option<(Connection, u64)>>>);

#[derive(Default, PartialEq)]
struct Sent {
    requests: u64,
    is_all: bool,
}

impl LogLine {
    /// Sends these to a disk of the peer, and gives the replies. Cancel safe: the connection is closed.
    pub(super) async fn exchange<S: Stream<Item = AppendRequest> + Send + Unpin + 'static>(
        &self,
        link: &PeerLink,
        disk_id: u64,
        requests: S,
    ) -> Result<impl Stream<Item = Result<AppendReply, Status>> + use<S>, LinkError> {
        let (sent, kept) = (Arc::<Mutex<Sent>>::default(), self.0.clone());
        let requests = counted(requests, sent.clone()).boxed();
        let left = kept.lock().take().filter(|(_, leads_to)| *leads_to == disk_id);
        let mut connection = Some(match left {
            Some((mut connection, _)) => {
                connection.go_on_with(requests);
                connection
            }
            None => link.exchange(StreamKind::Append, disk_id, requests).await?,
        });
        // After any other reply the follower ends the stream.
        let mut matched = 0;
        Ok(stream::poll_fn(move |cx| {
            let Some(open) = &mut connection else { return Poll::Ready(None) };
            let reply = open.poll_next_unpin(cx);
            match &reply {
                Poll::Ready(Some(Ok(AppendReply { result: Some(append_reply::Result::Matched(_)), .. }))) => {
                    matched += 1
                }
                Poll::Pending if *sent.lock() == (Sent { requests: matched, is_all: true }) => {
                    open.go_on_with(stream::pending().boxed());
                    *kept.lock() = connection.take().map(|connection| (connection, disk_id));
                    return Poll::Ready(None);
                }
                _ => {}
            }
            reply
        }))
    }
}

/// It ends, and the connection with it, only if there is no request at all: the crate would begin the next stream without ever
/// having waited.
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

impl fmt::Debug for LogLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogLine").finish_non_exhaustive()
    }
}
