//! The agent routes for the individual checks of this sidecar's instances.

use axum::{
    Json,
    extract::{Path, Request, State},
    http::{StatusCode, Uri},
};
use serde_json::{Map, Value, json};

use super::{
    Consul, Result, agent::BODY_BYTES_MAX, check, definition, fields::Fields, params::Params, render, unsupported,
};
use crate::{ApiError, Caller, Principal, body, checks::CheckStatus};

pub(super) async fn list(State(consul): State<Consul>, Caller(caller): Caller, uri: Uri) -> Result<Json<Value>> {
    Params::new(&uri, &[])?;
    let mut checks = Map::new();
    for record in consul.visible(&caller, |_| true).await? {
        let instance = record.instance();
        let count = record.health.checks().count();
        let service_id = render::consul_id(instance);
        let mut common = json!(render::check(instance));
        common["Definition"] = json!({});
        let mut add = |id: String, name: Option<&str>, kind: &str, status: CheckStatus, output: &str, notes: &str| {
            let mut entry = common.clone();
            entry["Name"] = name.map_or_else(|| format!("Service '{}' check", instance.name()), str::to_owned).into();
            for (field, text) in [("CheckID", &*id), ("Type", kind), ("Output", output), ("Notes", notes)] {
                entry[field] = text.into();
            }
            entry["Status"] = json!(status);
            checks.entry(id).or_insert(entry);
        };
        for ((check, status, output), number) in record.health.checks().zip(1..) {
            let id = check.id.clone().unwrap_or_else(|| render::check_id(&service_id, number, count));
            let (name, notes) = check.consul.as_ref().map_or((None, ""), |it| (it.name.as_deref(), &it.notes));
            add(id, name, check.type_name(), status, output, notes);
        }
        if consul.is_in_maintenance(&caller, instance).await? {
            let id = format!("{}{service_id}", render::MAINTENANCE_PREFIX);
            add(id, Some(render::MAINTENANCE_NAME), "maintenance", CheckStatus::Critical, "", "");
        }
    }
    Ok(Json(checks.into()))
}

pub(super) async fn register(State(consul): State<Consul>, Caller(caller): Caller, request: Request) -> Result<()> {
    Params::new(request.uri(), &[])?;
    let (id, check) = check::parse_separate(Fields::parse(&body(request, BODY_BYTES_MAX).await?)?)?;
    let record = consul.find(&caller, &id, "register a check").await?;
    let added = consul.registrar.add_check(&caller, &record, check).await;
    // The request has the fields of the check at its top level.
    let translate = |field: &str| definition::consul_field(field.rsplit('.').next().unwrap_or(field), 0);
    Ok(added.map_err(|error| error.rename_field(translate))?)
}

pub(super) async fn deregister(
    consul: State<Consul>,
    Caller(caller): Caller,
    id: Path<String>,
    uri: Uri,
) -> Result<()> {
    Params::new(&uri, &[])?;
    if let Some(service_id) = id.strip_prefix(render::MAINTENANCE_PREFIX) {
        let found = consul.visible(&caller, |record| render::consul_id(record.instance()) == service_id).await?;
        if let Some(record) = found.first() {
            consul.set_maintenance(&caller, record.instance(), false).await?;
        }
    } else if let Some(record) = consul.visible(&caller, |record| record.has_check(&id)).await?.first() {
        consul.registrar.remove_check(&caller, record, &id).await?;
    }
    Ok(())
}

pub(super) async fn report(
    State(consul): State<Consul>,
    Caller(caller): Caller,
    Path((action, id)): Path<(String, String)>,
    request: Request,
) -> Result<()> {
    let note = Params::new(request.uri(), &[])?.all("note").next().unwrap_or_default().to_owned();
    let (status, note) = match action.as_str() {
        "pass" => (CheckStatus::Passing, note),
        "warn" => (CheckStatus::Warning, note),
        "fail" => (CheckStatus::Critical, note),
        "update" => {
            let mut fields = Fields::parse(&body(request, BODY_BYTES_MAX).await?)?;
            let update = (fields.require("Status")?, fields.take("Output")?.unwrap_or_default());
            fields.finish().map(|()| update)?
        }
        _ => return Err(unsupported(request.uri().path())),
    };
    let Err(error) = consul.registrar.report(&caller, &id, status, &note).await else { return Ok(()) };
    // Another team's check with the same id must neither be revealed nor keep the caller from registering again.
    let is_unknown = match error.status() {
        StatusCode::NOT_FOUND => true,
        StatusCode::FORBIDDEN => consul.visible(&caller, |record| record.has_check(&id)).await?.is_empty(),
        _ => return Err(error.into()),
    };
    Err(if is_unknown { unknown_ttl_check(&id) } else { other_owner(&id, &caller) }.into())
}

/// Clients register again when they recognize this error: by the text of Consul 1.7.3, or by the status or the text of
/// later versions.
fn unknown_ttl_check(id: &str) -> ApiError {
    ApiError::not_found(format!(
        "CheckID {id:?} does not have associated TTL. Unknown check ID {id:?}; correct the id, or register the service again"
    ))
}

fn other_owner(id: &str, caller: &Principal) -> ApiError {
    ApiError::forbidden(format!(
        "cannot renew check {id:?} as {caller} from {}: it was registered with another identity or from another \
         address; use the same ones, or register the service again",
        caller.address()
    ))
}
