//! Moves requests to the sidecar's [background runtime](Host::background), where it cannot delay a heartbeat.
//!
//! Views, reports, DNS and the clients that read for them run there. The serving runtime keeps the HTTP connections
//! and whatever renews a lease: locks, registrations, health checks and their sessions. It also sends responses that are
//! cached, which takes less time than waking another thread.

use std::{panic::resume_unwind, task::Poll};

use axum::{
    extract::{Request, State},
    middleware::Next,
    response::Response,
};
use futures_util::{FutureExt as _, future::poll_fn};
use tokio::task::JoinError;
use tokio_util::task::AbortOnDropHandle;

use crate::{ApiError, Host};

tokio::task_local! {
    /// Set while a handler is polled on the serving runtime.
    static IS_SERVING: ();
}

/// Middleware that runs a route's handler on the background runtime. Dropping the future cancels the handler.
pub(crate) async fn handle(State(host): State<Host>, request: Request, next: Next) -> Result<Response, ApiError> {
    finish(&host, next.run(request)).await
}

/// Like [`handle`], but the handler moves only when it first waits. Until then, its work must be of bounded cost.
pub(crate) async fn handle_unless_cached(
    State(host): State<Host>,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let mut handler = next.run(request).boxed();
    match IS_SERVING.sync_scope((), || (&mut handler).now_or_never()) {
        Some(response) => Ok(response),
        None => finish(&host, handler).await,
    }
}

/// Moves a handler of [`handle_unless_cached`] to the background runtime. Elsewhere, it does nothing.
pub(crate) async fn enter() {
    poll_fn(|_| if IS_SERVING.try_with(|()| ()).is_ok() { Poll::Pending } else { Poll::Ready(()) }).await;
}

async fn finish(host: &Host, handler: impl Future<Output = Response> + Send + 'static) -> Result<Response, ApiError> {
    let handler = AbortOnDropHandle::new(host.background().spawn(handler));
    match handler.await.map_err(JoinError::try_into_panic) {
        Ok(response) => Ok(response),
        Err(Ok(panic)) => resume_unwind(panic),
        Err(Err(_cancelled)) => Err(quorate::Error::Closed.into()),
    }
}
