//! `GET config` and `POST config`.

use std::{borrow::Cow, collections::BTreeSet, ops::Not};

use axum::{extract::State, response::Response};
use quorate_recipes::config::{ConfigError, mask};
use serde::{Deserialize, Deserializer, Serialize};

use super::{check_name, parameters};
use crate::{
    error::ApiError,
    extract::{Caller, Json, Page, Query},
    gateway::Gateway,
    inputs::Inputs,
    pool::Purpose,
    sources::{ConfigValue, Configuration},
    views::Blocking,
};

/// Each profile adds two watches to a view.
const PROFILES_MAX: usize = 16;
pub(crate) const EDIT_BYTES_MAX: usize = 1 << 20;
const CHANGES_MAX: usize = 1_000;

parameters!(ReadQuery {
    at: String,
    profile: Option<String>,
    after: Option<String>,
    limit: Option<usize>,
    reveal: Option<bool>
});

#[derive(Serialize)]
struct SettingPage<'a> {
    revision: u64,
    settings: Vec<SettingJson<'a>>,
    next: Option<String>,
    partial: bool,
}

#[derive(Serialize)]
struct SettingJson<'a> {
    key: &'a str,
    value: Option<Cow<'a, str>>,
    raw: Option<Cow<'a, str>>,
    from: String,
    #[serde(skip_serializing_if = "Not::not")]
    masked: bool,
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
    Ok(gateway.respond(&snapshot, ("config", &page, reveal), || {
        let ConfigValue { config, is_partial } = &snapshot.value;
        // The recipe's order ignores case and punctuation.
        let mut settings: Vec<_> = config.settings().collect();
        settings.sort_by_key(|setting| setting.key);
        let (settings, next) = page.of(settings, |setting| setting.key);
        let settings = settings.into_iter();
        let settings = settings.map(|one| {
            let (value, raw) = if reveal {
                (one.value.map(Cow::from), one.raw.map(Cow::from))
            } else {
                (config.masked(one.key), one.raw.map(|raw| mask(one.key, raw)))
            };
            SettingJson {
                key: one.key,
                masked: [&value, &raw].iter().any(|text| matches!(text, Some(Cow::Owned(_)))),
                value,
                raw,
                from: one.origin.to_string(),
                error: if one.value.is_none() { config.value_error(one.key) } else { None },
            }
        });
        SettingPage { revision: config.revision(), settings: settings.collect(), next, partial: *is_partial }
    }))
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
#[serde(deny_unknown_fields)]
pub(super) struct Edit {
    application: String,
    profile: Option<String>,
    message: Option<String>,
    changes: Vec<Change>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Change {
    key: String,
    /// Absent for an unconditional change, and null if the key must not be set.
    #[serde(default, deserialize_with = "present")]
    before: Option<Option<String>>,
    /// Required, so that forgetting it does not remove the key.
    #[serde(deserialize_with = "Option::deserialize")]
    value: Option<String>,
}

fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Option<String>>, D::Error> {
    Option::deserialize(deserializer).map(Some)
}

#[derive(Serialize)]
pub(super) struct Edited {
    revision: u64,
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
    // Each edit loads its own copy of the settings.
    let key = Configuration::key(&request.application, request.profile.as_slice());
    let inputs = Inputs::of::<Configuration>(gateway.host(), &writer, &key).await.map_err(failed)?;
    let _charge = inputs.check().and_then(|bytes| gateway.buffers().charge(bytes)).map_err(failed)?;
    let config = Configuration::stored(&writer, &key).await?;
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

impl Edit {
    fn check(&self) -> Result<(), ApiError> {
        check_name("application", &self.application)?;
        self.profile.iter().try_for_each(|profile| check_name("profile", profile))?;
        // Reads split the profile at commas. A context with such a name can still be emptied.
        if let Some(profile) = self.profile.as_ref().filter(|_| self.changes.iter().any(|one| one.value.is_some())) {
            quorate_recipes::config::check_profile(profile).map_err(|error| ApiError::invalid("profile", error))?;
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
