//! `GET status` and `GET sessions`, which return the same as on the admin port.

use axum::{extract::State, response::IntoResponse};
use serde::Deserialize;

use crate::{
    error::ApiError,
    extract::{Caller, Query},
    gateway::Gateway,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct StatusQuery {}

pub(super) async fn status(State(gateway): State<Gateway>, _: Caller, _: Query<StatusQuery>) -> impl IntoResponse {
    axum::Json(gateway.host().status())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SessionsQuery {
    after: Option<String>,
    limit: Option<usize>,
}

pub(super) async fn sessions(
    State(gateway): State<Gateway>,
    Caller(principal): Caller,
    Query(query): Query<SessionsQuery>,
) -> Result<impl IntoResponse, ApiError> {
    Ok(axum::Json(gateway.host().sessions(&principal, query.after.as_deref(), query.limit)?))
}
