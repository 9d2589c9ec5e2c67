//! Serves gRPC on connections of any kind.
//!
//! tonic compiles a whole HTTP server for each type of connection, so all listeners share [`GrpcConnection`].

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use futures_util::{StreamExt as _, stream::BoxStream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::CancellationToken;
use tonic::{
    Extensions, Request, Status,
    service::{Routes, interceptor::InterceptedService},
    transport::{Server, server::Connected},
};

/// A connection, and what its listener knows about the caller.
pub(crate) struct GrpcConnection {
    stream: Pin<Box<dyn ByteStream>>,
    extensions: ConnectionExtensions,
}

trait ByteStream: AsyncRead + AsyncWrite + Send {}

impl<S: AsyncRead + AsyncWrite + Send> ByteStream for S {}

/// The extensions that every request on a connection receives.
#[derive(Clone)]
pub(crate) struct ConnectionExtensions(Arc<Extensions>);

impl GrpcConnection {
    /// Services find `caller` in the extensions of each request.
    pub(crate) fn new(
        caller: impl Clone + Send + Sync + 'static,
        stream: impl AsyncRead + AsyncWrite + Send + 'static,
    ) -> Self {
        let mut extensions = Extensions::new();
        extensions.insert(caller);
        Self { stream: Box::pin(stream), extensions: ConnectionExtensions(Arc::new(extensions)) }
    }
}

impl Connected for GrpcConnection {
    type ConnectInfo = ConnectionExtensions;

    fn connect_info(&self) -> ConnectionExtensions {
        self.extensions.clone()
    }
}

impl AsyncRead for GrpcConnection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.stream.as_mut().poll_read(cx, buf)
    }
}

impl AsyncWrite for GrpcConnection {
    quorate_common::forward_writes!(stream);
}

/// Serves `routes` until `stop` is cancelled and the open connections have closed.
pub(crate) async fn serve_grpc(
    server: Server,
    routes: Routes,
    connections: BoxStream<'static, GrpcConnection>,
    stop: CancellationToken,
) -> Result<(), tonic::transport::Error> {
    let service = InterceptedService::new(routes.prepare(), add_connection_extensions);
    server.serve_with_incoming_shutdown(service, connections.map(io::Result::Ok), stop.cancelled_owned()).await
}

fn add_connection_extensions(mut request: Request<()>) -> Result<Request<()>, Status> {
    let extensions = request.extensions_mut();
    let ConnectionExtensions(added) = extensions.remove().expect("tonic adds the connection's info to each request");
    extensions.extend(Extensions::clone(&added));
    Ok(request)
}
