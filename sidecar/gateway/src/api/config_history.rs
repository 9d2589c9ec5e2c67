//! `GET config/history` and `POST config/rollback`. Each request reads the history from the local replica.

use std::{borrow::Cow, sync::Arc, time::SystemTime};

use axum::{
    extract::State,
    http::header,
    response::{IntoResponse as _, Response},
};
use quorate::Client;
use quorate_recipes::{
    config::{History, HistoryEntry, KeyChange, mask},
    internal::history_subtrees,
};
use quorate_reports::settings::ROOT;
use serde::{Deserialize, Serialize};

use super::check_name;
use crate::{
    buffers::Charge,
    error::ApiError,
    extract::{Caller, Json, Page, Query},
    gateway::Gateway,
    inputs::Inputs,
    pool::Purpose,
};

/// A page ends with the entry that takes it to this size.
const PAGE_BYTES: usize = 256 << 10;

#[derive(Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct HistoryQuery {
    /// The application.
    at: String,
    /// Only this profile. By default, the application and all of its profiles.
    profile: Option<String>,
    after: Option<String>,
    limit: Option<usize>,
    /// Whether to return likely secrets instead of masking them.
    #[serde(default)]
    reveal: bool,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(JsonSchema))]
struct HistoryPage<'a> {
    entries: Vec<EntryJson<'a>>,
    next: Option<String>,
    stale_ms: u128,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(JsonSchema))]
struct EntryJson<'a> {
    /// The zxid of the change.
    revision: u64,
    /// Since the Unix epoch, if it is known.
    time_ms: Option<u128>,
    /// The authenticated identity that made the edit.
    author: Option<&'a str>,
    /// The author's message.
    message: Option<&'a str>,
    /// Whether the nodes were changed without a record.
    direct: bool,
    /// Whether all keys and values are available. A missing value is `<unknown>`.
    complete: bool,
    /// For a rollback, the revision that it reverted.
    undoes: Option<u64>,
    /// For a rollback, the revision that it returned to.
    restores: Option<u64>,
    changes: Vec<ChangeJson<'a>>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(JsonSchema))]
struct ChangeJson<'a> {
    /// The path of the context, such as `/config/orders,prod`.
    context: &'a str,
    key: &'a str,
    /// Null if the key was not set.
    before: Option<Cow<'a, str>>,
    /// Null if the key is removed.
    after: Option<Cow<'a, str>>,
    /// Whether a likely secret is masked.
    masked: bool,
}

pub(super) async fn history(
    State(gateway): State<Gateway>,
    Caller(principal): Caller,
    Query(query): Query<HistoryQuery>,
) -> Result<Response, ApiError> {
    check_name("at", &query.at)?;
    let parse = |text: &str| {
        let invalid = |_| ApiError::invalid("after", format!("expected the `next` of a previous page, not {text:?}"));
        text.parse::<u64>().map_err(invalid)
    };
    let after = query.after.as_deref().map(parse).transpose()?;
    let limit = Page::new(None, query.limit)?.limit();
    let reader = gateway.pool().reader(&principal)?;
    let (history, _charge) = open(&gateway, &reader, &query.at, query.profile.as_deref()).await?;
    let all = history.entries().await?;

    let mut older = all.iter().skip_while(|entry| after.is_some_and(|after| entry.revision >= after));
    let mut entries = Vec::new();
    let mut bytes = 0;
    while entries.len() < limit
        && bytes < PAGE_BYTES
        && let Some(entry) = older.next()
    {
        bytes += entry.changes.iter().map(change_bytes).sum::<usize>();
        entries.push(entry_json(entry, query.reveal));
    }
    let next = older.next().and(entries.last()).map(|last| last.revision.to_string());
    respond(&gateway, &HistoryPage { entries, next, stale_ms: gateway.host().stale_for().as_millis() })
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct RollbackRequest {
    application: String,
    /// Only this profile.
    profile: Option<String>,
    /// Whether to revert only `revision`, or all changes after it.
    mode: Mode,
    /// A revision from the history.
    revision: u64,
    /// Fail unless the `revision` of a dry run is still this one.
    if_revision: Option<u64>,
    /// Shown in the history. At most 1,024 bytes.
    message: Option<String>,
    /// Change nothing, and list conflicts instead of failing.
    #[serde(default)]
    dry_run: bool,
    /// Overwrite `conflicts`, and skip `unavailable` keys.
    #[serde(default)]
    force: bool,
    /// Return likely secrets instead of masking them.
    #[serde(default)]
    reveal: bool,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(rename_all = "snake_case")]
enum Mode {
    Undo,
    Restore,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(JsonSchema))]
struct RollbackJson<'a> {
    /// The new revision, or the latest one if nothing was changed.
    revision: u64,
    changes: Vec<ChangeJson<'a>>,
    /// The keys for which the rollback overwrites a later or direct change.
    conflicts: Vec<String>,
    /// The keys whose earlier state was not recorded, or is hidden by an ACL.
    unavailable: Vec<String>,
    /// Why the rollback is not fully recorded in the history.
    warnings: Vec<String>,
}

