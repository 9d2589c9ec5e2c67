//! Accepts connections within the limits of a listener, and retries when `accept` fails.
//!
//! A connection beyond a limit is counted and closed, or briefly kept as an overflow connection. [`super::slots`]
//! describes which connections are evicted to admit new ones.

use std::{
    io,
    net::{Shutdown, SocketAddr},
    pin::Pin,
    sync::Arc,
};

use futures_util::{
    StreamExt as _,
    stream::{BoxStream, FuturesUnordered},
};
use quorate_common::Backoff;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};

use super::{
    address_limit::{AddressSlot, PerAddress},
    bind::{BindError, listen},
    caller_address::caller_address,
    connection::{Accepted, Connection, Counted},
    grpc::GrpcConnection,
    listener_tls::ListenerTls,
    slots::{ConnectionSlots, Occupancy, REJECTION_PAUSE},
};
use crate::{
    config::{Address, limits},
    telemetry::{LogThrottle, metrics::ListenerMetrics},
};

/// A bound socket that accepts connections within its limits.
#[derive(Debug)]
pub(crate) struct Listener {
    queue: AcceptQueue,
    /// Set if the listener has TLS.
    security: Option<Arc<ListenerTls>>,
    /// Connections whose TLS handshake is in progress.
    opening: FuturesUnordered<Pin<Box<dyn Future<Output = Option<Connection>> + Send>>>,
}

/// Accepts sockets and assigns slots to them.
#[derive(Debug)]
struct AcceptQueue {
    name: &'static str,
    socket: ListeningSocket,
    address: SocketAddr,
    slots: ConnectionSlots,
    per_address: PerAddress,
    address_warning: LogThrottle,
    metrics: ListenerMetrics,
    backoff: Backoff,
    /// A socket that waits for the slot of a connection that is being evicted.
    waiting: Option<(TcpStream, SocketAddr, Option<AddressSlot>)>,
}

/// A listening socket that frees its port when it is dropped.
#[derive(Debug)]
struct ListeningSocket(TcpListener);

impl Drop for ListeningSocket {
    fn drop(&mut self) {
        // Closing would not free the port while a child process between fork and exec shares the descriptor. Some systems
        // cannot shut down a listening socket, and free the port only at the child's exec.
        _ = SockRef::from(&self.0).shutdown(Shutdown::Both);
    }
}

/// The connection limits of a listener.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ListenerLimits {
    pub(crate) connections_max: usize,
    /// The limit per IP address, or 0 for no limit.
    pub(crate) connections_per_address_max: usize,
}

impl Listener {
    /// Listens on `address` as soon as it resolves to this host. `name` identifies the listener in logs, metrics and
    /// flags.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(crate) async fn bind(
        name: &'static str,
        address: &Address,
        bounds: ListenerLimits,
        metrics: ListenerMetrics,
    ) -> Result<Self, BindError> {
        let socket = listen(name, address).await?;
        let local = socket.local_addr();
        let local = local.map_err(|source| BindError::Listen { door: name, address: address.clone(), source })?;
        let queue = AcceptQueue {
            name,
            socket: ListeningSocket(socket),
            address: local,
            slots: ConnectionSlots::new(name, bounds.connections_max, metrics.clone()),
            per_address: PerAddress::new(bounds.connections_per_address_max),
            address_warning: LogThrottle::default(),
            metrics,
            backoff: ACCEPT_BACKOFF,
            waiting: None,
        };
        Ok(Self { queue, security: None, opening: FuturesUnordered::new() })
    }

    /// Enables TLS.
    pub(crate) fn secured(mut self, security: ListenerTls) -> Self {
        self.queue.slots = self.queue.slots.with_provisional_slots();
        Self { security: Some(Arc::new(security)), ..self }
    }

    /// Briefly keeps up to `overflow_max` connections beyond the limit, so that they can receive an error or make cheap
    /// requests. See [`Caller::is_overflow`](super::Caller::is_overflow).
    pub(crate) fn with_overflow(mut self, overflow_max: usize) -> Self {
        self.queue.slots = self.queue.slots.with_overflow(overflow_max);
        self
    }

    /// Reserves half of the slots for authenticated connections.
    pub(crate) fn with_authentication(mut self) -> Self {
        self.queue.slots = self.queue.slots.with_authentication();
        self
    }

    /// A live view of how full the listener is.
    pub(crate) fn occupancy(&self) -> Occupancy {
        self.queue.slots.occupancy().clone()
    }

    /// The bound address, including a port that the system chose.
    pub(crate) fn address(&self) -> SocketAddr {
        self.queue.address
    }

    /// The connection metrics of this listener.
    pub(crate) fn metrics(&self) -> &ListenerMetrics {
        &self.queue.metrics
    }

    /// Returns the next connection within the limits. TLS handshakes run concurrently.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(crate) async fn accept(&mut self) -> Connection {
        let Some(security) = &self.security else { return self.queue.take().await.into_plaintext() };
        loop {
            tokio::select! {
                biased;
                Some(opened) = self.opening.next(), if !self.opening.is_empty() => if let Some(connection) = opened {
                    return connection;
                },
                accepted = self.queue.take() => self.opening.push(Box::pin(accepted.open(security.clone()))),
            }
        }
    }

    /// The connections as an endless stream for tonic. A client must send the HTTP/2 preface in time, because the
    /// server's keepalive pings only start after it.
    pub(crate) fn into_incoming(self) -> BoxStream<'static, GrpcConnection> {
        futures_util::stream::unfold(self, |mut listener| async move {
            let connection = listener.accept().await;
            let caller = connection.caller();
            Some((GrpcConnection::new(caller, connection.opening_http2()), listener))
        })
        .boxed()
    }
}

