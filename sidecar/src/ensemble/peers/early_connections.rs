//! Opens peer connections in advance for the streams of a new leader, so that its first write does not wait for them.
//!
//! Plaintext connections are opened during the election. TLS handshakes would delay votes, so those are always ready.
//!
//! Tasks: one per connection, until the connection is taken, is closed by the peer, or expires.

use std::{io, time::Duration};

use parking_lot::Mutex;
use quorate_tls::Stream;
use tokio::{io::AsyncReadExt as _, sync::oneshot, time::timeout};
use tokio_util::task::AbortOnDropHandle;

use super::socket::{PeerConnector, PeerIo};

/// A pool of unused connections to one peer.
#[derive(Debug, Default)]
pub(super) struct EarlyConnections(Mutex<Vec<Early>>);

#[derive(Debug)]
struct Early {
    /// Dropping this makes the task return its connection.
    untaken: oneshot::Sender<()>,
    connecting: AbortOnDropHandle<io::Result<PeerIo<Stream>>>,
}

impl EarlyConnections {
    /// Starts connecting until the pool has `count` connections. Each is closed if it stays unused for `good_for`.
    pub(super) fn fill(&self, connector: &PeerConnector, count: usize, good_for: Duration) {
        let mut all = self.0.lock();
        all.retain(|early| !early.connecting.is_finished());
        while all.len() < count {
            let (untaken, taken) = oneshot::channel();
            let connecting = tokio::spawn(hold(connector.clone(), taken, good_for));
            all.push(Early { untaken, connecting: AbortOnDropHandle::new(connecting) });
        }
    }

    pub(super) fn close(&self) {
        self.0.lock().clear();
    }

    /// Takes a pooled connection, or opens a new one. Cancel safe: cancellation closes the connection.
    pub(super) async fn take_or_connect(&self, connector: &PeerConnector) -> io::Result<PeerIo<Stream>> {
        let early = std::iter::from_fn(|| self.0.lock().pop()).find(|early| !early.connecting.is_finished());
        if let Some(Early { untaken, connecting }) = early {
            drop(untaken);
            if let Ok(Ok(connection)) = connecting.await {
                return Ok(connection);
            }
        }
        connector.connect().await
    }
}

async fn hold(
    connector: PeerConnector,
    taken: oneshot::Receiver<()>,
    good_for: Duration,
) -> io::Result<PeerIo<Stream>> {
    let mut connection = connector.connect().await?;
    tokio::select! {
        biased;
        // The peer never sends first, so a completed read means that it closed the connection.
        _ = connection.read_u8() => return Err(io::ErrorKind::ConnectionAborted.into()),
        taken = timeout(good_for, taken) => drop(taken?),
    }
    Ok(connection)
}

#[cfg(test)]
mod tests {
    use quorate_tree::MemberId;
    use tokio::net::TcpListener;

    use super::*;
    use crate::ensemble::{config::Timing, peers::socket::PeerSockets};

    #[quorate_testkit::test]
    async fn fill_replaces_only_taken_or_closed_connections() {
        let long = Duration::from_secs(120);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let early = EarlyConnections::default();
        let sockets = PeerSockets::new(Default::default(), None, Timing::of(long), None);
        let connector = sockets.connector(MemberId(2), &[listener.local_addr().unwrap().to_string()]);
        let nowhere = sockets.connector(MemberId(2), &["127.0.0.1:0".into()]);
        early.fill(&connector, 2, Duration::MAX);
        let _kept = listener.accept().await.unwrap();
        let closed = listener.accept().await.unwrap();

        drop(closed);
        let has_finished = async || early.0.lock().iter().any(|early| early.connecting.is_finished());
        quorate_testkit::wait::eventually("the close is noticed", has_finished).await;
        early.fill(&connector, 2, Duration::MAX);
        early.fill(&nowhere, 2, Duration::MAX);

        for is_left in [true, true, false] {
            assert_eq!(early.take_or_connect(&nowhere).await.is_ok(), is_left);
        }
    }

    #[quorate_testkit::test]
    async fn unused_connection_is_closed_when_it_expires() {
        let long = Duration::from_secs(60);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let early = EarlyConnections::default();
        let sockets = PeerSockets::new(Default::default(), None, Timing::of(long), None);
        let connector = sockets.connector(MemberId(2), &[listener.local_addr().unwrap().to_string()]);

        early.fill(&connector, 1, Duration::from_millis(1));

        let (mut accepted, _) = listener.accept().await.unwrap();
        assert_eq!(timeout(long, accepted.read(&mut [0])).await.unwrap().unwrap(), 0);
    }
}
