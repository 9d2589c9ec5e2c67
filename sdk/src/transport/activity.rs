//! Notices that bytes arrive, before they amount to a message.

use std::{
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::connector::Io;

/// The window updates for an upload amount to far fewer bytes between two checks than this.
const DOWNLOAD_BYTES_MIN: usize = 1024;

/// What has arrived on a connection without completing a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Activity {
    None,
    /// Only the few bytes with which the server accepts an upload.
    WindowUpdates,
    Download,
}

impl Activity {
    pub(super) fn of(bytes: usize) -> Self {
        match bytes {
            0 => Self::None,
            1..DOWNLOAD_BYTES_MIN => Self::WindowUpdates,
            DOWNLOAD_BYTES_MIN.. => Self::Download,
        }
    }
}

/// A byte stream that counts what is read.
pub(super) struct Monitored {
    pub(super) stream: Box<dyn Io>,
    pub(super) bytes_read: Arc<AtomicUsize>,
}

impl AsyncRead for Monitored {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let read = ready!(Pin::new(&mut self.stream).poll_read(cx, buf));
        self.bytes_read.fetch_add(buf.filled().len() - before, Relaxed);
        Poll::Ready(read)
    }
}

impl AsyncWrite for Monitored {
    quorate_common::forward_writes!(stream);
}
