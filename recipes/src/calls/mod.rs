//! Load-balanced HTTP and gRPC calls to a service (features `http` and `grpc`).
//!
//! [`Balancer::grpc`](crate::discovery::Balancer::grpc) returns a channel for tonic clients, and
//! [`Balancer::http`](crate::discovery::Balancer::http) returns a middleware for reqwest. The balancer's strategy
//! chooses an instance for each call. With one healthy instance, a call behaves like a direct call to that instance.
//!
//! # Retries
//!
//! A failed call is retried if its work has not started, or if it is a read or has the mark [`Idempotent`]. A write
//! that may have started is not retried, except for a `PUT` or `DELETE` after a 503 with `Retry-After` or from a starter's
//! `Problem`.
//!
//! | Call | Is retried after |
//! |---|---|
//! | `GET`, `HEAD`, `OPTIONS`, and marked HTTP calls | A lost connection; status 500, 502 to 504, or 506 to 599; a timeout of one attempt |
//! | Marked gRPC calls | `UNAVAILABLE`, `INTERNAL`, `UNKNOWN`, `DEADLINE_EXCEEDED` or `CANCELLED` |
//!
//! A call that a reachable instance has not processed, as when it closes a connection, is sent again up to four times. It
//! returns to the same instance if no other one is responsive.
//!
//! Retrying a call that has reached a handler needs another responsive instance that has not just returned two errors in
//! a row. After a 502 or 504, one error disqualifies an instance. It qualifies again 5 s after its last error, or after a
//! longer `Retry-After`. If no instance qualifies, the caller receives the last error or response.
//!
//! A retry waits for a `Retry-After` or gRPC pushback of up to 5 s and half of the remaining timeout. With a longer one, it
//! goes immediately, to an instance without a recent error.
//!
//! To send a slow read or marked call to a second instance, set `attempt_within` on a gRPC channel or an HTTP balancer.
//! The HTTP client of the starter has no such option.
//!
//! A service prevents a retry by sending 502 or 504 as `application/problem+json`, or a gRPC error with
//! `grpc-retry-pushback-ms: -1`. Do that when its own call has failed, so that retries do not multiply along a chain of
//! services. The header `quorate-interrupted` also prevents a retry. The starter adds it to any error response after
//! interrupted work under a lock or a role.
//!
//! Some requests cannot be sent again:
//!
//! - A streamed request body, which every gRPC call has, is retried only if no instance has read from it, or if all of it,
//!   up to 1 MiB, was available when the call started. A call whose own body fails is not retried.
//! - An unmarked write that has a body in memory fails if its TLS handshake fails. The client cannot
//!   distinguish that from a failure after a redirect.
//!
//! # Ejection
//!
//! An instance that is unreachable, keeps failing or leaves calls unanswered receives no calls until it recovers. Its
//! pending calls continue. Declare calls that are meant to be slow with [`HealthyWithin`].
//!
//! Five server errors in a row eject an instance for 1 s. That time doubles while the errors continue, up to 30 s. Three
//! unanswered calls also eject it, unless it has responded to another call in between.
//!
//! A call is *unanswered* if it times out or exceeds that time. Unless you have set the time, a cancellation after 500 ms
//! counts too. Once a call has exceeded both that time and 5 s, its instance is probed. If the instance is ejected as
//! unreachable or for unanswered calls, a read or marked call is then also sent to another one. A probe times out after
//! 2 s, and the probes of an unreachable instance are at most 4 s apart.
//!
//! Errors and unanswered calls eject at most half of the reachable instances, and none if all fail. The failing instances
//! that remain are still logged as ejected. An instance that refuses connections, ignores a probe or has lost its address to
//! another service returns when a background probe reaches it. If no instance is reachable, calls go to all of them.
//!
//! Only a real call can show that an instance no longer hangs. Every 2 s, one read or marked call is therefore a *trial*,
//! and also goes to a healthy instance 100 ms later. Without such calls, another call is the trial every 30 s, and can fail.
//!
//! An instance that hangs on one route but responds on others is not ejected, so cover that with a
//! [health check](crate::App::check). With little traffic, the calls before the ejection can time out, even if they are reads.
//! The default strategy avoids an instance for 5 s after a timeout, which can delay its ejection.
//!
//! # Another service at the same address
//!
//! A crashed instance stays registered until its session expires, and another service may start at its address before
//! that. A call to a starter service therefore names its instance in the header `quorate-instance`. Another starter
//! service refuses the call before any handler runs, and the call moves to the next instance. If it cannot, the caller
//! receives 421 or `UNAVAILABLE`.
//!
//! For this to work, the dead instance must have registered either the IP address and port at which the call arrives, or
//! the same address as its successor. A service accepts calls that a proxy or a redirect passes on from another address,
//! and calls for any registration that the starter has not made, such as a second name for the same process.
//!
//! # Tracing
//!
//! Each attempt runs in a `tracing` span named `quorate.call`, which `tracing-opentelemetry` exports as a client span.
//! With the `otel` feature, the attempt also sends its trace context, by default in the W3C `traceparent` header.
//!
//! # Without the starter
//!
//! To call several services, collect their balancers into one `HttpServices` middleware. Set a timeout on each request,
//! because there is no default. It covers all attempts together, whereas a timeout on the reqwest client or tonic's
//! `Endpoint` covers each attempt.
//!
//! For TLS, enable the feature of reqwest or tonic, and configure the client or the endpoint. For other protocols, call
//! `balancer.pick()` or `pick_target`, and report the result with `success()` or `failure()`.
//!
//! `NO_PROXY=orders` does not bypass a proxy. List the addresses of the instances, or pass a client without a proxy to
//! `.http().client(direct)`. Health probes always connect directly.
//!
//! The `otel` feature sends the trace context, if your program uses version 0.33 of the `opentelemetry` crate. Calls
//! use its global propagator, or else the W3C `traceparent` header.
//!
//! A view needs about 1 KiB per instance, and `.filter` restricts it. `quorate_recipes::discovery` has the strategies.

