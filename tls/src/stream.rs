//! A TCP connection, with or without TLS.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, Waker, ready},
};

use rustls_pki_types::CertificateDer;
use tokio::{
    io::{AsyncBufRead as _, AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};
use tokio_rustls::TlsStream;
use tokio_util::either::Either::{self, Left as Plain, Right as Tls};

use crate::read_ahead::ReadAhead;

/// A TCP connection, with or without TLS.
#[derive(Debug)]
pub struct Stream(Either<TcpStream, Box<TlsStream<ReadAhead>>>);

impl From<TcpStream> for Stream {
    fn from(stream: TcpStream) -> Self {
        Self(Plain(stream))
    }
}

impl Stream {
    pub(crate) fn secured(stream: impl Into<TlsStream<ReadAhead>>) -> Self {
        Self(Tls(Box::new(stream.into())))
    }

    /// The underlying socket, for setting options.
    pub fn tcp(&self) -> &TcpStream {
        match &self.0 {
            Plain(stream) => stream,
            Tls(stream) => &stream.get_ref().0.socket,
        }
    }

    /// Whether the connection uses TLS.
    pub fn is_secured(&self) -> bool {
        matches!(self.0, Tls(_))
    }

    /// The name of the negotiated key exchange, such as `X25519MLKEM768`. Plaintext and a resumed TLS 1.2 session have none.
    pub fn key_exchange(&self) -> Option<&'static str> {
        match &self.0 {
            Plain(_) => None,
            Tls(stream) => stream.get_ref().1.negotiated_key_exchange_group()?.name().as_str(),
        }
    }

    /// The peer's leaf certificate, if it presented one.
    pub fn certificate(&self) -> Option<&CertificateDer<'static>> {
        self.chain()?.first()
    }

    pub(crate) fn chain(&self) -> Option<&[CertificateDer<'static>]> {
        match &self.0 {
            Plain(_) => None,
            Tls(stream) => stream.get_ref().1.peer_certificates(),
        }
    }

    /// Polls until data or the end of the stream is available. Needs no read buffer.
    pub fn poll_read_ready(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.0 {
            Plain(stream) => stream.poll_read_ready(cx),
            // Decrypted data may be buffered while the socket is idle.
            Tls(stream) => Pin::new(stream).poll_fill_buf(cx).map_ok(|_| ()),
        }
    }

    /// Peeks at the next byte. Returns `None` at the end of the stream.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn first_byte(&mut self) -> io::Result<Option<u8>> {
        match &mut self.0 {
            Plain(stream) => {
                let mut byte = [0];
                Ok((stream.peek(&mut byte).await? > 0).then_some(byte[0]))
            }
            Tls(stream) => {
                std::future::poll_fn(|cx| {
                    let read = ready!(Pin::new(&mut *stream).poll_fill_buf(cx));
                    Poll::Ready(read.map(|bytes| bytes.first().copied()))
                })
                .await
            }
        }
    }

    /// Writes without waiting and returns the number of bytes accepted. Write the rest through [`AsyncWrite`], then
    /// flush.
    pub fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.0 {
            Plain(stream) => stream.try_write(bytes),
            Tls(stream) => {
                let mut cx = Context::from_waker(Waker::noop());
                match Pin::new(stream).poll_write(&mut cx, bytes) {
                    Poll::Ready(written) => written,
                    Poll::Pending => Ok(0),
                }
            }
        }
    }

    /// Whether all written data has been passed to the operating system.
    pub fn is_flushed(&self) -> bool {
        match &self.0 {
            Plain(_) => true,
            Tls(stream) => match &**stream {
                TlsStream::Client(stream) => !stream.get_ref().1.wants_write(),
                TlsStream::Server(stream) => !stream.get_ref().1.wants_write(),
            },
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for Stream {
    quorate_common::forward_writes!(0);
}
