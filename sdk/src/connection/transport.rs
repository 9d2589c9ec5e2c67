//! The only file that names tonic: connections to members, and the frames of the session stream.
//!
//! A connection is made once: when it breaks, the next one is another.
//!
//! Frames are encoded by the outbox and only copied here, so a request is never cloned to be sent.

use std::{
    fmt,
    future::{Ready, ready},
    io,
    net::SocketAddr,
    sync::{Arc, OnceLock},
    task::{Context, Poll},
    time::Duration,
};

use bytes::{Buf, BufMut, Bytes};
use futures_util::{StreamExt, stream};
use hyper_util::rt::TokioIo;
use prost::Message;
use quorate_proto::v1;
use quorate_tls::{Connector, TlsError};
use tonic::{
    Code,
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
pub(crate) use tonic::{Response, Status, codec::Streaming};

use super::{outbox::Outgoing, socket::Socket};
use crate::{authorization::Authorization, endpoints::Seed, error::Error};

/// What a member may send at once. The largest answer is bounded by the ensemble, and far below.
const REPLY_FRAME_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The receiver advertises it; the default of 16 KiB splits larger frames, and costs a fifth of the CPU.
const HTTP2_FRAME_BYTES_MAX: u32 = 128 * 1024;
const HTTP2_WINDOW_BYTES: u32 = 2 * 1024 * 1024;

pub(crate) type AdminClient = v1::admin_client::AdminClient<InterceptedService<Channel, Header>>;

/// What each call says of this client.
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

/// Why a member could not be talked to.
#[derive(Clone, Debug)]
pub(crate) enum Failure {
    /// There is no connection, or it broke.
    Unreachable(String),
    /// The member and this client do not speak TLS with each other.
    Tls(TlsError),
    /// The session to resume does not exist, or is not ours.
    NoSession(String),
    /// The member does not let this client do that.
    NotPermitted(String),
    /// The member said no for another reason.
    Refused(Code, String),
    /// The member does not speak our protocol.
    Protocol(String),
}

impl Failure {
    /// Whether the member belongs to another ensemble than the one this client has seen.
    pub(crate) fn is_other_ensemble(&self) -> bool {
        matches!(self, Self::Refused(Code::FailedPrecondition, _))
    }

    /// Whether another member would say the same.
    pub(crate) fn is_final(&self) -> bool {
        match self {
            Self::Refused(code, _) => {
                matches!(code, Code::InvalidArgument | Code::Unimplemented)
            }
            Self::NoSession(_) | Self::NotPermitted(_) => true,
            Self::Unreachable(_) | Self::Tls(_) | Self::Protocol(_) => false,
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreachable(message)
            | Self::NoSession(message)
            | Self::NotPermitted(message)
            | Self::Protocol(message) => f.write_str(message),
            Self::Tls(error) => error.fmt(f),
            Self::Refused(code, message) => write!(f, "{message} ({code:?})"),
        }
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        let message = status.message().to_owned();
        match status.code() {
            Code::NotFound | Code::Unauthenticated => Self::NoSession(message),
            Code::PermissionDenied => Self::NotPermitted(message),
            // What tonic makes of a connection that breaks.
            Code::Unavailable | Code::Cancelled | Code::Unknown => Self::Unreachable(message),
            // The server has no such service at all, so it has nothing to say about it either.
            Code::Unimplemented => Self::Refused(
                Code::Unimplemented,
                "the server at this endpoint has no sessions for clients; is it another door, or another service?"
                    .into(),
            ),
            code => Self::Refused(code, message),
        }
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Refused(Code::Unimplemented, message) => Self::Config { message },
            Failure::NotPermitted(message) => Self::NotPermitted { message },
            Failure::Refused(_, message) | Failure::NoSession(message) => Self::BadArguments { message },
            Failure::Unreachable(message) => Self::Unreachable { message },
            Failure::Tls(TlsError { problem, message, .. }) => Self::Tls { problem, message },
            Failure::Protocol(message) => Self::Protocol(message),
        }
    }
}

/// A connection to a member.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    channel: Channel,
    refusal: Arc<OnceLock<TlsError>>,
    header: Header,
}

/// Gives tonic the socket that there is.
struct Once(Option<Socket>);

impl Service<Uri> for Once {
    type Response = TokioIo<Socket>;
    type Error = io::Error;
    type Future = Ready<io::Result<Self::Response>>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _uri: Uri) -> Self::Future {
        let ended = || io::Error::new(io::ErrorKind::NotConnected, "the connection has ended");
        ready(self.0.take().map(TokioIo::new).ok_or_else(ended))
    }
}

