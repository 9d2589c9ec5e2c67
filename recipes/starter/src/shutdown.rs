//! The signal that lets a long response finish when the server stops.

use std::convert::Infallible;

use axum::{extract::FromRequestParts, http::request::Parts};
use quorate_recipes::CancellationToken;

/// An extractor that signals when the server stops accepting requests, which is after `quorate.drain`.
///
/// The shutdown waits for every response in flight, so close event streams and long polls with it. A tonic handler finds
/// it in the extensions of its request. Outside of the starter's server, it never signals.
///
/// The shutdown does not wait for a WebSocket, so close it promptly after the signal.
///
/// ```
/// use quorate_starter::Shutdown;
/// use quorate_starter::axum::response::{IntoResponse, sse::{Event, Sse}};
/// use futures_util::{StreamExt, stream};
///
/// async fn events(shutdown: Shutdown) -> impl IntoResponse {
///     let events = stream::pending::<std::io::Result<Event>>();
///     Sse::new(events.take_until(shutdown.wait()))
/// }
/// ```
#[derive(Clone, Debug)]
pub struct Shutdown(CancellationToken);

impl Shutdown {
    pub(crate) fn new(stop: CancellationToken) -> Self {
        Self(stop)
    }

    /// Completes when the server stops accepting requests.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub fn wait(&self) -> impl Future<Output = ()> + Send + use<> {
        self.0.clone().cancelled_owned()
    }
}

impl<S: Sync> FromRequestParts<S> for Shutdown {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        Ok(parts.extensions.get().cloned().unwrap_or_else(|| Self(CancellationToken::new())))
    }
}
