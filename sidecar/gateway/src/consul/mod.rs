//! The discovery part of Consul's HTTP API, as a translation of the gateway's views and registrar. It has no state.
//!
//! It accepts whatever Consul accepts, unless ignoring it would give a wrong result. That is rejected by name.

mod agent;
mod agent_checks;
mod catalog;
mod check;
mod definition;
mod extras;
mod fields;
mod file;
mod params;
mod render;

use axum::{
    Router,
    extract::Request,
    http::{StatusCode, header},
    middleware::{from_fn_with_state, map_request},
    response::{IntoResponse, Response},
    routing::{any, get, put},
};

pub(crate) use self::{
    definition::{consul_field, upgrade},
    extras::Extras,
    file::AgentFile,
    render::consul_id,
};
use crate::{ApiError, Gateway, background, error::Unnamed, registrar::Registrar};

const DATACENTER: &str = "dc1";
/// The version whose behavior the routes follow. Clients choose features by it.
const VERSION: &str = "1.7.3";

type Result<T> = std::result::Result<T, TextError>;

#[derive(Clone)]
struct Consul {
    gateway: Gateway,
    registrar: Registrar,
}

pub(crate) fn routes(gateway: &Gateway, registrar: &Registrar) -> Router {
    let cached = Router::new()
        .route("/v1/catalog/service/{*name}", get(catalog::service))
        .route("/v1/health/service/{*name}", get(catalog::health))
        .route_layer(from_fn_with_state(gateway.host().clone(), background::handle_unless_cached));
    Router::new()
        .route("/v1/catalog/datacenters", get(async || axum::Json([DATACENTER])))
        .route("/v1/catalog/nodes", get(catalog::nodes))
        .route("/v1/catalog/services", get(catalog::services))
        .route("/v1/health/checks/{*name}", get(catalog::checks))
        .route("/v1/health/state/{state}", get(catalog::checks_in_state))
        .route("/v1/status/leader", get(agent::leader))
        .route("/v1/agent/self", get(agent::describe))
        .route("/v1/agent/services", get(agent::services))
        .route("/v1/agent/checks", get(agent_checks::list))
        .route_layer(from_fn_with_state(gateway.host().clone(), background::handle))
        .merge(cached)
        // The routes below keep instances registered. They wait for the background runtime only to read or change an override.
        .route("/v1/agent/service/register", put(agent::register))
        .route("/v1/agent/service/deregister/{*id}", put(agent::deregister))
        .route("/v1/agent/service/maintenance/{*id}", put(agent::maintenance))
        .route("/v1/agent/check/register", put(agent_checks::register))
        .route("/v1/agent/check/deregister/{*id}", put(agent_checks::deregister))
        .route("/v1/agent/check/{action}/{*id}", put(agent_checks::report))
        .route("/v1/{*rest}", any(async |request: Request| unsupported(request.uri().path())))
        .layer(map_request(params::move_token_to_header))
        .with_state(Consul { gateway: gateway.clone(), registrar: registrar.clone() })
}

fn unsupported(path: &str) -> TextError {
    let message =
        format!("cannot serve {path:?}: this Consul route is not supported; see docs/reference/consul-migration.md");
    ApiError::new(StatusCode::NOT_IMPLEMENTED, "unsupported", message).into()
}

/// An error with a plain-text body, which Consul's clients show to their users.
struct TextError(ApiError);

impl From<ApiError> for TextError {
    fn from(error: ApiError) -> Self {
        Self(error)
    }
}

impl IntoResponse for TextError {
    fn into_response(self) -> Response {
        let text = self.0.to_string();
        let (mut head, _) = self.0.into_response().into_parts();
        head.headers.remove(header::CONTENT_TYPE);
        if let Some(unnamed) = head.extensions.get_mut::<Unnamed>() {
            unnamed.render = |error| TextError(error).into_response();
        }
        (head, [(header::X_CONTENT_TYPE_OPTIONS, "nosniff")], text).into_response()
    }
}