impl Connection {
    /// To one address of a seed. `tls` is needed where the seed wants it.
    pub(crate) async fn open(
        seed: &Seed,
        address: SocketAddr,
        tls: Option<&Arc<Connector>>,
        authorization: &Authorization,
        within: Duration,
    ) -> Result<Self, Failure> {
        let header = header(seed, address, authorization).await?;
        let opened = tokio::time::timeout(within, Socket::open(seed, address, tls)).await;
        let socket =
            opened.map_err(|_| Failure::Unreachable(format!("{address}: no connection within {within:?}")))??;
        let refusal = socket.refusal();
        let unreachable = |error: tonic::transport::Error| {
            // The cause says more than what is around it.
            let mut cause: &dyn std::error::Error = &error;
            while let Some(inner) = cause.source() {
                cause = inner;
            }
            Failure::Unreachable(format!("{address}: {cause}"))
        };
        let channel = Endpoint::from_shared(format!("http://{address}"))
            .map_err(unreachable)?
            .origin(seed.to_string().parse().expect("a seed was parsed from an address"))
            .initial_stream_window_size(HTTP2_WINDOW_BYTES)
            .initial_connection_window_size(HTTP2_WINDOW_BYTES)
            .max_frame_size(HTTP2_FRAME_BYTES_MAX)
            .connect_with_connector(Once(Some(socket)))
            .await
            .map_err(unreachable)?;
        Ok(Self { channel, refusal, header })
    }

    /// Whether the member says that it takes sessions. One that is leaving does not.
    pub(crate) async fn is_ready(&self) -> Result<bool, Failure> {
        let mut admin = AdminClient::new(InterceptedService::new(self.channel.clone(), self.header.clone()));
        let status = admin.status(v1::StatusRequest::default()).await.map_err(|status| self.failure(status))?;
        Ok(status.into_inner().ready)
    }

    /// What a status means that came from here, or was made here because the connection broke.
    pub(crate) fn failure(&self, status: Status) -> Failure {
        self.refusal.get().map_or_else(|| status.into(), |refusal| Failure::Tls(refusal.clone()))
    }
}

/// What may be said to a member: what proves who this client is goes nowhere where others read it.
async fn header(seed: &Seed, address: SocketAddr, authorization: &Authorization) -> Result<Header, Failure> {
    if authorization.is_nothing() {
        return Ok(Header(None));
    }
    if !seed.is_secured() && !address.ip().is_loopback() {
        if authorization.is_user() {
            // Users and passwords go with sessions, as in ZooKeeper, where others may read them. Here it can be done without.
            return Ok(Header(None));
        }
        let message = format!("{seed} speaks plain text, and others could read the token: use https://");
        return Err(Failure::NotPermitted(message));
    }
    let authorization = authorization.clone();
    let read = tokio::task::spawn_blocking(move || authorization.header()).await;
    let read = read.unwrap_or_else(|error| Err(error.into()));
    let text = read.map_err(|error| Failure::NotPermitted(format!("no token: {error}")))?;
    let value = text.and_then(|text| MetadataValue::try_from(text).ok()).map(|mut value| {
        value.set_sensitive(true);
        value
    });
    Ok(Header(value))
}

/// A member to ask, at any of the addresses of the seed.
pub(crate) async fn admin(
    seed: &Seed,
    tls: Option<&Arc<Connector>>,
    authorization: &Authorization,
    within: Duration,
) -> Result<(AdminClient, Connection), Failure> {
    let mut failure = Failure::Unreachable(format!("{seed} has no address"));
    let addresses = seed.resolve().await.map_err(|error| Failure::Unreachable(error.to_string()))?;
    for address in addresses {
        match Connection::open(seed, address, tls, authorization, within).await {
            Ok(connection) => {
                let client =
                    AdminClient::new(InterceptedService::new(connection.channel.clone(), connection.header.clone()));
                return Ok((client.max_decoding_message_size(REPLY_FRAME_BYTES_MAX), connection));
            }
            Err(other) => failure = other,
        }
    }
    Err(failure)
}

/// What a member sends on a session stream.
pub(crate) struct Incoming {
    frames: Streaming<v1::ServerFrame>,
    connection: Connection,
}

impl Incoming {
    /// The next frame; `None` when the member has ended the stream.
    ///
    /// Cancel-safe: a frame is taken whole or not at all.
    pub(crate) async fn next(&mut self) -> Result<Option<v1::ServerFrame>, Failure> {
        self.frames.message().await.map_err(|status| self.connection.failure(status))
    }
}

/// Opens a session stream. Returns when the member has taken it up.
pub(crate) async fn attach(connection: &Connection, outgoing: Outgoing) -> Result<Incoming, Failure> {
    open(connection, outgoing).await
}

/// Opens a stream that carries one frame and stays open.
pub(crate) async fn attach_for(connection: &Connection, frame: v1::ClientFrame) -> Result<Incoming, Failure> {
    let frame = Bytes::from(frame.encode_to_vec());
    open(connection, stream::iter([frame]).chain(stream::pending())).await
}

async fn open(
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

/// Frames out as they are, frames in decoded.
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
        // The same memory, which is quicker to read as `Bytes`.
        match v1::ServerFrame::decode(buffer.copy_to_bytes(buffer.remaining())) {
            Ok(frame) => Ok(Some(frame)),
            Err(error) => Err(Status::internal(error.to_string())),
        }
    }
}
