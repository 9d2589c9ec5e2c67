//! Load-balanced HTTP and gRPC calls to a service (features `http` and `grpc`).
//!
//! [`Balancer::grpc`](crate::discovery::Balancer::grpc) returns a channel for tonic clients, and
//! [`Balancer::http`](crate::discovery::Balancer::http) returns a middleware for reqwest. The balancer's strategy
//! chooses an instance for each call. With one healthy instance, a call behaves like a direct call to that instance.
//!
//! # Retries
//!
//! | Failure | Reaction |
//! |---|---|
//! | The connection failed, or the instance refused the call before processing it | Any call is retried on another instance |
//! | The connection was lost, or the instance returned a server error other than those below | An idempotent call is retried on another instance, up to twice |
//! | The attempt timed out, or a proxy returned 502 or 504 | Likewise, except for an unmarked `PUT` or `DELETE`, which may still be running |
//! | The instance returned 502 or 504 as `application/problem+json`, or a negative `grpc-retry-pushback-ms` | The caller receives that response |
//! | No instance is available | The call fails immediately, or after the time set with `wait_up_to` |
//!
//! A call is idempotent if it is marked with [`Idempotent`], or if its HTTP method is `GET`, `HEAD`, `OPTIONS`, `PUT` or
//! `DELETE`. Any other call is processed at most once. All callers of a view share one
//! retry budget, and a retry skips instances that keep failing, so that an outage does not multiply the load. A retry
//! waits for a `Retry-After` of up to 5 s.
//!
//! # Ejection
//!
//! | The instance | Receives calls again |
//! |---|---|
//! | Refuses connections, or is frozen | When a background probe reaches it |
//! | Leaves three calls unanswered without responding to any other | When a pending call or a trial call succeeds |
//! | Returns five server errors in a row | After 1 s, doubling up to 30 s while the errors continue |
//!
//! A call counts as unanswered if it times out, is pending for 2 s, or is cancelled after at least 500 ms. A trial call
//! is a read or a marked call that also goes to a healthy instance after at most 100 ms, so a failed trial does not fail the
//! call. If there is no such call for 30 s, one other call serves as the trial, and that call can fail. The last
//! two rules never eject more than half of the instances.
//!
//! # Tracing
//!
//! Each attempt runs in a `tracing` span named `quorate.call`, which `tracing-opentelemetry` exports as a client span.
//! With the `otel` feature, the attempt also sends its trace context, by default in the W3C `traceparent` header.

#[doc(hidden)]
mod attempts;
mod body;
mod ejection;
#[cfg(feature = "grpc")]
mod grpc;
#[cfg(feature = "http")]
mod http;
#[doc(hidden)]
mod outcome;
#[doc(hidden)]
mod recipient;
mod trace;

use std::{error::Error, iter::successors};

#[cfg(feature = "grpc")]
pub use grpc::{Grpc, forbid_retry};
#[cfg(feature = "http")]
pub use http::Http;
#[cfg(feature = "http")]
#[doc(hidden)]
pub use trace::send_traced;

/// For the starter's forwarding, which is another transport. It is not a stable API.
#[cfg(feature = "http")]
#[doc(hidden)]
pub mod internal {
    pub use super::{
        attempts::{Attempt, Call, Calls, Limits},
        http::{FORWARDED, split},
        outcome::{Outcome, RetryMode},
        recipient::{INTERRUPTED, OTHER_SERVICE, RECIPIENT, name_recipient},
        trace::{inject, record_http_status},
    };
    pub use crate::discovery::{Route, SERVICE_KEY};
}

/// Marks a call as safe to process more than once, so that it can be retried on another instance when its outcome is
/// unknown. Insert it into the extensions of the request. The attempts of a marked call can overlap, and a slow one can
/// take effect after the call has returned.
///
/// If the service has several instances, the response to an idempotent call is buffered until it is complete, for at
/// most 100 ms and 1 MiB. The call can therefore be retried if the instance fails in the middle of a short response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Idempotent;

/// Adds `to` to a request of reqwest or tonic.
///
/// ```
/// # #[cfg(feature = "http")]
/// # async fn example(http: reqwest_middleware::ClientWithMiddleware) -> reqwest_middleware::Result<()> {
/// use quorate_recipes::{Target, calls::ToTarget};
///
/// http.post("http://orders/flush").to(Target::leader("relay")).send().await?;
/// # Ok(()) }
/// ```
pub trait ToTarget {
    /// Sends the request to the instance that `target` names, instead of the one that the strategy chooses.
    ///
    /// A call for a role waits for its holder until shortly before its deadline, or for 25 s if it has none. If an
    /// instance [refuses](crate::election::Roles) it, it is sent again even if it is not idempotent.
    #[must_use]
    fn to(self, target: crate::Target) -> Self;
}

type BoxError = Box<dyn Error + Send + Sync>;

/// Iterates over an error and its sources.
fn chain<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    successors(Some(error), |error| (*error).source())
}
