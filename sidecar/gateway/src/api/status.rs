//! `GET status` and `GET sessions`, which return the same as on the admin port.

use axum::{extract::State, response::IntoResponse};
use serde::Deserialize;

use crate::{
    error::ApiError,
    extract::{Caller, Query},
    gateway::Gateway,
};

#[derive(Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct StatusQuery {}

pub(super) async fn status(
    State(gateway): State<Gateway>,
    Caller(principal): Caller,
    _: Query<StatusQuery>,
) -> impl IntoResponse {
    axum::Json(gateway.host().status_for(&principal))
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct SessionsQuery {
    /// The `next` of the previous page.
    after: Option<String>,
    /// The page size, clamped to between 1 and 1,000.
    limit: Option<usize>,
}

pub(super) async fn sessions(
    State(gateway): State<Gateway>,
    Caller(principal): Caller,
    Query(query): Query<SessionsQuery>,
) -> Result<impl IntoResponse, ApiError> {
    Ok(axum::Json(gateway.host().sessions(&principal, query.after.as_deref(), query.limit)?))
}

#[cfg(test)]
pub(crate) mod contract {
    use serde_json::json;

    use super::*;
    use crate::openapi::tests::api::{Api, SESSION_ID, one_of};

    /// The stable part of the server's status. The server's own types have no schema.
    #[derive(JsonSchema)]
    struct Status {
        id: u32,
        role: String,
        leader: Option<u32>,
        zxid: u64,
        version: String,
        ready: bool,
        not_ready: Vec<String>,
        warnings: Vec<String>,
    }

    #[derive(JsonSchema)]
    struct AdminSessions {
        sessions: Vec<AdminSession>,
        next: Option<String>,
    }

    #[derive(JsonSchema)]
    struct AdminSession {
        id: String,
        timeout_ms: u64,
        member: u32,
        ephemerals: u64,
        client_name: String,
        connected_here: bool,
        /// Whether the session expires as soon as its process exits. Null unless the client is connected here.
        crash_detection: Option<bool>,
        /// With crash detection, how long the session outlives its process.
        crash_delay_ms: Option<u64>,
        /// Null unless the session is connected here.
        identity: Option<String>,
        /// Null unless the session is connected here.
        address: Option<String>,
    }

    pub(crate) fn describe(api: &mut Api) {
        api.get::<StatusQuery>("/api/v1/status", "getStatus", "Read the status of this sidecar")
            .returns::<Status>("The same as on the admin port, which documents the further fields.");
        api.constrain::<Status>(json!({
            "role": one_of(&["leader", "follower", "observer", "candidate"]),
        }));
        api.get::<SessionsQuery>("/api/v1/sessions", "listSessions", "List the sessions of the ensemble")
            .parameter("after", json!({ "schema": { "pattern": SESSION_ID } }))
            .parameter("limit", json!({ "schema": { "default": 1000 } }))
            .returns::<AdminSessions>("The sessions, sorted by id.");
    }
}
