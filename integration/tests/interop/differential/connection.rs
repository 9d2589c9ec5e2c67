//! A blocking connection to one server. It sends arbitrary bytes, and leaves the bodies of replies undecoded.

use std::{io, net::SocketAddr};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use quorate_testkit::zookeeper::{Raw, connect_frame};
use quorate_wire::{ConnectRequest, ConnectResponse, Decoder, ErrorCode, ReplyHeader, WatchEvent, XID_EVENT};
use tokio::runtime::{self, Runtime};

#[derive(Debug)]
pub(crate) struct Connection {
    raw: Raw,
    runtime: Runtime,
}

/// A message from a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Incoming {
    Event { zxid: i64, kind: i32, path: String },
    Reply { xid: i32, zxid: i64, error: ErrorCode, body: Bytes },
    Closed,
}

impl Connection {
    pub(crate) fn open(address: SocketAddr) -> Result<Self> {
        let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
        let raw = runtime.block_on(Raw::try_connect(address))?;
        Ok(Self { raw, runtime })
    }

    /// Sends a connect request. Returns `None` if the server closes the connection without a response.
    pub(crate) fn handshake(&mut self, request: &ConnectRequest) -> Result<Option<ConnectResponse>> {
        self.send(&connect_frame(request))?;
        let Some(frame) = self.frame()? else { return Ok(None) };
        let expected = if request.read_only.is_some() { 37 } else { 36 };
        ensure!(frame.len() == expected, "a handshake is answered with {} bytes: {frame:?}", frame.len());
        Ok(Some(ConnectResponse::decode(&frame)?))
    }

    /// Sends raw bytes. A closed connection is reported by the next read.
    pub(crate) fn send(&mut self, bytes: &[u8]) -> Result<()> {
        match self.runtime.block_on(self.raw.try_send(bytes)) {
            Ok(()) => Ok(()),
            Err(error) if gone(&error) => Ok(()),
            Err(error) => Err(error).context("sending"),
        }
    }

    /// Returns the next message.
    pub(crate) fn next(&mut self) -> Result<Incoming> {
        let Some(frame) = self.frame()? else { return Ok(Incoming::Closed) };
        let mut from = Decoder::new(&frame);
        let header = ReplyHeader::decode(&mut from).with_context(|| format!("a header in {frame:?}"))?;
        if header.xid == XID_EVENT {
            let kind = Decoder::new(&frame.slice(16..)).int()?;
            let event = WatchEvent::decode(&mut from).with_context(|| format!("an event in {frame:?}"))?;
            return Ok(Incoming::Event { zxid: header.zxid, kind, path: event.path.into_owned() });
        }
        Ok(Incoming::Reply { xid: header.xid, zxid: header.zxid, error: header.error, body: frame.slice(16..) })
    }

    fn frame(&mut self) -> Result<Option<Bytes>> {
        self.runtime.block_on(self.raw.try_frame()).context("receiving")
    }
}

fn gone(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, NotConnected};
    matches!(error.kind(), BrokenPipe | ConnectionAborted | ConnectionReset | NotConnected)
}
