//! gRPC connections to members, and the framing of the session stream.
//!
//! A connection never reconnects. When it fails, its owner opens a new one. Frames arrive here already encoded, so
//! requests are never cloned for sending.

use std::{
    future::{Ready, ready},
    io,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    task::{Context, Poll},
    time::Duration,
};

use bytes::{Buf, BufMut, Bytes};
use futures_util::{StreamExt, stream};
use hyper_util::rt::TokioIo;
use prost::Message;
use quorate_proto::v1;
use quorate_tls::{Connector, TlsError};
use tokio_util::sync::{CancellationToken, DropGuard};
pub(crate) use tonic::{Response, Status, codec::Streaming};
use tonic::{
    client::Grpc,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
    codegen::{
        Service,
        http::{Uri, uri::PathAndQuery},
    },
    metadata::{Ascii, MetadataValue},
    service::{Interceptor, interceptor::InterceptedService},
    transport::{Channel, Endpoint},
};

use super::{
    activity::{Activity, Monitored},
    authorization::Authorization,
    connector::Io,
    endpoints::{Address, Route, Seed},
    failure::Failure,
    socket::{Presented, Socket},
    unix,
};

/// The largest frame accepted from a member. The server's limit on replies is much lower.
const REPLY_FRAME_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Advertised to the server. The default of 16 KiB splits large frames, which costs a fifth of the CPU time.
const HTTP2_FRAME_BYTES_MAX: u32 = 128 * 1024;
const HTTP2_WINDOW_BYTES: u32 = 2 * 1024 * 1024;

pub(crate) type AdminClient = v1::admin_client::AdminClient<InterceptedService<Channel, Header>>;
pub(crate) type UsageClient = v1::usage_client::UsageClient<InterceptedService<Channel, Header>>;

/// The `authorization` header that is added to each call.
#[derive(Clone, Debug)]
pub(crate) struct Header(Option<MetadataValue<Ascii>>);

impl Interceptor for Header {
    fn call(&mut self, mut request: tonic::Request<()>) -> Result<tonic::Request<()>, Status> {
        self.put_on(&mut request);
        Ok(request)
    }
}

impl Header {
    fn put_on<T>(&self, request: &mut tonic::Request<T>) {
        if let Some(value) = &self.0 {
            request.metadata_mut().insert("authorization", value.clone());
        }
    }
}

/// A connection to a member.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    channel: Channel,
    refusal: Arc<OnceLock<TlsError>>,
    header: Header,
    presented: Option<Presented>,
    /// Cancelled when the server has sent something or closed the connection. Only TCP connections wait for that.
    responded: CancellationToken,
    bytes_read: Arc<AtomicUsize>,
}

/// A connector that hands tonic one already connected socket.
struct Once(Option<Monitored>);

impl Service<Uri> for Once {
    type Response = TokioIo<Monitored>;
    type Error = io::Error;
    type Future = Ready<io::Result<Self::Response>>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _uri: Uri) -> Self::Future {
        let closed = || io::Error::new(io::ErrorKind::NotConnected, "connection closed");
        ready(self.0.take().map(TokioIo::new).ok_or_else(closed))
    }
}

impl Connection {
    /// Whether a new connection would present a renewed client certificate.
    pub(crate) async fn has_outdated_certificate(&self) -> bool {
        let Some(presented) = &self.presented else { return false };
        presented.is_outdated().await
    }

    /// Whether a new connection would present another token, or fail to read one.
    pub(crate) async fn has_outdated_token(
        &self,
        seed: &Seed,
        address: &Address,
        authorization: &Authorization,
    ) -> bool {
        !header(seed, address, authorization).await.is_ok_and(|current| current.0 == self.header.0)
    }

