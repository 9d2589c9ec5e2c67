//! Serves the gRPC services over in-memory streams.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
};

use futures_util::StreamExt as _;
use tokio::{
    io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf},
    sync::mpsc,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::Connected;

use crate::front::{self, access::InProcessCaller, grpc};

/// The buffer of each direction of a stream. It is allocated as needed.
const BUFFER_BYTES: usize = 64 * 1024;
/// Connections that the server has not accepted yet.
const BACKLOG: usize = 64;

#[derive(Debug)]
pub(super) struct Transport(mpsc::Sender<Connection>);

impl Transport {
    /// Returns the transport and its server.
    pub(super) fn new(context: &front::Context) -> (Self, impl Future<Output = ()> + use<>) {
        let (connections, incoming) = mpsc::channel(BACKLOG);
        (Self(connections), grpc::serve_in_process(ReceiverStream::new(incoming).map(Ok), context))
    }

    pub(super) async fn connect(&self, caller: InProcessCaller) -> io::Result<DuplexStream> {
        let (client, stream) = tokio::io::duplex(BUFFER_BYTES);
        let sent = self.0.send(Connection { stream, caller }).await;
        sent.map_err(|_| io::Error::new(io::ErrorKind::ConnectionRefused, "the sidecar has shut down"))?;
        Ok(client)
    }
}

/// The server's half of a stream.
#[derive(Debug)]
struct Connection {
    stream: DuplexStream,
    caller: InProcessCaller,
}

impl Connected for Connection {
    type ConnectInfo = InProcessCaller;

    fn connect_info(&self) -> InProcessCaller {
        self.caller.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
