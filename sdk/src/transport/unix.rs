//! Connects to the Unix socket of a sidecar, and identifies this process to it for crash detection.

use std::{
    io,
    path::{Path, PathBuf},
};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

use super::connector::Io;

/// The limit of Linux. Other systems allow a few bytes less.
const PATH_BYTES_MAX: usize = 107;
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'.').remove(b'-').remove(b'_').remove(b'@');

/// Parses gRPC's `unix:PATH` and `unix:///ABSOLUTE_PATH`. Returns `None` for other kinds of endpoints.
pub(super) fn parse(endpoint: &str) -> Option<Result<PathBuf, &'static str>> {
    if endpoint.starts_with('/') {
        return Some(Err("for a Unix socket, write unix:///PATH"));
    }
    // With a port, `unix` is a host name.
    let is_socket = |(scheme, path): &(&str, &str)| scheme.eq_ignore_ascii_case("unix") && path.parse::<u16>().is_err();
    let (_, path) = endpoint.split_once(':').filter(is_socket)?;
    let path = match path.strip_prefix("//") {
        Some(absolute) if absolute.starts_with('/') => absolute,
        Some(_) => {
            return Some(Err("an absolute path needs three slashes (unix:///PATH), a relative one none (unix:PATH)"));
        }
        None => path,
    };
    let path = percent_decode_str(path).decode_utf8().ok();
    let path = path.filter(|path| (1..=PATH_BYTES_MAX).contains(&path.len()) && !path.contains('\0'));
    Some(path.map(|path| PathBuf::from(&*path)).ok_or("expected a path of 1 to 107 bytes in UTF-8"))
}

/// Returns the endpoint of the socket at `path`.
pub fn socket_endpoint(path: &Path) -> String {
    let slashes = if path.has_root() { "//" } else { "" };
    format!("unix:{slashes}{}", percent_encode(path.as_os_str().as_encoded_bytes(), ESCAPED))
}

/// Connects to the socket at `path`. With `identify`, the first write passes a pidfd of this process, where possible.
#[cfg(unix)]
pub(super) async fn connect(path: &Path, identify: bool) -> io::Result<Box<dyn Io>> {
    let socket = tokio::net::UnixStream::connect(path).await.map_err(|error| match error.kind() {
        io::ErrorKind::PermissionDenied => io::Error::other(format!(
            "{error}; this user needs write access to the socket, see the server's --client-socket-mode"
        )),
        _ => error,
    })?;
    #[cfg(target_os = "linux")]
    if identify {
        let (reader, writer) = socket.into_split();
        return Ok(Box::new(tokio::io::join(reader, linux::Identifying::new(writer))));
    }
    _ = identify;
    Ok(Box::new(socket))
}

#[cfg(not(unix))]
pub(super) async fn connect(_path: &Path, _identify: bool) -> io::Result<Box<dyn Io>> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "Unix sockets are not supported on this system"))
}

#[cfg(target_os = "linux")]
mod linux {
    use std::{
        io,
        mem::MaybeUninit,
        os::fd::AsFd as _,
        pin::Pin,
        sync::Once,
        task::{Context, Poll},
    };

    use rustix::{
        net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg},
        process::{PidfdFlags, getpid, pidfd_open},
    };
    use tokio::{io::AsyncWrite, net::unix::OwnedWriteHalf};

    /// A writer that attaches the pidfd to its first bytes. A proxy forwards only the bytes, so the sidecar cannot
    /// mistake the proxy for the client.
    pub(super) struct Identifying {
        writer: OwnedWriteHalf,
        has_written: bool,
    }

    impl Identifying {
        pub(super) fn new(writer: OwnedWriteHalf) -> Self {
            Self { writer, has_written: false }
        }

        /// The socket's buffer is empty, so this need not wait.
        fn send_with_pidfd(&self, bytes: &[u8]) -> io::Result<usize> {
            let pidfd = pidfd_open(getpid(), PidfdFlags::empty())?;
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
            let files = [pidfd.as_fd()];
            let mut control = SendAncillaryBuffer::new(&mut space);
            control.push(SendAncillaryMessage::ScmRights(&files));
            Ok(sendmsg(self.writer.as_ref(), &[io::IoSlice::new(bytes)], &mut control, SendFlags::NOSIGNAL)?)
        }
    }

    impl AsyncWrite for Identifying {
        fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
            static WARNING: Once = Once::new();
            if !bytes.is_empty() && !std::mem::replace(&mut self.has_written, true) {
                match self.send_with_pidfd(bytes) {
                    Ok(sent) => return Poll::Ready(Ok(sent)),
                    Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {}
                    Err(error) => WARNING.call_once(|| {
                        tracing::warn!(%error, "crash detection is unavailable: cannot pass a pidfd to the sidecar");
                    }),
                }
            }
            Pin::new(&mut self.writer).poll_write(cx, bytes)
        }

        fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
            Pin::new(&mut self.writer).poll_flush(cx)
        }

        fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
            Pin::new(&mut self.writer).poll_shutdown(cx)
        }
    }
}
