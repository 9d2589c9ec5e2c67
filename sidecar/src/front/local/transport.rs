//! Serves the gRPC services over in-memory streams.

use std::io;

use futures_util::StreamExt as _;
use tokio::{io::DuplexStream, sync::mpsc};
use tokio_stream::wrappers::ReceiverStream;

use crate::{
    front::{self, access::InProcessCaller, grpc},
    net::GrpcConnection,
};

/// The buffer of each direction of a stream. It is allocated as needed.
const BUFFER_BYTES: usize = 64 * 1024;
/// Connections that the server has not accepted yet.
const BACKLOG: usize = 64;

#[derive(Debug)]
pub(super) struct Transport(mpsc::Sender<GrpcConnection>);

impl Transport {
    /// Returns the transport and its server.
    pub(super) fn new(context: &front::Context) -> (Self, impl Future<Output = ()> + use<>) {
        let (connections, incoming) = mpsc::channel(BACKLOG);
        (Self(connections), grpc::serve_in_process(ReceiverStream::new(incoming).boxed(), context))
    }

    pub(super) async fn connect(&self, caller: InProcessCaller) -> io::Result<DuplexStream> {
        let (client, stream) = tokio::io::duplex(BUFFER_BYTES);
        let sent = self.0.send(GrpcConnection::new(caller, stream)).await;
        sent.map_err(|_| io::Error::new(io::ErrorKind::ConnectionRefused, "the sidecar has shut down"))?;
        Ok(client)
    }
}
