//! `GET usage/load` and `GET usage/space`: the reports of `quorate top` and `quorate du`.

use std::time::Duration;

use axum::{Json, extract::State};
use quorate_reports::usage::{self, LIMIT_DEFAULT, LIMIT_MAX, Load, SORT_KEYS, Space};
use serde::Deserialize;

use crate::{
    error::ApiError,
    extract::{Caller, Query},
    gateway::Gateway,
};

/// Fixed and short, because the request occupies a connection for this long.
const INTERVAL: Duration = Duration::from_millis(500);

#[derive(Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct LoadQuery {
    /// The measure to sort by.
    sort: Option<String>,
    /// The number of rows.
    limit: Option<u32>,
}

pub(super) async fn load(
    State(gateway): State<Gateway>,
    Caller(principal): Caller,
    Query(query): Query<LoadQuery>,
) -> Result<Json<Load>, ApiError> {
    let key = query.sort.as_deref().unwrap_or(SORT_KEYS[0]);
    let limit = check_limit(query.limit)?;
    if !SORT_KEYS.contains(&key) {
        return Err(ApiError::invalid("sort", format!("expected one of {}, not {key:?}", SORT_KEYS.join(", "))));
    }
    let mut report = gateway.pool().admin(&principal).ensemble_load(INTERVAL, limit).await?;
    usage::rank(&mut report, key, limit);
    Ok(Json(report.into()))
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct SpaceQuery {
    /// The absolute path of the node.
    at: Option<String>,
    /// The number of rows.
    limit: Option<u32>,
}

pub(super) async fn space(
    State(gateway): State<Gateway>,
    Caller(principal): Caller,
    Query(query): Query<SpaceQuery>,
) -> Result<Json<Space>, ApiError> {
    let path = query.at.as_deref().unwrap_or("/");
    let limit = check_limit(query.limit)?;
    if !gateway.host().can_read() {
        return Err(gateway.host().not_ready().into());
    }
    let report = gateway.pool().admin(&principal).space(path, limit).await?;
    Ok(Json(report.into()))
}

fn check_limit(limit: Option<u32>) -> Result<u32, ApiError> {
    match limit.unwrap_or(LIMIT_DEFAULT) {
        limit @ 1..=LIMIT_MAX => Ok(limit),
        limit => Err(ApiError::invalid("limit", format!("expected a number from 1 to {LIMIT_MAX}, not {limit}"))),
    }
}

#[cfg(test)]
pub(crate) mod contract {
    use serde_json::json;

    use super::*;
    use crate::openapi::tests::api::Api;

    pub(crate) fn describe(api: &mut Api) {
        let limit = json!({ "schema": { "minimum": 1, "maximum": LIMIT_MAX, "default": LIMIT_DEFAULT } });
        api.get::<LoadQuery>("/api/v1/usage/load", "measureLoad", "List the busiest clients of the ensemble")
            .parameter("sort", json!({ "schema": { "enum": SORT_KEYS, "default": SORT_KEYS[0] } }))
            .parameter("limit", limit.clone())
            .returns::<Load>("The load during half a second. Requires the `sessions` permission.");
        api.get::<SpaceQuery>("/api/v1/usage/space", "measureSpace", "List the largest subtrees below a node")
            .parameter("at", json!({ "schema": { "default": "/" } }))
            .parameter("limit", limit)
            .errors(&[404])
            .returns::<Space>("The sizes, from this sidecar's replica. Requires read access to the node.");
    }
}