pub(crate) mod attempts;
mod body;
mod ejection;
#[cfg(feature = "grpc")]
pub(crate) mod grpc;
#[cfg(feature = "http")]
pub(crate) mod http;
pub(crate) mod outcome;
pub(crate) mod recipient;
pub(crate) mod trace;

use std::{error::Error, iter::successors, time::Duration};

#[cfg(feature = "grpc")]
pub use grpc::Grpc;
#[cfg(feature = "http")]
pub use http::{Http, services::HttpServices};

/// Marks a call as safe to process more than once, so that it can be retried on another instance when its outcome is
/// unknown. Insert it into the extensions of the request. The attempts of a marked call can overlap, and a slow one can
/// take effect after the call has returned. Mark a write, including a `PUT` or `DELETE`, if the service recognizes a
/// repeated request, for example by an idempotency key or a version.
///
/// If the service has several instances, the response to a call that is a read or marked `Idempotent` is buffered until
/// it is complete, for at most 100 ms and 1 MiB. The call can therefore be retried if the instance fails in the middle of
/// a short response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Idempotent;

/// States how long this call may wait for its response while its instance is healthy, as a report or a long poll does.
/// Insert it into the extensions of the request. It replaces the `healthy_within` of the balancer, whose default is 2 s.
///
/// Until then, the call does not count as [unanswered](crate::calls#ejection) unless it times out, and does not move to
/// another instance for being slow. An instance that hangs is noticed that much later. This is not a timeout, and extends
/// none. Calls for a role ignore it.
///
/// ```
/// # #[cfg(feature = "http")]
/// # async fn example(reports: quorate_recipes::ServiceView) -> reqwest_middleware::Result<()> {
/// use std::time::Duration;
///
/// use quorate_recipes::{calls::HealthyWithin, discovery::LeastBusy};
///
/// let balancer = reports.balancer(LeastBusy::default()).http().healthy_within(Duration::from_secs(5));
/// let http = reqwest_middleware::ClientBuilder::new(reqwest::Client::new()).with(balancer).build();
///
/// let request = http.get("http://reports/annual").timeout(Duration::from_secs(30));
/// request.with_extension(HealthyWithin(Duration::from_secs(20))).send().await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HealthyWithin(pub Duration);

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
    /// instance [refuses](crate::election::Roles) it, it is sent again even if it is not a read or marked [`Idempotent`].
    #[must_use]
    fn to(self, target: crate::Target) -> Self;
}

type BoxError = Box<dyn Error + Send + Sync>;

/// Iterates over an error and its sources.
fn chain<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    successors(Some(error), |error| (*error).source())
}
