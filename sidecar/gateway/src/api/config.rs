//! `GET config` and `POST config`.

use std::{borrow::Cow, collections::BTreeSet, ops::Not};

use axum::{extract::State, http::StatusCode, response::Response};
use quorate::Client;
use quorate_recipes::{
    config::{Config, ConfigError, mask},
    internal::{is_hidden, value_error},
};
use serde::{Deserialize, Deserializer, Serialize};

use super::{check_name, parameters};
use crate::{
    Principal,
    error::ApiError,
    extract::{Caller, Json, Page, Query},
    gateway::Gateway,
    inputs::Inputs,
    limits::EDIT_BYTES_MAX,
    pool::Purpose,
    sources::{ConfigValue, Configuration, Editable},
    views::{Blocking, in_time},
};

/// Each profile adds two watches to a view.
const PROFILES_MAX: usize = 16;
const CHANGES_MAX: usize = 1_000;
/// About a hundred settings. Loading fewer takes no longer than refreshing a view of them.
const EDIT_CACHED_FROM_BYTES: u64 = 100 << 10;

parameters!(ReadQuery {
    /// The application.
    at: String,
    /// Up to 16 active profiles, separated by commas. A later one wins.
    profile: Option<String>,
    reveal: Option<bool>,
    after: Option<String>,
    limit: Option<usize>,
    since: Option<String>
});

#[derive(Serialize)]
#[cfg_attr(test, derive(JsonSchema))]
struct SettingPage<'a> {
    /// The zxid of the latest change.
    revision: u64,
    settings: Vec<SettingJson<'a>>,
    next: Option<String>,
    /// Pass it as `since` to receive only what changes afterwards.
    cursor: String,
    /// Present if the response has only the changes: the keys that are no longer listed.
    #[serde(skip_serializing_if = "Option::is_none")]
    removed: Option<Vec<&'a str>>,
    /// Whether ACLs hide settings from the caller.
    partial: bool,
    /// Changes when the ensemble is restored or bootstrapped again. A context that is then empty may have been lost.
    ensemble_id: String,
    /// The nodes that the settings are read from, highest precedence first.
    contexts: Vec<ContextState<'a>>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(JsonSchema))]
struct ContextState<'a> {
    path: &'a str,
    /// Whether it stores no settings.
    empty: bool,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(JsonSchema))]
struct SettingJson<'a> {
    key: &'a str,
    /// The value with its placeholders resolved. Null if it is unusable, for example because a placeholder has no value.
    value: Option<Cow<'a, str>>,
    /// The value as it is stored.
    raw: Option<Cow<'a, str>>,
    /// The node that stores it.
    from: String,
    /// Whether a likely secret is masked.
    #[serde(skip_serializing_if = "Not::not")]
    masked: bool,
    /// Whether an ACL hides a node with this key from the caller. Keys below it may then be set without being listed.
    #[serde(skip_serializing_if = "Not::not")]
    hidden: bool,
    /// Why `value` is null, for people.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

