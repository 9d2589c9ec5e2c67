//! Limits the memory of large requests and responses in flight. Small ones, such as renewals, are never rejected.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use axum::{
    body::to_bytes,
    extract::{Request, State},
    http::Method,
    middleware::Next,
    response::Response,
};
use bytes::Bytes;
use hyper::body::Body as _;
use quorate_sidecar::internal::gateway::guarded_bytes;
use serde::Serialize;

use crate::{
    ApiError,
    limits::{EDIT_BYTES_MAX, Limits},
};

const SMALL_BYTES_MAX: usize = 16 << 10;

#[derive(Clone, Debug)]
pub(crate) struct Buffers {
    used: Arc<AtomicUsize>,
    limits: Limits,
}

/// Counts memory until it is dropped.
#[derive(Debug)]
pub(crate) struct Charge {
    used: Arc<AtomicUsize>,
    bytes: usize,
}

/// The extension of a response whose body already has a [`Charge`].
#[derive(Clone)]
pub(crate) struct Charged;

impl Buffers {
    pub(crate) fn new(limits: Limits) -> Self {
        Self { used: Arc::default(), limits }
    }

    /// The last charge may exceed the limit, so that one of any size succeeds eventually.
    pub(crate) fn charge(&self, bytes: usize) -> Result<Arc<Charge>, ApiError> {
        let charge = Charge { used: self.used.clone(), bytes };
        if self.used.fetch_add(bytes, Relaxed) < self.limits.buffer_bytes || bytes <= SMALL_BYTES_MAX {
            return Ok(Arc::new(charge));
        }
        let max = self.limits.buffer_bytes >> 10;
        let message = format!("this sidecar has reached its limit of {max} KiB of data in flight; retry later");
        Err(ApiError::limit(message).without_operation())
    }

    /// Serializes a response, and stops at the size limit. Escaping can make JSON six times as large as its data.
    pub(crate) fn serialize(&self, value: &impl Serialize) -> Result<Bytes, ApiError> {
        let mut writer = LimitedWriter { bytes: Vec::new(), max: self.limits.response_bytes };
        if serde_json::to_writer(&mut writer, value).is_ok() {
            return Ok(writer.bytes.into_boxed_slice().into());
        }
        let max = writer.max >> 10;
        let message = format!("the response exceeds {max} KiB; request fewer items, or raise --memory-limit");
        Err(ApiError::limit(message).without_operation())
    }
}

impl Charge {
    /// Keeps this charge until `bytes` have been sent.
    pub(crate) fn attach(self: Arc<Self>, bytes: Bytes) -> Bytes {
        guarded_bytes(bytes, self)
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.used.fetch_sub(self.bytes, Relaxed);
    }
}

/// Middleware that charges the body of a write, or the response to a read.
pub(crate) async fn charge_bodies(
    State(buffers): State<Buffers>,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    if request.method() != Method::GET {
        // Only an edit can be very large, and a renewal must pass even if it declares no length.
        let undeclared = if request.uri().path().starts_with("/api/v1/config") { u64::MAX } else { 0 };
        let bytes = request.body().size_hint().exact().unwrap_or(undeclared).min(EDIT_BYTES_MAX as u64);
        let _charge = buffers.charge(bytes as usize)?;
        return Ok(next.run(request).await);
    }
    let response = next.run(request).await;
    let bytes = response.body().size_hint().lower() as usize;
    if bytes <= SMALL_BYTES_MAX || response.extensions().get::<Charged>().is_some() {
        return Ok(response);
    }
    let charge = buffers.charge(bytes)?;
    let (head, body) = response.into_parts();
    let body = to_bytes(body, usize::MAX).await.map_err(ApiError::unavailable)?;
    Ok(Response::from_parts(head, charge.attach(body).into()))
}

struct LimitedWriter {
    bytes: Vec<u8>,
    max: usize,
}

impl io::Write for LimitedWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.bytes.len() + bytes.len() > self.max {
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        self.bytes.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
