//! Connections to the holders of roles.
//!
//! Each connection of a caller has its own, with the same version of HTTP. Callers therefore share no flow control
//! window, an HTTP/2 request keeps its authority, and the connections close with that of their caller.

use std::{collections::HashMap, sync::Arc, time::Duration};

use axum::http::{Request, Response, Version};
use futures_util::{FutureExt, future::BoxFuture};
use hyper::{
    body::Incoming,
    client::conn::{TrySendError, http1, http2},
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use quorate_recipes::{Instance, internal::calls::destination};
use quorate_tls::{Certificates, Connector, HTTP2};
use socket2::{SockRef, TcpKeepalive};
use tokio::{net::TcpStream, sync::Mutex, time::Instant};

use super::recording::Reader;
use crate::{Result, error::context};

/// Below the server's default, so that no request is sent on a connection that the holder is closing.
const IDLE_TIMEOUT: Duration = Duration::from_secs(50);
/// After this time without a packet, TCP checks that the holder's host is still there.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// The defaults of hyper are below what its server sends.
const RESPONSE_HEADERS_MAX: usize = 1000;
const RESPONSE_HEADER_BYTES_MAX: u32 = 400 * 1024;
/// Streams that the caller does not read must not fill the window of their connection, so that one has its maximum size.
const STREAM_WINDOW: u32 = 256 * 1024;
const CONNECTION_WINDOW: u32 = (1 << 31) - 1;

type Sent = Result<Response<Incoming>, TrySendError<Request<Reader>>>;

/// The extension of a request that has the connections of its caller, by the URI of the instance.
#[derive(Clone, Default)]
pub(crate) struct Upstreams(Arc<parking_lot::Mutex<HashMap<String, Slot>>>);

/// Locked while it connects, so that concurrent HTTP/2 requests open one connection.
type Slot = Arc<Mutex<Option<Upstream>>>;

struct Upstream {
    sender: Sender,
    used: Instant,
}

enum Sender {
    Http1(http1::SendRequest<Reader>),
    Http2(http2::SendRequest<Reader>),
}

impl Upstreams {
    /// Connects if necessary, and returns the exchange. Nothing has been sent if this fails or is dropped.
    pub(super) async fn start(
        &self,
        dialer: &Dialer,
        instance: &Instance,
        request: Request<Reader>,
    ) -> Result<BoxFuture<'static, Sent>> {
        let slot = self.slot(instance);
        let mut slot = slot.lock().await;
        let mut sender = match slot.take().filter(Upstream::is_usable) {
            Some(upstream) => upstream.sender,
            None => dialer.connect(instance, request.version()).await?,
        };
        let exchange = match &mut sender {
            Sender::Http1(sender) => sender.try_send_request(request).boxed(),
            Sender::Http2(sender) => sender.try_send_request(request).boxed(),
        };
        *slot = Some(Upstream { sender, used: Instant::now() });
        Ok(exchange)
    }

    /// Also forgets the connections that have closed. An exchange in progress does not need its sender.
    fn slot(&self, instance: &Instance) -> Slot {
        let mut slots = self.0.lock();
        slots.retain(|_, slot| {
            Arc::get_mut(slot).is_none_or(|unshared| unshared.get_mut().as_ref().is_some_and(Upstream::is_usable))
        });
        slots.entry(instance.uri()).or_default().clone()
    }
}

impl Upstream {
    fn is_usable(&self) -> bool {
        let is_ready = match &self.sender {
            Sender::Http1(sender) => sender.is_ready(),
            Sender::Http2(sender) => sender.is_ready(),
        };
        is_ready && self.used.elapsed() < IDLE_TIMEOUT
    }
}

/// Opens connections with the files of `quorate.calls.tls`.
#[derive(Debug)]
pub(super) struct Dialer(pub(super) Arc<Certificates>);

impl Dialer {
    async fn connect(&self, instance: &Instance, version: Version) -> Result<Sender> {
        let (host, port) = destination(instance).ok_or("the instance has no valid address")?;
        let socket = TcpStream::connect((host.as_str(), port)).await?;
        socket.set_nodelay(true)?;
        let keepalive = TcpKeepalive::new().with_time(SILENCE_MAX).with_interval(SILENCE_MAX / 3);
        SockRef::from(&socket).set_tcp_keepalive(&keepalive)?;
        // Keepalive does not apply while a request is unacknowledged.
        #[cfg(target_os = "linux")]
        SockRef::from(&socket).set_tcp_user_timeout(Some(4 * SILENCE_MAX))?;
        let stream = if instance.uri().starts_with("https:") {
            let protocol = if version == Version::HTTP_2 { HTTP2 } else { b"http/1.1" };
            let connector = Connector::new(self.0.clone(), &[protocol]);
            connector
                .connect(socket, &host)
                .await
                .map_err(|error| context("TLS failed; check quorate.calls.tls", error))?
        } else {
            socket.into()
        };
        // Each task exits once its sender and its exchanges are gone. They receive the errors of the connection.
        let stream = TokioIo::new(stream);
        if version == Version::HTTP_2 {
            let mut builder = http2::Builder::new(TokioExecutor::new());
            builder.initial_stream_window_size(STREAM_WINDOW).initial_connection_window_size(CONNECTION_WINDOW);
            let (sender, connection) =
                builder.max_header_list_size(RESPONSE_HEADER_BYTES_MAX).handshake(stream).await?;
            tokio::spawn(connection);
            Ok(Sender::Http2(sender))
        } else {
            let (sender, connection) =
                http1::Builder::new().max_headers(RESPONSE_HEADERS_MAX).handshake(stream).await?;
            tokio::spawn(connection.with_upgrades());
            Ok(Sender::Http1(sender))
        }
    }
}
