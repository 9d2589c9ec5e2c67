//! Keeps plaintext off connections to `https` endpoints.
//!
//! If tonic is built without a TLS feature, it ignores the scheme and sends plaintext HTTP/2. The application chooses
//! tonic's features, so this crate can detect that only from the bytes that tonic writes.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll},
};

use http::Uri;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::transport;

use crate::calls::chain;

/// The first byte of a TLS handshake record.
const TLS_HANDSHAKE: u8 = 0x16;

#[derive(Debug, thiserror::Error)]
#[error("refusing to call {0} in plaintext; enable a TLS feature of tonic and configure TLS with Grpc::endpoint")]
pub(super) struct PlaintextRefused(Uri);

impl PlaintextRefused {
    /// Finds this error among the causes of `error`.
    pub(super) fn find(error: &transport::Error) -> Option<&Self> {
        chain(error).find_map(|error| error.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref())
    }
}

/// A stream that, for an `https` endpoint, fails all writes unless the first one starts a TLS handshake.
pub(super) struct TlsGuard<S> {
    stream: S,
    /// The endpoint, while its handshake has not started.
    unverified: Option<Uri>,
}

impl<S> TlsGuard<S> {
    pub(super) fn new(stream: S, endpoint: Uri) -> Self {
        Self { stream, unverified: (endpoint.scheme_str() == Some("https")).then_some(endpoint) }
    }

    fn check(&mut self, first_byte: Option<&u8>) -> io::Result<()> {
        match (&self.unverified, first_byte) {
            (Some(_), Some(&TLS_HANDSHAKE)) => self.unverified = None,
            (Some(endpoint), Some(_)) => return Err(io::Error::other(PlaintextRefused(endpoint.clone()))),
            _ => {}
        }
        Ok(())
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for TlsGuard<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for TlsGuard<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.check(buf.first())?;
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check(bufs.iter().find_map(|buf| buf.first()))?;
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    quorate_common::forward_write_control!(stream);
}

#[cfg(test)]
mod tests {
    use std::future::{Ready, ready};

    use hyper_util::rt::TokioIo;
    use tokio::io::{AsyncReadExt, DuplexStream, duplex};
    use tonic::{codegen::Service, transport::Endpoint};

    use super::*;

    struct ConnectOnce(Option<TlsGuard<DuplexStream>>);

    impl Service<Uri> for ConnectOnce {
        type Response = TokioIo<TlsGuard<DuplexStream>>;
        type Error = io::Error;
        type Future = Ready<io::Result<Self::Response>>;

        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn call(&mut self, _: Uri) -> Self::Future {
            ready(Ok(TokioIo::new(self.0.take().unwrap())))
        }
    }

    /// The tests build tonic with TLS. For an `http` endpoint it writes what a build without TLS writes for `https`.
    #[quorate_testkit::test]
    async fn plaintext_http2_never_reaches_an_https_endpoint() {
        let (client, mut server) = duplex(4096);
        let guard = TlsGuard::new(client, Uri::from_static("https://localhost:8443"));

        let endpoint = Endpoint::from_static("http://localhost:8443");
        let error = endpoint.connect_with_connector(ConnectOnce(Some(guard))).await.unwrap_err();

        assert!(PlaintextRefused::find(&error).is_some(), "{error:?}");
        assert_eq!(server.read(&mut [0]).await.unwrap(), 0);
    }
}