impl AcceptQueue {
    async fn take(&mut self) -> Accepted {
        loop {
            if self.waiting.is_none() {
                self.waiting = self.next_caller().await;
                continue;
            }
            let slot = self.slots.take().await;
            let (stream, peer, address_slot) = self.waiting.take().expect("a connection is waiting");
            let Some(slot) = slot else {
                drop(stream);
                // Pause, so that a client that reconnects in a loop cannot take CPU time from admitted clients.
                tokio::time::sleep(REJECTION_PAUSE).await;
                continue;
            };
            if let Err(error) = prepare(&stream) {
                tracing::debug!(door = self.name, %peer, %error, "connection closed immediately after it was accepted");
                continue;
            }
            return Accepted { socket: stream, peer, counted: Counted::new(self.metrics.clone()), slot, address_slot };
        }
    }

    async fn next_caller(&mut self) -> Option<(TcpStream, SocketAddr, Option<AddressSlot>)> {
        let (stream, peer) = match self.socket.0.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                after_failed_accept(&mut self.backoff, self.name, &error, &self.metrics).await;
                return None;
            }
        };
        self.backoff.reset();
        let peer = caller_address(&stream, peer);
        let Some(address_slot) = self.per_address.take(peer.ip()) else {
            self.metrics.refused();
            if self.address_warning.is_due() {
                tracing::warn!(
                    door = self.name, %peer,
                    "per-address connection limit reached; closing new connections from this address (fix the client, \
                     or raise --connections-per-address)"
                );
            } else {
                tracing::debug!(door = self.name, %peer, "per-address connection limit reached");
            }
            return None;
        };
        Some((stream, peer, address_slot))
    }
}

/// Disables Nagle's algorithm and enables TCP keepalive.
fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let keepalive = TcpKeepalive::new().with_time(limits::KEEPALIVE_IDLE).with_interval(limits::KEEPALIVE_INTERVAL);
    SockRef::from(stream).set_tcp_keepalive(&keepalive.with_retries(limits::KEEPALIVE_PROBES))
}

pub(super) const ACCEPT_BACKOFF: Backoff = Backoff::new(limits::ACCEPT_PAUSE_MIN, limits::ACCEPT_PAUSE_MAX);

/// Reports a failed `accept`, and waits before the next one.
pub(super) async fn after_failed_accept(
    backoff: &mut Backoff,
    listener: &str,
    error: &io::Error,
    metrics: &ListenerMetrics,
) {
    // These errors concern one connection that closed before it was accepted, not the listener.
    let gone = [io::ErrorKind::ConnectionAborted, io::ErrorKind::ConnectionReset, io::ErrorKind::Interrupted];
    if gone.contains(&error.kind()) {
        return;
    }
    metrics.accept_failed();
    let pause = backoff.next_delay();
    if pause == limits::ACCEPT_PAUSE_MIN {
        tracing::warn!(
            door = listener, %error,
            "failed to accept a connection; retrying (if this repeats, check the open file limit and free memory)"
        );
    }
    tokio::time::sleep(pause).await;
}

#[cfg(test)]
mod tests;
