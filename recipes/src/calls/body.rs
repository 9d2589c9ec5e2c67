//! Request bodies that can be sent again, and response bodies that are read ahead.
//!
//! Every wrapper yields the frames and the error of the original body, in the original order.

use std::{
    collections::VecDeque,
    future::poll_fn,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::BoxError;
use crate::discovery::Pick;

/// Limits of reading ahead. The frame limit stops an endless stream of empty frames.
const PREFETCH_BYTES_MAX: usize = 1024 * 1024;
const PREFETCH_FRAMES_MAX: usize = 4096;

/// A body whose first frames have already been read.
pub(super) struct PrefetchedBody<B: Body> {
    frames: VecDeque<Frame<Bytes>>,
    /// The error that followed `frames`.
    error: Option<B::Error>,
    rest: Option<B>,
    bytes: usize,
}

impl<B: Body<Data = Bytes> + Unpin> PrefetchedBody<B> {
    fn new(body: B) -> Self {
        Self { frames: VecDeque::new(), error: None, rest: Some(body), bytes: 0 }
    }

    /// Reads ahead for at most `time`.
    pub(super) async fn read(body: B, time: Duration) -> Self {
        let mut body = Self::new(body);
        if !time.is_zero() {
            // After a timeout, the caller reads the remaining frames.
            let _ = timeout(time, poll_fn(|cx| body.poll_fill(cx))).await;
        }
        body
    }

    /// Reads until the body is complete, fails, or reaches a limit.
    fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while self.bytes <= PREFETCH_BYTES_MAX && self.frames.len() < PREFETCH_FRAMES_MAX {
            let Some(rest) = &mut self.rest else { break };
            match std::task::ready!(Pin::new(rest).poll_frame(cx)) {
                None => self.rest = None,
                Some(Err(error)) => {
                    self.error = Some(error);
                    self.rest = None;
                }
                Some(Ok(frame)) => {
                    self.bytes += frame.data_ref().map_or(0, Bytes::len);
                    self.frames.push_back(frame);
                }
            }
        }
        Poll::Ready(())
    }

    /// The error that reading ahead ran into.
    pub(super) fn error(&self) -> Option<&B::Error> {
        self.error.as_ref()
    }

    /// The trailers, if they have been read.
    #[cfg(feature = "grpc")]
    pub(super) fn trailers(&self) -> Option<&http::HeaderMap> {
        self.frames.back()?.trailers_ref()
    }

    /// All data, if the body is complete and has no trailers.
    fn data(&self) -> Option<Vec<Bytes>> {
        let is_complete = self.rest.is_none() && self.error.is_none();
        is_complete.then(|| self.frames.iter().map(|frame| frame.data_ref().cloned()).collect()).flatten()
    }
}

impl<B: Body<Data = Bytes, Error: Unpin> + Unpin> Body for PrefetchedBody<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        if let Some(frame) = self.frames.pop_front() {
            return Poll::Ready(Some(Ok(frame)));
        }
        match &mut self.rest {
            Some(rest) => Pin::new(rest).poll_frame(cx),
            None => Poll::Ready(self.error.take().map(Err)),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.frames.is_empty() && self.error.is_none() && self.rest.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        let read = self.frames.iter().filter_map(Frame::data_ref).map(|data| data.len() as u64).sum::<u64>();
        let rest = match &self.rest {
            Some(rest) => rest.size_hint(),
            // An exact size would let a consumer stop before it sees the error.
            None if self.error.is_some() => SizeHint::new(),
            None => SizeHint::with_exact(0),
        };
        let mut size = SizeHint::new();
        size.set_lower(read.saturating_add(rest.lower()));
        if let Some(upper) = rest.upper() {
            size.set_upper(read.saturating_add(upper));
        }
        size
    }
}

/// A request body that can be sent again if no attempt has read from it, or if it was completely available up front.
pub(super) struct ReplayableBody<B: Body> {
    copy: Option<Vec<Bytes>>,
    /// The body while no attempt has it. Unused if there is a copy.
    idle: Mutex<Option<PrefetchedBody<B>>>,
    size: SizeHint,
}

