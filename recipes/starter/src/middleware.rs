//! Traces and measures every request, and turns panics and axum's rejections into problems.

pub(crate) mod observation;
mod rejection;

use std::{any::Any, panic::AssertUnwindSafe, sync::Arc};

use axum::{
    Router,
    extract::{MatchedPath, Request, State},
    http::{StatusCode, header::CONTENT_TYPE},
    middleware::{Next, from_fn_with_state},
    response::{IntoResponse, Response},
};
use futures_util::FutureExt;
use observation::{Observation, Observer};
use tracing::Instrument;

use crate::{Problem, forwarding, problem::grpc_error, refusal, telemetry::Metrics};

const GRPC: &str = "application/grpc";
const UNIMPLEMENTED: &str = "12";
const INTERNAL: &str = "13";

/// Applies the middleware to the routes and the fallback that `router` has now. `forwards` is true if some of them may
/// forward requests.
pub(crate) fn wrap(router: Router, metrics: &Metrics, forwards: bool) -> Router {
    router.layer(from_fn_with_state((Arc::new(Observer::new(metrics.recorder())), forwards), serve))
}

async fn serve(State((observer, forwards)): State<(Arc<Observer>, bool)>, request: Request, next: Next) -> Response {
    let route = request.extensions().get::<MatchedPath>().cloned();
    let route = route.as_ref().map(MatchedPath::as_str);
    // The route of a gRPC service is `/NAME/{*rest}`.
    let service = route.and_then(|route| Some(route.strip_prefix('/')?.split_once("/{*")?.0));
    let is_grpc = (service.is_some() || route.is_none())
        && request.headers().get(CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(GRPC.as_bytes()));
    let mut observation = if is_grpc {
        Observation::grpc(&observer, &request, service)
    } else {
        Observation::http(&observer, &request, route)
    };
    #[cfg(feature = "otlp")]
    crate::telemetry::continue_trace(&observation.span, request.headers());
    let respond = |request| respond(request, next, is_grpc, route.is_some());
    let response = async { if forwards { forwarding::serve(request, respond).await } else { respond(request).await } };
    let response = response.instrument(observation.span.clone()).await;
    observation.set_response(&response);
    response
}

async fn respond(request: Request, next: Next, is_grpc: bool, has_route: bool) -> Response {
    match AssertUnwindSafe(refusal::settle(next.run(request))).catch_unwind().await.map_err(panicked) {
        Ok(response) if !is_grpc => rejection::into_problem(response, has_route).await,
        Ok(response) if response.status() == StatusCode::NOT_FOUND => grpc_error(UNIMPLEMENTED, "unknown service"),
        Ok(response) => response,
        Err(problem) if is_grpc => grpc_error(INTERNAL, &problem.report().1),
        Err(problem) => problem.into_response(),
    }
}

fn panicked(payload: Box<dyn Any + Send>) -> Problem {
    let message = payload.downcast_ref::<&str>().copied().or(payload.downcast_ref::<String>().map(String::as_str));
    Problem::from(format!("the handler panicked: {}", message.unwrap_or("no message")))
}