    /// Connects to one address of a seed. `tls` is required if the seed uses TLS.
    pub(crate) async fn open(
        seed: &Seed,
        address: &Address,
        tls: Option<&Arc<Connector>>,
        authorization: &Authorization,
        within: Duration,
    ) -> Result<Self, Failure> {
        let header = header(seed, address, authorization).await?;
        let responded = CancellationToken::new();
        let opened =
            tokio::time::timeout(within, open_stream(seed, address, tls, responded.clone().drop_guard())).await;
        let Opened { socket, refusal, presented } =
            opened.map_err(|_| Failure::Unreachable(format!("connection timed out after {within:?}")))??;
        let unreachable = |error: tonic::transport::Error| {
            // The root cause is more informative than its wrappers.
            let mut cause: &dyn std::error::Error = &error;
            while let Some(inner) = cause.source() {
                cause = inner;
            }
            Failure::Unreachable(cause.to_string())
        };
        let bytes_read = Arc::<AtomicUsize>::default();
        // The stream is already open, so only the origin is used.
        let channel = Endpoint::from_static("http://localhost")
            .origin(seed.origin().parse().expect("a seed was parsed from an address"))
            .initial_stream_window_size(HTTP2_WINDOW_BYTES)
            .initial_connection_window_size(HTTP2_WINDOW_BYTES)
            .max_frame_size(HTTP2_FRAME_BYTES_MAX)
            .connect_with_connector(Once(Some(Monitored { stream: socket, bytes_read: bytes_read.clone() })))
            .await
            .map_err(unreachable)?;
        Ok(Self { channel, refusal, header, presented, responded, bytes_read })
    }

    /// Waits for the server's HTTP/2 settings. A paused process, or a proxy without a backend, accepts a connection but
    /// sends none.
    pub(crate) async fn responsive(self, within: Duration) -> Result<Self, Failure> {
        let responded = tokio::time::timeout(within, self.responded.cancelled()).await;
        responded.map(|()| self).map_err(|_| Failure::Unavailable(format!("no response within {within:?}")))
    }

    /// Returns when the server has left a request unanswered for `within`.
    pub(crate) async fn unresponsive(&self, within: Duration) -> Failure {
        loop {
            tokio::time::sleep(within).await;
            if tokio::time::timeout(within, self.status()).await.is_err() {
                return Failure::Unreachable(format!("no response within {within:?}"));
            }
        }
    }

    /// Whether the member reports that it accepts sessions. A member that is shutting down does not.
    pub(crate) async fn is_ready(&self) -> Result<bool, Failure> {
        Ok(self.status().await?.ready)
    }

    pub(crate) async fn status(&self) -> Result<v1::StatusReply, Failure> {
        let mut admin = self.admin();
        let status = admin.status(v1::StatusRequest::default()).await.map_err(|status| self.failure(status))?;
        Ok(status.into_inner())
    }

    pub(crate) fn admin(&self) -> AdminClient {
        AdminClient::new(InterceptedService::new(self.channel.clone(), self.header.clone()))
            .max_decoding_message_size(REPLY_FRAME_BYTES_MAX)
    }

    pub(crate) fn usage(&self) -> UsageClient {
        UsageClient::new(InterceptedService::new(self.channel.clone(), self.header.clone()))
            .max_decoding_message_size(REPLY_FRAME_BYTES_MAX)
    }

    /// Classifies a gRPC status, preferring a TLS error that the socket has recorded.
    pub(crate) fn failure(&self, status: Status) -> Failure {
        self.refusal.get().map_or_else(|| status.into(), |refusal| Failure::Tls(refusal.clone()))
    }
}

/// The byte stream of a connection.
struct Opened {
    socket: Box<dyn Io>,
    /// The cell in which a TLS rejection will be recorded.
    refusal: Arc<OnceLock<TlsError>>,
    presented: Option<Presented>,
}

async fn open_stream(
    seed: &Seed,
    address: &Address,
    tls: Option<&Arc<Connector>>,
    first_read: DropGuard,
) -> Result<Opened, Failure> {
    let stream = match (address, seed.route()) {
        (Address::Tcp(address), _) => {
            let socket = Socket::open(seed, *address, tls, first_read).await?;
            return Ok(Opened { refusal: socket.refusal(), presented: socket.presented(), socket: Box::new(socket) });
        }
        (_, Route::Unix { path, identifies }) => unix::connect(path, *identifies).await,
        (_, Route::Connector(connector)) => connector.connect().await,
        (_, Route::Tcp(_)) => unreachable!("a TCP seed resolves to TCP addresses"),
    };
    let socket = stream.map_err(|error| Failure::Unreachable(error.to_string()))?;
    Ok(Opened { socket, refusal: Arc::default(), presented: None })
}