impl<B: Body<Data = Bytes> + Unpin> ReplayableBody<B> {
    pub(super) async fn new(body: B) -> Self {
        let size = body.size_hint();
        let mut body = PrefetchedBody::new(body);
        // Must not wait: in a bidirectional stream, the rest of the request can depend on the response.
        let _ = poll_fn(|cx| Poll::Ready(body.poll_fill(cx))).await;
        let copy = body.data();
        Self { idle: Mutex::new(copy.is_none().then_some(body)), copy, size }
    }

    /// Whether the body can be sent again even after an instance has read it.
    pub(super) fn is_buffered(&self) -> bool {
        self.copy.is_some()
    }

    /// Whether the body is available for another attempt.
    pub(super) fn can_resend(&self) -> bool {
        self.is_buffered() || self.idle.lock().is_some()
    }

    /// Returns the body for one attempt, and the handle that shows what the attempt did with it.
    pub(super) fn lend(&self) -> (AttemptBody<B>, Arc<Loan<B>>) {
        let body = match &self.copy {
            Some(copy) => {
                let frames = copy.iter().cloned().map(Frame::data).collect();
                Some(PrefetchedBody { frames, error: None, rest: None, bytes: 0 })
            }
            None => self.idle.lock().take(),
        };
        let loan = Arc::new(Loan { unread: Mutex::new(body), has_failed: AtomicBool::new(false) });
        (AttemptBody { loan: loan.clone(), taken: None, size: self.size }, loan)
    }

    /// Takes the body back from a failed attempt. Returns false if the attempt has started to read it.
    pub(super) fn reclaim(&self, loan: &Loan<B>) -> bool {
        let Some(body) = loan.unread.lock().take() else { return false };
        if !self.is_buffered() {
            *self.idle.lock() = Some(body);
        }
        true
    }
}

/// The state that an [`AttemptBody`] shares with its call.
pub(super) struct Loan<B: Body> {
    unread: Mutex<Option<PrefetchedBody<B>>>,
    has_failed: AtomicBool,
}

impl<B: Body> Loan<B> {
    /// Whether the caller's body returned an error, which is not the fault of the instance.
    pub(super) fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Acquire)
    }
}

/// The request body of one attempt. It takes the data only when the connection first reads it.
pub(super) struct AttemptBody<B: Body> {
    loan: Arc<Loan<B>>,
    taken: Option<PrefetchedBody<B>>,
    size: SizeHint,
}

impl<B: Body<Data = Bytes, Error: Into<BoxError> + Unpin> + Unpin> Body for AttemptBody<B> {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let Self { loan, taken, .. } = self.get_mut();
        if taken.is_none() {
            *taken = loan.unread.lock().take();
        }
        // Ending the stream normally would send a complete request with an empty body.
        let abandoned = "not sending the request body of an abandoned attempt; no action is needed";
        let Some(body) = taken else { return Poll::Ready(Some(Err(abandoned.into()))) };
        Pin::new(body).poll_frame(cx).map_err(|error| {
            loan.has_failed.store(true, Ordering::Release);
            error.into()
        })
    }

    fn is_end_stream(&self) -> bool {
        self.taken.as_ref().is_some_and(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.size
    }
}

/// A response body that counts as a call in flight until it is complete.
pub(super) struct InFlightBody<B> {
    body: B,
    pick: Option<Arc<Pick>>,
}

impl<B: Body> InFlightBody<B> {
    pub(super) fn new(body: B, pick: Arc<Pick>) -> Self {
        // A caller need not read an empty body.
        Self { pick: (!body.is_end_stream()).then_some(pick), body }
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for InFlightBody<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let frame = Pin::new(&mut self.body).poll_frame(cx);
        if matches!(frame, Poll::Ready(None | Some(Err(_)))) {
            drop(self.pick.take());
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