pub(super) async fn read(
    State(gateway): State<Gateway>,
    Caller(principal): Caller,
    Query(query): Query<ReadQuery>,
) -> Result<Response, ApiError> {
    let key = view_key(&query.at, query.profile.as_deref())?;
    let blocking = query.blocking();
    let page = Page::new(query.after, query.limit)?;
    let snapshot = gateway.views().read::<Configuration>(&principal, &key, blocking).await?;
    let reveal = query.reveal.unwrap_or(true);
    // What is masked in a value depends on other settings.
    let changed = page.changes(&snapshot.changes, query.since.as_deref().filter(|_| reveal));
    Ok(gateway
        .respond(&snapshot, ("config", &page, reveal, &changed), || {
            let ConfigValue { config, source, is_partial } = &snapshot.value;
            let mut removed = changed.clone();
            let settings = config.settings().filter(|one| removed.as_mut().is_none_or(|keys| keys.remove(one.key)));
            let mut settings: Vec<_> = settings.collect();
            // The recipe's order ignores case and punctuation.
            settings.sort_by_key(|setting| setting.key);
            let (settings, next) = page.of(settings, |setting| setting.key);
            let settings = settings.into_iter();
            let settings = settings.map(|one| {
                let (value, raw) = if reveal {
                    (one.value.map(Cow::from), one.raw.map(Cow::from))
                } else {
                    (config.masked(one.key), one.raw.map(|raw| mask(one.key, raw)))
                };
                let masked = [&value, &raw].iter().any(|text| matches!(text, Some(Cow::Owned(_))));
                let error = match one.value {
                    Some(_) => None,
                    // The reason can quote a part of the value.
                    None if masked => Some("its placeholders cannot be resolved".to_owned()),
                    None => value_error(config, one.key),
                };
                let hidden = is_hidden(config, one.key);
                SettingJson { key: one.key, masked, hidden, value, raw, from: one.origin.to_string(), error }
            });
            SettingPage {
                revision: config.revision(),
                settings: settings.collect(),
                next,
                cursor: snapshot.changes.cursor(),
                removed: removed.map(Vec::from_iter),
                partial: *is_partial,
                ensemble_id: format!("{:#018x}", source.ensemble_id.unwrap_or(0)),
                contexts: source.contexts.iter().map(|(path, empty)| ContextState { path, empty: *empty }).collect(),
            }
        })
        .await)
}

/// Checks the parameters `at` and `profile`, and returns the key of their view.
pub(crate) fn view_key(at: &str, profile: Option<&str>) -> Result<String, ApiError> {
    check_name("at", at)?;
    let profiles = profile.iter().flat_map(|list| list.split(',')).map(str::trim);
    let profiles: Vec<_> = profiles.filter(|profile| !profile.is_empty()).collect();
    if profiles.len() > PROFILES_MAX {
        return Err(ApiError::invalid(
            "profile",
            format!("expected at most {PROFILES_MAX} profiles, not {}", profiles.len()),
        ));
    }
    profiles.iter().try_for_each(|profile| check_name("profile", profile))?;
    Ok(Configuration::key(at, &profiles))
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct Edit {
    application: String,
    /// The profile whose settings are changed. By default, those without a profile.
    profile: Option<String>,
    /// Shown in the history. At most 1,024 bytes.
    message: Option<String>,
    changes: Vec<Change>,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields)]
struct Change {
    key: String,
    /// The stored value that the key must have, or null if it must not be set. Omit it for an unconditional change.
    #[serde(default, deserialize_with = "present")]
    before: Option<Option<String>>,
    /// The new value, or null to remove the key.
    #[serde(deserialize_with = "Option::deserialize")]
    value: Option<String>,
}

fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Option<String>>, D::Error> {
    Option::deserialize(deserializer).map(Some)
}