/// Builds the `authorization` header. Credentials are sent only over TLS or to this machine.
async fn header(seed: &Seed, address: &Address, authorization: &Authorization) -> Result<Header, Failure> {
    if matches!(authorization, Authorization::Nothing) {
        return Ok(Header(None));
    }
    if !seed.is_secured() && !address.is_local() {
        if matches!(authorization, Authorization::User(_)) {
            // As in ZooKeeper, digest credentials are sent in the session even over plaintext. The header is optional.
            return Ok(Header(None));
        }
        let message = format!("refusing to send the token to {seed} over plaintext; use https://");
        return Err(Failure::NotPermitted(message));
    }
    let authorization = authorization.clone();
    let read = tokio::task::spawn_blocking(move || authorization.header()).await;
    let read = read.unwrap_or_else(|error| Err(error.into()));
    let text = read.map_err(|error| {
        Failure::NotPermitted(format!("cannot load the token: {error}; check the token or its file"))
    })?;
    let value = text.and_then(|text| MetadataValue::try_from(text).ok()).map(|mut value| {
        value.set_sensitive(true);
        value
    });
    Ok(Header(value))
}

/// Connects to the first address of the seed that responds, for an administrative request.
pub(crate) async fn admin(
    seed: &Seed,
    tls: Option<&Arc<Connector>>,
    authorization: &Authorization,
    within: Duration,
) -> Result<Connection, Failure> {
    let attempt = |address| async move {
        let connection = Connection::open(seed, &address, tls, authorization, within).await?;
        let has_choice = matches!(seed.route(), Route::Tcp(name) if name.known().len() > 1);
        if has_choice { connection.responsive(within).await } else { Ok(connection) }
    };
    seed.connect(seed.is_secured(), attempt).await
}

/// The receiving half of a session stream.
pub(crate) struct Incoming {
    frames: Streaming<v1::ServerFrame>,
    connection: Connection,
}

impl Incoming {
    pub(crate) fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Returns the next frame, or `None` when the member has closed the stream. Cancel safe.
    pub(crate) async fn next(&mut self) -> Result<Option<v1::ServerFrame>, Failure> {
        let frame = self.frames.message().await;
        self.connection.bytes_read.store(0, Relaxed);
        frame.map_err(|status| self.connection.failure(status))
    }

    /// Returns what has arrived since the last frame and the last call.
    pub(crate) fn take_activity(&self) -> Activity {
        Activity::of(self.connection.bytes_read.swap(0, Relaxed))
    }
}

/// Opens a stream that carries one frame and stays open.
pub(crate) async fn attach_for(connection: &Connection, frame: v1::ClientFrame) -> Result<Incoming, Failure> {
    let frame = Bytes::from(frame.encode_to_vec());
    attach(connection, stream::iter([frame]).chain(stream::pending())).await
}

/// Opens a session stream. Returns when the member has accepted it.
pub(crate) async fn attach(
    connection: &Connection,
    frames: impl futures_core::Stream<Item = Bytes> + Send + 'static,
) -> Result<Incoming, Failure> {
    let mut grpc = Grpc::new(connection.channel.clone()).max_decoding_message_size(REPLY_FRAME_BYTES_MAX);
    grpc.ready().await.map_err(|error| Failure::Unreachable(error.to_string()))?;
    let path = PathAndQuery::from_static("/quorate.v1.Session/Attach");
    let mut request = tonic::Request::new(frames);
    connection.header.put_on(&mut request);
    let opened = grpc.streaming(request, path, FrameCodec).await;
    let frames = opened.map_err(|status| connection.failure(status))?.into_inner();
    Ok(Incoming { frames, connection: connection.clone() })
}

/// Sends pre-encoded frames and decodes received ones.
struct FrameCodec;

impl Codec for FrameCodec {
    type Encode = Bytes;
    type Decode = v1::ServerFrame;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for FrameCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, frame: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put(frame);
        Ok(())
    }
}

impl Decoder for FrameCodec {
    type Item = v1::ServerFrame;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<v1::ServerFrame>, Status> {
        // This does not copy, and decoding from `Bytes` is faster.
        match v1::ServerFrame::decode(buffer.copy_to_bytes(buffer.remaining())) {
            Ok(frame) => Ok(Some(frame)),
            Err(error) => Err(Status::internal(format!(
                "cannot decode a response: {error}; check that the endpoint is a Quorate client port"
            ))),
        }
    }
}
