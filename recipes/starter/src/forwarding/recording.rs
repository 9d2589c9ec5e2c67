//! Keeps a copy of a request body while it is read, so that it can be read again after a refusal.
//!
//! Nothing is read ahead, so a handler can stream a body of any size, or respond without asking for it.

use std::{
    collections::VecDeque,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use axum::body::{Body, Bytes, HttpBody};
use hyper::body::{Frame, SizeHint};
use parking_lot::Mutex;
use quorate_recipes::internal::RequestRecord;

use crate::Error;

/// What is kept until a route has accepted forwarding, in case a middleware reads the body. It exceeds axum's default limit.
const UNCLAIMED_BYTES_MAX: usize = 3 * MIB;
/// What is kept for a handler, unless it may buffer more.
const HANDLER_BYTES_MAX: usize = 16 * MIB;
/// Stands for the body limit of a handler that has none.
const BODY_LIMIT_MAX: usize = 128 * MIB;
/// What the buffers of a connection take before a refusal arrives.
const IN_FLIGHT_BYTES_MAX: usize = 4 * MIB;
const SMALL_FRAME_BYTES: usize = 4096;
const MIB: usize = 1024 * 1024;

/// A request body, and the frames that have been read from it.
#[derive(Clone)]
pub(super) struct Recording(Arc<Mutex<State>>);

struct State {
    source: Body,
    /// Whether the request states its length. Otherwise, a reader must not, even if all of the body has arrived.
    has_length: bool,
    /// `None` once the body cannot be read again.
    copy: Option<Vec<Frame<Bytes>>>,
    bytes: usize,
    bytes_max: usize,
    /// The number of the latest reader, which alone may read the source.
    reader: u64,
    record: Option<RequestRecord>,
}

impl Recording {
    pub(super) fn new(source: Body) -> Self {
        let state = State {
            has_length: source.size_hint().exact().is_some(),
            source,
            copy: Some(Vec::new()),
            bytes: 0,
            bytes_max: UNCLAIMED_BYTES_MAX,
            reader: 0,
            record: None,
        };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Keeps what a handler with this body limit reads, until its request starts to work.
    pub(super) fn keep_for_handler(&self, body_limit: Option<usize>) {
        let mut state = self.0.lock();
        state.bytes_max = body_limit.unwrap_or(BODY_LIMIT_MAX).saturating_mul(2).max(HANDLER_BYTES_MAX);
        state.record = RequestRecord::current();
    }

    /// Keeps some more, which is on its way when another replica refuses the request too.
    pub(super) fn keep_for_holder(&self) {
        let mut state = self.0.lock();
        state.bytes_max = state.bytes + IN_FLIGHT_BYTES_MAX;
    }

    pub(super) fn stop(&self) {
        self.0.lock().copy = None;
    }

    pub(super) fn can_replay(&self) -> bool {
        self.0.lock().copy.is_some()
    }

    /// Returns the whole body if that is still possible, and makes earlier readers fail.
    pub(super) fn replay(&self) -> Option<Reader> {
        let mut state = self.0.lock();
        let copied = state.copy.as_ref()?.iter().map(clone_frame).collect();
        state.reader += 1;
        Some(Reader { recording: self.clone(), number: state.reader, copied, gate: None })
    }
}

impl State {
    fn poll_source(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let frame = ready!(Pin::new(&mut self.source).poll_frame(cx));
        match &frame {
            Some(Ok(frame)) => self.keep(frame),
            Some(Err(_)) => self.copy = None,
            // A body need not support further polls.
            None => self.source = Body::empty(),
        }
        Poll::Ready(frame.map(|frame| frame.map_err(axum::Error::into_inner)))
    }

    fn keep(&mut self, frame: &Frame<Bytes>) {
        let Some(copy) = &mut self.copy else { return };
        copy.push(clone_frame(frame));
        self.bytes += size_of_val(frame) + frame.data_ref().map_or(0, Bytes::len);
        if self.bytes > self.bytes_max || self.record.as_ref().is_some_and(RequestRecord::has_worked) {
            self.copy = None;
        }
    }
}

/// The body for one handler or one attempt.
pub(super) struct Reader {
    recording: Recording,
    number: u64,
    copied: VecDeque<Frame<Bytes>>,
    gate: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
}

impl Reader {
    /// Yields nothing until `gate` has completed.
    pub(super) fn wait_for(&mut self, gate: impl Future<Output = ()> + Send + 'static) {
        self.gate = Some(Box::pin(gate));
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        if let Some(frame) = self.copied.pop_front() {
            return Poll::Ready(Some(Ok(frame)));
        }
        let mut state = self.recording.0.lock();
        if state.reader != self.number {
            return Poll::Ready(Some(Err("the request has been forwarded to another replica".into())));
        }
        state.poll_source(cx)
    }

    /// Appends the data that has already arrived to a small frame. h2 treats a burst of small frames as an attack.
    fn merge_small(&mut self, frame: Frame<Bytes>, cx: &mut Context<'_>) -> Result<Frame<Bytes>, Error> {
        let Some(first) = frame.data_ref().filter(|data| data.len() < SMALL_FRAME_BYTES) else { return Ok(frame) };
        let mut merged = first.to_vec();
        while merged.len() < SMALL_FRAME_BYTES
            && let Poll::Ready(Some(next)) = self.poll_next(cx)
        {
            let next = next?;
            let Some(data) = next.data_ref() else {
                self.copied.push_front(next);
                break;
            };
            merged.extend_from_slice(data);
        }
        Ok(Frame::data(merged.into()))
    }
}

impl HttpBody for Reader {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        if let Some(gate) = &mut self.gate {
            ready!(gate.as_mut().poll(cx));
            self.gate = None;
        }
        match ready!(self.poll_next(cx)) {
            // The first reader is the local handler.
            Some(Ok(frame)) if self.number > 1 => Poll::Ready(Some(self.merge_small(frame, cx))),
            other => Poll::Ready(other),
        }
    }

    fn is_end_stream(&self) -> bool {
        let state = self.recording.0.lock();
        self.copied.is_empty() && state.reader == self.number && state.source.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let copied: usize = self.copied.iter().filter_map(Frame::data_ref).map(Bytes::len).sum();
        let state = self.recording.0.lock();
        match state.source.size_hint().exact() {
            Some(rest) if state.has_length => SizeHint::with_exact(rest + copied as u64),
            _ => SizeHint::new(),
        }
    }
}

fn clone_frame(frame: &Frame<Bytes>) -> Frame<Bytes> {
    match frame.data_ref() {
        Some(data) => Frame::data(data.clone()),
        None => Frame::trailers(frame.trailers_ref().cloned().unwrap_or_default()),
    }
}
