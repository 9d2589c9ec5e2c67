//! The gRPC message framing of a session's stream, within the server's memory budget.
//!
//! tonic's codec keeps two buffers per stream, each as large as the largest message so far, and reveals neither the
//! length of an incoming message nor when an outgoing one has been written. Here, an idle stream has no buffer.

use std::{
    convert::Infallible,
    future::poll_fn,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use axum::http::{HeaderMap, HeaderValue, Response, header::CONTENT_TYPE};
use bytes::{BufMut as _, Bytes, BytesMut};
use futures_util::future::BoxFuture;
use hyper::body::{Body as HttpBody, Frame};
use prost::Message as _;
use quorate_proto::v1::{ClientFrame, ServerFrame};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tonic::{Code, Status, body::Body};

use crate::{advice::Diagnostic, config::limits, guarded_bytes::guarded_bytes};

/// The compression flag and the length that precede each message.
const PREFIX_BYTES: usize = 5;
/// Messages up to this size do not wait for memory, so that heartbeats and locks always get through.
const SMALL_MESSAGE_BYTES: usize = 32 << 10;
/// What the transport buffers for a stream that is not being read.
const WINDOW_BYTES: usize = limits::STREAM_WINDOW_BYTES as usize;

/// The memory for large incoming messages, which all streams share. Each message counts as its length plus
/// `WINDOW_BYTES`.
#[derive(Clone, Debug)]
pub(super) struct ReceiveBudget {
    bytes_max: usize,
    bytes: Arc<Semaphore>,
    /// A stream that waits for `bytes` fills its flow control window, so those streams are limited too.
    waiters: Arc<Semaphore>,
}

impl ReceiveBudget {
    pub(super) fn new(bytes_max: usize) -> Self {
        let [bytes, waiters] = [bytes_max, bytes_max / WINDOW_BYTES].map(|permits| Arc::new(Semaphore::new(permits)));
        Self { bytes_max, bytes, waiters }
    }

    fn reserve(&self, length: usize) -> Result<BoxFuture<'static, OwnedSemaphorePermit>, Status> {
        let waiter = self.waiters.clone().try_acquire_owned().map_err(|_full| {
            Diagnostic::new("too many clients are sending large requests to this server concurrently")
                .with_hint("attach again, or raise the server's --memory-limit")
                .into_status(Code::ResourceExhausted)
        })?;
        let reserved = self.bytes.clone().acquire_many_owned((length + WINDOW_BYTES).min(self.bytes_max) as u32);
        Ok(Box::pin(async move {
            let _waiter = waiter;
            reserved.await.expect("the semaphore is never closed")
        }))
    }
}

/// A frame from the client.
pub(super) struct Received {
    pub(super) frame: ClientFrame,
    pub(super) bytes: usize,
    /// Held until the frame's writes are proposed, or fit into the budget of the backlog.
    pub(super) memory: Option<OwnedSemaphorePermit>,
}

/// Reads the frames of a request body.
pub(super) struct FrameReader {
    body: Body,
    budget: ReceiveBudget,
    /// The unread rest of the last HTTP/2 frame.
    chunk: Bytes,
    /// The start of a prefix or message that spans several chunks.
    partial: BytesMut,
    /// The length of the message whose prefix has been read.
    length: Option<usize>,
    reserving: Option<BoxFuture<'static, OwnedSemaphorePermit>>,
    memory: Option<OwnedSemaphorePermit>,
}

impl FrameReader {
    pub(super) fn new(body: Body, budget: ReceiveBudget) -> Self {
        Self {
            body,
            budget,
            chunk: Default::default(),
            partial: Default::default(),
            length: None,
            reserving: None,
            memory: None,
        }
    }

    /// Returns the next frame, or `None` after the client's last one. Cancel safe.
    pub(super) async fn next(&mut self) -> Result<Option<Received>, Status> {
        let bytes = match self.length {
            Some(length) => length,
            None => match self.read(PREFIX_BYTES).await? {
                Some(prefix) => self.begin(&prefix)?,
                None => return Ok(None),
            },
        };
        if let Some(reserving) = &mut self.reserving {
            self.memory = Some(reserving.await);
            self.reserving = None;
        }
        let message = self.read(bytes).await?.ok_or_else(|| malformed("the stream closed within it"))?;
        self.length = None;
        Ok(Some(Received {
            frame: ClientFrame::decode(message).map_err(malformed)?,
            bytes,
            memory: self.memory.take(),
        }))
    }

    fn begin(&mut self, prefix: &[u8]) -> Result<usize, Status> {
        let &[0, a, b, c, d] = prefix else {
            let compressed = Diagnostic::new("compressed frames are not supported").with_hint("disable compression");
            return Err(compressed.into_status(Code::Unimplemented));
        };
        let length = u32::from_be_bytes([a, b, c, d]) as usize;
        let limit = limits::FRAME_BYTES_MAX;
        if length > limit {
            return Err(Diagnostic::new(format!("frame of {length} bytes exceeds the limit of {limit} bytes"))
                .with_hint("send smaller frames")
                .into_status(Code::OutOfRange));
        }
        self.reserving = (length > SMALL_MESSAGE_BYTES).then(|| self.budget.reserve(length)).transpose()?;
        Ok(*self.length.insert(length))
    }

