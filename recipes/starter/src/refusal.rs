//! Responds for a handler that has failed because this instance lacks a role, whatever its error type.
//!
//! A refusal makes the caller send the request again. This module is therefore the only one that lets it leave the
//! server, and never after work under a role or a lock.

use axum::{
    Extension,
    http::StatusCode,
    response::{IntoResponse, Response},
};
use quorate_recipes::{
    Target,
    internal::{RequestRecord, calls::INTERRUPTED},
};

use crate::{Problem, RoleError, problem::grpc_error};

const DEADLINE_EXCEEDED: &str = "4";
const FAILED_PRECONDITION: &str = "9";

/// Runs a handler. A refusal has the required role as its [`Target`] extension.
pub(crate) async fn settle(handler: impl Future<Output = Response>) -> Response {
    let record = RequestRecord::start();
    let mut response = record.scope(handler).await;
    let recorded = record.refused();
    // A task that the handler has spawned has no record, but its `Problem` names the role. Such tasks may also have worked.
    let has_worked = record.has_worked() || recorded.is_none() && record.may_have_worked_elsewhere();
    let refused = response.extensions_mut().remove::<Target>().or(recorded);
    let grpc_status = response.headers().get("grpc-status");
    let is_grpc = grpc_status.is_some();
    let has_failed = grpc_status.map_or(response.status().as_u16() >= 400, |code| code != "0");
    let is_marked = response.headers().contains_key(RoleError::HEADER);
    // HTTP allows a client to repeat any request after a 421.
    let invites_retry = is_marked || refused.is_some() && response.status() == StatusCode::MISDIRECTED_REQUEST;

    if has_worked && invites_retry {
        tracing::warn!(
            "handler required a role after work under another role or a lock; require the role first, in the handler's task"
        );
        let response = replace(response, Problem::interrupted(), is_grpc.then_some(DEADLINE_EXCEEDED));
        return ([(INTERRUPTED, "1")], response).into_response();
    }
    match refused {
        Some(role) if has_failed && !has_worked => {
            if !is_marked {
                response = replace(response, Problem::misdirected(), is_grpc.then_some(FAILED_PRECONDITION));
            }
            ([(RoleError::HEADER, "1")], Extension(role), response).into_response()
        }
        _ if has_failed && record.is_interrupted() => ([(INTERRUPTED, "1")], response).into_response(),
        _ => response,
    }
}

/// Keeps the headers of the application's middleware, such as those for CORS.
fn replace(response: Response, problem: Problem, grpc_code: Option<&str>) -> Response {
    let mut headers = response.into_parts().0.headers;
    for name in [RoleError::HEADER, "grpc-status-details-bin", "content-length", "content-encoding"] {
        headers.remove(name);
    }
    let mut response = match grpc_code {
        Some(code) => grpc_error(code, &problem.report().1),
        None => problem.into_response(),
    };
    headers.extend(response.headers_mut().drain());
    *response.headers_mut() = headers;
    response
}
