//! Connections to a peer that are made during an election, for the streams that follow it. Afterwards the first write would wait for
//! their round trips and handshakes.
//!
//! Task: one for each connection, until it is taken or its time is over.

use std::{io, time::Duration};

use parking_lot::Mutex;
use quorate_tls::Stream;
use tokio::{
    sync::oneshot,
    time::{Instant, timeout_at},
};
use tokio_util::task::AbortOnDropHandle;

use super::socket::{PeerConnector, PeerIo};

/// Those of the last election that nobody has taken.
#[derive(Debug, Default)]
pub(super) struct EarlyConnections(Mutex<Vec<Early>>);

#[derive(Debug)]
struct Early {
    /// Later the peer may have closed it.
    good_until: Instant,
    /// Dropped to take it.
    untaken: oneshot::Sender<()>,
    connecting: AbortOnDropHandle<io::Result<PeerIo<Stream>>>,
}

impl EarlyConnections {
    pub(super) fn begin(&self, connector: &PeerConnector, count: usize, good_for: Duration) {
        let good_until = Instant::now() + good_for;
        let begin = |connector: PeerConnector| {
            let (untaken, taken) = oneshot::channel();
            let connecting = tokio::spawn(async move {
                let connection = connector.connect().await?;
                _ = timeout_at(good_until, taken).await?;
                Ok(connection)
            });
            Early { good_until, untaken, connecting: AbortOnDropHandle::new(connecting) }
        };
        *self.0.lock() = std::iter::repeat_n(connector.clone(), count).map(begin).collect();
    }

    pub(super) fn close(&self) {
        self.0.lock().clear();
    }

    /// One of them, or else a new one. Cancel safe: it is closed.
    pub(super) async fn take_or_connect(&self, connector: &PeerConnector) -> io::Result<PeerIo<Stream>> {
        let early = self.0.lock().pop().filter(|early| Instant::now() < early.good_until);
        if let Some(Early { untaken, connecting, .. }) = early {
            drop(untaken);
            if let Ok(Ok(connection)) = connecting.await {
                return Ok(connection);
            }
        }
        connector.connect().await
    }
}

#[cfg(test)]
mod tests {
    use quorate_tree::MemberId;
    use tokio::{io::AsyncReadExt, net::TcpListener, time::timeout};

    use super::*;
    use crate::ensemble::{config::Timing, peers::socket::PeerSockets};

    #[tokio::test]
    async fn an_early_connection_is_taken_once_and_only_in_its_time() {
        let long = Duration::from_secs(120);
        for good_for in [long, Duration::ZERO] {
            let (listener, early) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), EarlyConnections::default());
            let sockets = PeerSockets::new(Default::default(), None, Timing::of(long), None);
            early.begin(&sockets.connector(MemberId(2), &[listener.local_addr().unwrap().to_string()]), 1, good_for);
            let _accepted = listener.accept().await.unwrap();
            let nowhere = sockets.connector(MemberId(2), &["127.0.0.1:0".into()]);

            assert_eq!(early.take_or_connect(&nowhere).await.is_ok(), good_for == long);
            assert!(early.take_or_connect(&nowhere).await.is_err());
        }
    }

    #[tokio::test]
    async fn a_connection_that_nobody_takes_is_closed_when_its_time_is_over() {
        let long = Duration::from_secs(60);
        let (listener, early) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), EarlyConnections::default());
        let sockets = PeerSockets::new(Default::default(), None, Timing::of(long), None);
        let connector = sockets.connector(MemberId(2), &[listener.local_addr().unwrap().to_string()]);

        early.begin(&connector, 1, Duration::from_millis(1));

        let (mut accepted, _) = listener.accept().await.unwrap();
        assert_eq!(timeout(long, accepted.read(&mut [0])).await.unwrap().unwrap(), 0);
    }
}
