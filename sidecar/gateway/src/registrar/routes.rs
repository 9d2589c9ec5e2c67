//! `POST services/register`, `services/deregister` and `services/status`.

use std::collections::BTreeMap;

use axum::{
    Router,
    extract::State,
    response::{IntoResponse as _, Response},
    routing::post,
};
use quorate_recipes::discovery::Status;
use quorate_reports::services::InstanceJson;
use serde::{Deserialize, Serialize};

use super::{Definition, Registrar, leases::WORKER_TTL};
use crate::{ApiError, Caller, Json};

pub(crate) fn routes(registrar: Registrar) -> Router {
    Router::new()
        .route("/api/v1/services/register", post(register))
        .route("/api/v1/services/deregister", post(deregister))
        .route("/api/v1/services/status", post(set_status))
        .with_state(registrar)
}

#[derive(Serialize)]
struct Registered<T> {
    #[serde(flatten)]
    instance: T,
    #[serde(skip_serializing_if = "Option::is_none")]
    worker_ttl_ms: Option<u64>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    clamped: BTreeMap<String, u64>,
}

async fn register(
    State(registrar): State<Registrar>,
    Caller(caller): Caller,
    Json(definition): Json<Definition>,
) -> Result<Response, ApiError> {
    let worker_ttl_ms = definition.worker.as_ref().map(|_| WORKER_TTL.as_millis() as u64);
    let clamped = (definition.checks.iter().zip(0..))
        .flat_map(|(check, index)| check.clamped().map(move |(field, ms)| (format!("checks[{index}].{field}"), ms)))
        .collect();
    let instance = registrar.register(&caller, definition).await?;
    Ok(axum::Json(Registered { instance: InstanceJson::new(&instance), worker_ttl_ms, clamped }).into_response())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Deregister {
    service: String,
    id: String,
    worker: Option<String>,
}

async fn deregister(
    State(registrar): State<Registrar>,
    Caller(caller): Caller,
    Json(body): Json<Deregister>,
) -> Result<Response, ApiError> {
    registrar.deregister_worker(&caller, &body.service, &body.id, body.worker.as_deref()).await?;
    Ok(axum::Json(serde_json::Map::new()).into_response())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SetStatus {
    service: String,
    id: String,
    status: String,
}

async fn set_status(
    State(registrar): State<Registrar>,
    Caller(caller): Caller,
    Json(body): Json<SetStatus>,
) -> Result<Response, ApiError> {
    let status = [Status::OutOfService, Status::Up].into_iter().find(|status| status.as_str() == body.status);
    let invalid = || ApiError::invalid("status", format!("expected OUT_OF_SERVICE or UP, not {:?}", body.status));
    let instance = registrar.set_status(&caller, &body.service, &body.id, status.ok_or_else(invalid)?).await?;
    Ok(axum::Json(InstanceJson::new(&instance)).into_response())
}
