//! `GET usage/load` and `GET usage/space`: the reports of `quorate top` and `quorate du`.

use std::time::Duration;

use axum::{Json, extract::State};
use quorate_reports::usage::{self, LIMIT_DEFAULT, LIMIT_MAX, SORT_KEYS};
use serde::Deserialize;
use serde_json::Value;

use crate::{
    error::ApiError,
    extract::{Caller, Query},
    gateway::Gateway,
};

/// Fixed and short, because the request occupies a connection for this long.
const INTERVAL: Duration = Duration::from_millis(500);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct LoadQuery {
    sort: Option<String>,
    limit: Option<u32>,
}

pub(super) async fn load(
    State(gateway): State<Gateway>,
    Caller(principal): Caller,
    Query(query): Query<LoadQuery>,
) -> Result<Json<Value>, ApiError> {
    let (key, limit) = (query.sort.as_deref().unwrap_or(SORT_KEYS[0]), check_limit(query.limit)?);
    if !SORT_KEYS.contains(&key) {
        return Err(ApiError::invalid("sort", format!("expected one of {}, not {key:?}", SORT_KEYS.join(", "))));
    }
    let mut report = gateway.pool().admin(&principal).ensemble_load(INTERVAL, limit).await?;
    usage::rank(&mut report, key, limit);
    Ok(Json(usage::load_json(&report)))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SpaceQuery {
    at: Option<String>,
    limit: Option<u32>,
}

pub(super) async fn space(
    State(gateway): State<Gateway>,
    Caller(principal): Caller,
    Query(query): Query<SpaceQuery>,
) -> Result<Json<Value>, ApiError> {
    let (path, limit) = (query.at.as_deref().unwrap_or("/"), check_limit(query.limit)?);
    if !gateway.host().can_read() {
        return Err(gateway.host().not_ready().into());
    }
    let report = gateway.pool().admin(&principal).space(path, limit).await?;
    Ok(Json(usage::space_json(&report)))
}

fn check_limit(limit: Option<u32>) -> Result<u32, ApiError> {
    match limit.unwrap_or(LIMIT_DEFAULT) {
        limit @ 1..=LIMIT_MAX => Ok(limit),
        limit => Err(ApiError::invalid("limit", format!("expected a number from 1 to {LIMIT_MAX}, not {limit}"))),
    }
}
