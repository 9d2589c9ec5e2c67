//! A connection on the client socket, whose first bytes may carry the client's pidfd.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::UnixStream,
    sync::Semaphore,
};

use super::process::ClientProcess;

#[derive(Debug)]
pub(crate) struct ClientStream {
    socket: UnixStream,
    process: Arc<ClientProcess>,
    /// The permits for pidfds, until the first read. The kernel discards descriptors that are sent with later bytes.
    permits: Option<Arc<Semaphore>>,
}

impl ClientStream {
    pub(super) fn new(socket: UnixStream, permits: Arc<Semaphore>) -> Self {
        Self { socket, process: Arc::default(), permits: Some(permits) }
    }

    pub(super) fn process(&self) -> Arc<ClientProcess> {
        self.process.clone()
    }
}

impl Drop for ClientStream {
    fn drop(&mut self) {
        self.process.note_closed(&self.socket);
    }
}

impl AsyncRead for ClientStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Some(permits) = &self.permits else { return Pin::new(&mut self.socket).poll_read(cx, buf) };
        loop {
            std::task::ready!(self.socket.poll_read_ready(cx))?;
            let receive = || self.process.receive(&self.socket, buf.initialize_unfilled(), permits);
            match self.socket.try_io(tokio::io::Interest::READABLE, receive) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                received => {
                    self.permits = None;
                    return Poll::Ready(received.map(|bytes| buf.advance(bytes)));
                }
            }
        }
    }
}

impl AsyncWrite for ClientStream {
    quorate_common::forward_writes!(socket);
}
