//! Notices that bytes arrive, before they amount to a message.

use std::{
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::connector::Io;

/// A byte stream that sets a flag at each read.
pub(super) struct Monitored {
    pub(super) stream: Box<dyn Io>,
    pub(super) has_read: Arc<AtomicBool>,
}

impl AsyncRead for Monitored {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let read = ready!(Pin::new(&mut self.stream).poll_read(cx, buf));
        self.has_read.store(true, Relaxed);
        Poll::Ready(read)
    }
}

impl AsyncWrite for Monitored {
    quorate_common::forward_writes!(stream);
}
