//! The listener of the peer port. The first byte of a connection shows whether it carries gRPC requests or a framed
//! stream.

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt as _, StreamExt};
use quorate_proto::peer::peer_server::PeerServer;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{service::Routes, transport::Server};
use tracing::{debug, warn};

use super::peer_service::PeerService;
use crate::{
    config::limits,
    ensemble::{
        identity::handshake::HANDSHAKE_BYTES_MAX,
        peers::{
            link::{CONNECTION_WINDOW_BYTES, STREAM_WINDOW_BYTES},
            socket::PeerSockets,
            stream::{MAGIC, MESSAGE_BYTES_MAX},
        },
    },
    net::{Connection, GrpcConnection, Listener, serve_grpc},
    storage::CHUNK_BYTES_MAX,
};

/// The number of accepted connections that are queued for the gRPC server. Further ones wait in their own tasks, which
/// the listener's connection limit bounds.
const CALLERS_MAX: usize = 16;

/// The size limit of a gRPC request: one snapshot chunk, plus the size of a handshake for the other fields.
const CALL_BYTES_MAX: usize = CHUNK_BYTES_MAX + HANDSHAKE_BYTES_MAX;

/// The limit of HTTP/2 streams that a peer resets before they are accepted. Beyond it, the connection is closed.
const RESETS_PENDING_MAX: usize = 1024;

/// Serves peers until the service stops.
pub(crate) async fn serve(listener: Listener, sockets: PeerSockets, service: PeerService) {
    let service = Arc::new(service);
    let (callers, incoming) = mpsc::channel(CALLERS_MAX);
    let accepting = accept_connections(listener, sockets.clone(), service.clone(), callers);
    let calls = ReceiverStream::new(incoming).map(move |connection| {
        let socket = sockets.accepted(connection);
        GrpcConnection::new(socket.peer(), socket)
    });
    let peer_server = PeerServer::from_arc(service.clone())
        .max_decoding_message_size(CALL_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let server = Server::builder()
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .http2_keepalive_interval(Some(service.timing.ping()))
        .http2_keepalive_timeout(Some(service.timing.give_up()))
        // A member that was paused finds many cancelled requests, which must not look like a rapid reset attack.
        .http2_max_pending_accept_reset_streams(Some(RESETS_PENDING_MAX));
    let serving = serve_grpc(server, Routes::new(peer_server), calls.boxed(), service.stop.clone());
    let (served, ()) = tokio::join!(serving, accepting);
    if let Err(error) = served {
        warn!(%error, "peer listener failed; restart this member so that its peers can connect again");
    }
}

/// Accepts connections until the service stops. Closing the listener then shows the peers that this member has exited.
async fn accept_connections(
    mut listener: Listener,
    sockets: PeerSockets,
    service: Arc<PeerService>,
    callers: mpsc::Sender<Connection>,
) {
    loop {
        tokio::select! {
            biased;
            () = service.stop.cancelled() => return,
            connection = listener.accept() => {
                service.tasks.spawn(route_connection(connection, sockets.clone(), service.clone(), callers.clone()).boxed());
            }
        }
    }
}

/// Serves a connection that carries a framed stream, or passes a gRPC connection to the gRPC server.
async fn route_connection(
    mut connection: Connection,
    sockets: PeerSockets,
    service: Arc<PeerService>,
    callers: mpsc::Sender<Connection>,
) {
    // Members keep idle TLS connections ready, so those never time out. The listener evicts them if it is full.
    let idle_max = if connection.is_secured() { Duration::MAX } else { limits::CONNECTION_OPENING_MAX };
    let first_byte = tokio::select! {
        biased;
        () = service.stop.cancelled() => return,
        first_byte = tokio::time::timeout(idle_max, connection.first_byte()) => first_byte,
    };
    match first_byte {
        Ok(Ok(Some(byte))) if byte == MAGIC[0] => {
            if let Err(error) = service.serve_stream(sockets.accepted(connection)).await {
                // The peer notices the failure and reconnects.
                debug!(%error, "peer stream failed");
            }
        }
        Ok(Ok(Some(_))) => {
            // If the gRPC server has stopped, dropping the connection closes it.
            let _ = callers.send(connection.opening_http2()).await;
        }
        // The connection was closed, failed or timed out before its first byte.
        Ok(Ok(None) | Err(_)) | Err(_) => {}
    }
}