pub(super) async fn rollback(
    State(gateway): State<Gateway>,
    Caller(principal): Caller,
    Json(request): Json<RollbackRequest>,
) -> Result<Response, ApiError> {
    check_name("application", &request.application)?;
    let failed = |error: ApiError| error.during(format!("roll back the settings of {:?}", request.application));
    let writer = gateway.pool().writer(&principal, Purpose::Requests).map_err(failed)?;
    writer.connected().await.map_err(failed)?;
    let (history, _charge) =
        open(&gateway, &writer, &request.application, request.profile.as_deref()).await.map_err(failed)?;
    let mut rollback = match request.mode {
        Mode::Undo => history.undo(request.revision).await?,
        Mode::Restore => history.restore(request.revision).await?,
    };
    if let Some(message) = request.message {
        rollback = rollback.message(message);
    }
    // A dry run lists conflicts instead of failing.
    rollback = rollback.force(request.force || request.dry_run);
    if let Err(error) = rollback.check() {
        if !request.dry_run {
            // This fails in the same way, and audits the attempt.
            _ = rollback.apply().await;
        }
        return Err(error.into());
    }

    let revision = rollback.revision();
    let changes = rollback.changes().to_vec();
    // A request that is repeated after a lost response has nothing left to change, and succeeds again.
    if let Some(expected) = request.if_revision.filter(|expected| *expected != revision && !changes.is_empty()) {
        let message = format!(
            "cannot roll back: the settings are at revision {revision}, not {expected}; preview the rollback again"
        );
        let keys: Vec<_> = changes.into_iter().map(|change| change.key).collect();
        return Err(ApiError::conflict(message).with("keys", keys));
    }
    let mut result = RollbackJson {
        revision,
        changes: changes.iter().map(|change| change_json(change, request.reveal)).collect(),
        conflicts: rollback.conflicts().to_vec(),
        unavailable: rollback.unavailable().to_vec(),
        warnings: Vec::new(),
    };
    // Only a request that has changed nothing may fail because of the size of its response.
    let preview = respond(&gateway, &result)?;
    if request.dry_run {
        return Ok(preview);
    }
    let committed = rollback.apply().await?;
    result.revision = committed.revision;
    result.warnings.extend(committed.warning.map(|warning| warning.to_string()));
    Ok(axum::Json(result).into_response())
}

/// Charges the memory that reading the history takes.
async fn open(
    gateway: &Gateway,
    client: &Client,
    application: &str,
    profile: Option<&str>,
) -> Result<(History, Arc<Charge>), ApiError> {
    let mut history = History::new(client, ROOT, application);
    if let Some(profile) = profile {
        check_name("profile", profile)?;
        history = history.profile(profile);
    }
    let bytes = Inputs::new(gateway.host(), history_subtrees(&history).await?).check()?;
    Ok((history, gateway.buffers().charge(bytes)?))
}

fn respond(gateway: &Gateway, body: &impl Serialize) -> Result<Response, ApiError> {
    Ok(([(header::CONTENT_TYPE, "application/json")], gateway.buffers().serialize(body)?).into_response())
}

fn entry_json(entry: &HistoryEntry, reveal: bool) -> EntryJson<'_> {
    let since_epoch = entry.time.and_then(|time| time.duration_since(SystemTime::UNIX_EPOCH).ok());
    EntryJson {
        revision: entry.revision,
        time_ms: since_epoch.map(|time| time.as_millis()),
        author: entry.author.as_deref(),
        message: entry.message.as_deref(),
        direct: entry.direct,
        complete: entry.complete,
        undoes: entry.undoes,
        restores: entry.restores,
        changes: entry.changes.iter().map(|change| change_json(change, reveal)).collect(),
    }
}

fn change_json<'a>(change: &'a KeyChange, reveal: bool) -> ChangeJson<'a> {
    let show = |value: &'a str| {
        if reveal || value == HistoryEntry::UNKNOWN_VALUE { Cow::from(value) } else { mask(&change.key, value) }
    };
    let before = change.before.as_deref().map(show);
    let after = change.after.as_deref().map(show);
    let masked = [&before, &after].iter().any(|value| matches!(value, Some(Cow::Owned(_))));
    ChangeJson { context: &change.context, key: &change.key, before, after, masked }
}

fn change_bytes(KeyChange { context, key, before, after, .. }: &KeyChange) -> usize {
    [context, key].into_iter().chain(before).chain(after).map(String::len).sum()
}

#[cfg(test)]
pub(crate) mod contract {
    use serde_json::json;

    use super::*;
    use crate::openapi::tests::api::{Api, NAME, length};

    pub(crate) fn describe(api: &mut Api) {
        api.get::<HistoryQuery>(
            "/api/v1/config/history",
            "getConfigHistory",
            "List the recent changes to the settings of an application",
        )
        .name_parameter("at")
        .parameter("profile", json!({ "schema": { "$ref": NAME } }))
        .returns::<HistoryPage<'_>>(
            "The changes, newest first. A page with large values has fewer than `limit` entries.",
        );
        api.post::<RollbackRequest>(
            "/api/v1/config/rollback",
            "rollBackConfig",
            "Revert changes to settings in one transaction, or preview that",
        )
        .example(json!({ "application": "orders", "mode": "undo", "revision": 8, "dry_run": true }))
        .errors(&[404, 409])
        .returns::<RollbackJson<'_>>("The rollback is applied, unless it was a dry run.");
        api.constrain::<RollbackRequest>(json!({
            "application": { "$ref": NAME },
            "profile": length(1, crate::api::NAME_BYTES_MAX),
            "message": { "maxLength": 1024 },
        }));
    }
}