    /// Reads exactly `length` bytes, without copying them if they are in one chunk. Cancel safe.
    async fn read(&mut self, length: usize) -> Result<Option<Bytes>, Status> {
        loop {
            let missing = length - self.partial.len();
            let part = self.chunk.split_to(missing.min(self.chunk.len()));
            if part.len() == length {
                return Ok(Some(part));
            }
            if !part.is_empty() {
                self.partial.reserve(missing);
                self.partial.put(part);
            }
            if self.partial.len() == length {
                return Ok(Some(std::mem::take(&mut self.partial).freeze()));
            }
            let Some(frame) = poll_fn(|context| Pin::new(&mut self.body).poll_frame(context)).await else {
                return Ok(None);
            };
            self.chunk = frame?.into_data().unwrap_or_default();
        }
    }
}

fn malformed(cause: impl std::fmt::Display) -> Status {
    Diagnostic::new(format!("cannot decode a frame: {cause}"))
        .with_hint("send `ClientFrame` messages")
        .into_status(Code::Internal)
}

/// Encodes a frame with its prefix.
pub(super) fn encode(frame: &ServerFrame) -> Bytes {
    let length = frame.encoded_len();
    let mut bytes = Vec::with_capacity(PREFIX_BYTES + length);
    bytes.put_u8(0);
    bytes.put_u32(length as u32);
    frame.encode_raw(&mut bytes);
    bytes.into()
}

/// Returns the same bytes, and a receiver that resolves when the transport has written or discarded them.
pub(super) fn tracked(bytes: Bytes) -> (Bytes, oneshot::Receiver<Infallible>) {
    let (held, released) = oneshot::channel();
    (guarded_bytes(bytes, held), released)
}

/// A response that streams encoded frames, and closes with the first error or with `OK`.
pub(super) fn response(frames: mpsc::Receiver<Result<Bytes, Status>>) -> Response<Body> {
    let mut response = Response::new(Body::new(ResponseBody(Some(frames))));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

struct ResponseBody(Option<mpsc::Receiver<Result<Bytes, Status>>>);

impl HttpBody for ResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Some(frames) = &mut self.0 else { return Poll::Ready(None) };
        let frame = ready!(frames.poll_recv(context)).unwrap_or_else(|| Err(Status::ok("")));
        Poll::Ready(Some(frame.map(Frame::data).or_else(|status| {
            self.0 = None;
            let mut trailers = HeaderMap::new();
            status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))
        })))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt as _, stream};
    use quorate_proto::v1::AttachRequest;

    use super::*;

    fn frame(name_bytes: usize) -> ClientFrame {
        let attach = AttachRequest { client_name: "x".repeat(name_bytes), ..Default::default() };
        ClientFrame { attach: Some(attach), requests: Vec::new() }
    }

    fn reader(frames: &[ClientFrame], chunk_bytes: usize, budget: &ReceiveBudget) -> FrameReader {
        let mut bytes = Vec::new();
        for frame in frames {
            bytes.put_uint(frame.encoded_len() as u64, PREFIX_BYTES);
            frame.encode_raw(&mut bytes);
        }
        let chunks: Vec<_> = bytes.chunks(chunk_bytes).map(|chunk| Ok::<_, Infallible>(chunk.to_vec())).collect();
        FrameReader::new(Body::new(axum::body::Body::from_stream(stream::iter(chunks))), budget.clone())
    }

    #[quorate_testkit::test]
    async fn frames_are_read_across_any_chunk_boundary() {
        let frames = [frame(3), ClientFrame::default(), frame(20)];
        for chunk_bytes in 1..50 {
            let mut reader = reader(&frames, chunk_bytes, &ReceiveBudget::new(0));
            for frame in &frames {
                assert_eq!(reader.next().await.unwrap().unwrap().frame, *frame);
            }
            assert!(reader.next().await.unwrap().is_none());
        }
    }

    #[quorate_testkit::test]
    async fn only_large_frames_wait_for_memory() {
        let budget = ReceiveBudget::new(WINDOW_BYTES);
        let stream = |name_bytes| reader(&[frame(name_bytes)], 1000, &budget);
        let first = stream(100_000).next().await.unwrap();
        let mut second = stream(100_000);

        assert!(second.next().now_or_never().is_none());
        assert_eq!(stream(100_000).next().await.err().unwrap().code(), Code::ResourceExhausted);
        assert!(stream(100).next().await.unwrap().is_some());
        drop(first);
        assert_eq!(second.next().await.unwrap().unwrap().frame, frame(100_000));
    }
}
