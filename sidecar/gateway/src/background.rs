//! Moves requests to the sidecar's [background runtime](Host::background), where it cannot delay a heartbeat.
//!
//! Views, reports, DNS and the clients that read for them run there. The serving runtime keeps the HTTP connections
//! and whatever renews a lease: locks, registrations, health checks and their sessions.

use std::panic::resume_unwind;

use axum::{
    extract::{Request, State},
    middleware::Next,
    response::Response,
};
use tokio::task::JoinError;
use tokio_util::task::AbortOnDropHandle;

use crate::{ApiError, Host};

/// Middleware that runs a route's handler on the background runtime. Dropping the future cancels the handler.
pub(crate) async fn handle(State(host): State<Host>, request: Request, next: Next) -> Result<Response, ApiError> {
    let handler = AbortOnDropHandle::new(host.background().spawn(next.run(request)));
    match handler.await.map_err(JoinError::try_into_panic) {
        Ok(response) => Ok(response),
        Err(Ok(panic)) => resume_unwind(panic),
        Err(Err(_cancelled)) => Err(quorate::Error::Closed.into()),
    }
}