#[derive(Serialize)]
#[cfg_attr(test, derive(JsonSchema))]
pub(super) struct Edited {
    revision: u64,
    /// Why the edit may lack its intended effect, or is not fully recorded in the history. Absent if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

pub(super) async fn edit(
    State(gateway): State<Gateway>,
    Caller(principal): Caller,
    Json(request): Json<Edit, EDIT_BYTES_MAX>,
) -> Result<axum::Json<Edited>, ApiError> {
    request.check()?;
    let failed = |error: ApiError| error.during(format!("edit the settings of {:?}", request.application));
    let writer = gateway.pool().writer(&principal, Purpose::Requests).map_err(failed)?;
    writer.connected().await.map_err(failed)?;
    // Each edit indexes all settings.
    let key = Configuration::key(&request.application, request.profile.as_slice());
    let inputs = Inputs::of::<Configuration>(gateway.host(), &writer, &key).await.map_err(failed)?;
    let _charge = inputs.check().and_then(|bytes| gateway.buffers().charge(bytes)).map_err(failed)?;
    let config = current_settings(&gateway, &principal, &writer, &key, &inputs).await?;
    let mut edit = config.edit();
    if let Some(profile) = &request.profile {
        edit = edit.profile(profile);
    }
    if let Some(message) = &request.message {
        edit = edit.message(message);
    }
    for Change { key, before, .. } in &request.changes {
        if let Some(before) = before {
            edit = edit.expect(key, before.as_deref());
        }
    }
    let edit = edit.change_all(request.changes.iter().map(|change| (&change.key, change.value.as_ref())));
    let mut warnings: Vec<_> = edit.warnings()?.iter().map(ToString::to_string).collect();
    let revision = match edit.apply().await {
        Ok(committed) => {
            warnings.extend(committed.warning.map(|warning| warning.to_string()));
            committed.revision
        }
        // A request that is repeated after a lost response succeeds again.
        Err(ConfigError::Mismatch { current, .. }) if request.is_applied(&current) => {
            config.refresh().await?;
            warnings.clear();
            config.revision()
        }
        Err(error) => return Err(error.into()),
    };
    Ok(axum::Json(Edited { revision, warnings }))
}

/// Takes large settings from a view, unless readers use all memory for views.
async fn current_settings(
    gateway: &Gateway,
    principal: &Principal,
    writer: &Client,
    key: &str,
    inputs: &Inputs,
) -> Result<Config, ApiError> {
    if inputs.loading_bytes() < EDIT_CACHED_FROM_BYTES {
        return Configuration::stored(writer, key).await;
    }
    let config = match gateway.views().read::<Editable>(principal, key, Blocking::NONE).await {
        Err(error) if error.status() == StatusCode::TOO_MANY_REQUESTS => {
            return Configuration::stored(writer, key).await;
        }
        view => view?.value.0.clone(),
    };
    in_time::<Editable, _>(key, async { Ok(config.refresh().await?) }).await?;
    Ok(config)
}

impl Edit {
    fn check(&self) -> Result<(), ApiError> {
        check_name("application", &self.application)?;
        self.profile.iter().try_for_each(|profile| check_name("profile", profile))?;
        // Reads split the profile at commas. A context with such a name can still be emptied.
        if let Some(profile) = self.profile.as_ref().filter(|_| self.changes.iter().any(|one| one.value.is_some())) {
            quorate_recipes::internal::check_profile(profile).map_err(|error| ApiError::invalid("profile", error))?;
        }
        let count = self.changes.len();
        if !(1..=CHANGES_MAX).contains(&count) {
            return Err(ApiError::invalid("changes", format!("expected 1 to {CHANGES_MAX} changes, not {count}")));
        }
        let mut keys = BTreeSet::new();
        match self.changes.iter().map(|change| &change.key).enumerate().find(|(_, key)| !keys.insert(*key)) {
            Some((at, key)) => {
                Err(ApiError::invalid(&format!("changes[{at}].key"), format!("{key:?} is repeated; remove one")))
            }
            None => Ok(()),
        }
    }

    /// Whether every key is known to have its new value.
    fn is_applied(&self, current: &[(String, Option<String>)]) -> bool {
        self.changes
            .iter()
            .all(|change| current.iter().any(|(key, value)| *key == change.key && *value == change.value))
    }
}

#[cfg(test)]
pub(crate) mod contract {
    use serde_json::json;

    use super::*;
    use crate::openapi::tests::api::{Api, NAME, length};

    pub(crate) fn describe(api: &mut Api) {
        api.get::<ReadQuery>("/api/v1/config", "getConfig", "Read the effective settings of an application")
            .name_parameter("at")
            .returns_view::<SettingPage<'_>>("The settings, sorted by key.");
        api.post::<Edit>("/api/v1/config", "editConfig", "Change settings in one transaction")
            .example(json!({ "application": "orders", "changes": [{ "key": "db.pool.max-size", "before": null, "value": "20" }] }))
            .errors(&[404, 409])
            .returns::<Edited>("All changes are applied.");
        api.constrain::<Edit>(json!({
            "application": { "$ref": NAME },
            "profile": length(1, crate::api::NAME_BYTES_MAX),
            "message": { "maxLength": 1024 },
            "changes": { "minItems": 1, "maxItems": CHANGES_MAX },
        }));
        api.constrain::<Change>(json!({
            "key": { "minLength": 1 },
            "value": { "required": true },
        }));
    }
}
