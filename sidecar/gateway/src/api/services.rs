//! `GET services` and `GET instances`.

use axum::{extract::State, response::Response};
use quorate_recipes::{Instance, internal::find_instance};
use quorate_reports::services::InstanceJson;
use serde::{Deserialize, Serialize};

use super::{check_name, parameters};
use crate::{
    error::ApiError,
    extract::{Caller, Page, Query},
    gateway::Gateway,
    sources::{Instances, Services},
    views::Blocking,
};

parameters!(ListQuery { after: Option<String>, limit: Option<usize> });

#[derive(Serialize)]
#[cfg_attr(test, derive(JsonSchema))]
struct ServicePage<'a> {
    services: Vec<ServiceJson<'a>>,
    next: Option<String>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(JsonSchema))]
struct ServiceJson<'a> {
    name: &'a str,
    /// The number of instances that are up.
    up: usize,
    /// The number of instances.
    instances: usize,
}

pub(super) async fn list(
    State(gateway): State<Gateway>,
    Caller(principal): Caller,
    Query(query): Query<ListQuery>,
) -> Result<Response, ApiError> {
    let blocking = query.blocking();
    let page = Page::new(query.after, query.limit)?;
    let snapshot = gateway.views().read::<Services>(&principal, "", blocking).await?;
    gateway.check_instances(snapshot.value.has_instances())?;
    Ok(gateway
        .respond(&snapshot, ("services", &page), || {
            let services = snapshot.value.services.iter();
            let services = services.map(|one| ServiceJson { name: &one.name, up: one.up, instances: one.instances });
            let (services, next) = page.of(services, |service| service.name);
            ServicePage { services, next }
        })
        .await)
}

parameters!(InstancesQuery {
    /// The service. An unknown service has no instances.
    at: String,
    /// Only instances with this tag.
    tag: Option<String>,
    /// Only instances in this zone.
    zone: Option<String>,
    /// Include instances that are not up.
    all: Option<bool>,
    after: Option<String>,
    limit: Option<usize>,
    since: Option<String>
});

#[derive(Serialize)]
#[cfg_attr(test, derive(JsonSchema))]
struct InstancePage<'a> {
    instances: Vec<InstanceJson<'a>>,
    next: Option<String>,
    /// Pass it as `since` to receive only what changes afterwards.
    cursor: String,
    /// Present if the response has only the changes: the ids that are no longer listed.
    #[serde(skip_serializing_if = "Option::is_none")]
    removed: Option<Vec<&'a str>>,
}

pub(super) async fn instances(
    State(gateway): State<Gateway>,
    Caller(principal): Caller,
    Query(query): Query<InstancesQuery>,
) -> Result<Response, ApiError> {
    let blocking = query.blocking();
    let InstancesQuery { at, tag, zone, all, after, limit, since, .. } = query;
    let all = all.unwrap_or(false);
    check_name("at", &at)?;
    let page = Page::new(after, limit)?;
    let snapshot = gateway.views().read::<Instances>(&principal, &at, blocking).await?;
    gateway.check_instances(!snapshot.value.is_empty())?;
    let changed = page.changes(&snapshot.changes, since.as_deref());
    Ok(gateway
        .respond(&snapshot, ("instances", &tag, &zone, all, &page, &changed), || {
            let matches = |instance: &&Instance| {
                tag.as_ref().is_none_or(|tag| instance.has_tag(tag))
                    && (zone.is_none() || instance.zone() == zone.as_deref())
            };
            let find = |id: &str| find_instance(&snapshot.value.listed, id, !all).filter(matches);
            let (instances, next) = match &changed {
                Some(ids) => (ids.iter().filter_map(|id| find(id)).collect(), None),
                None => page.of(snapshot.value.iter(!all).map(|instance| &**instance).filter(matches), |one| one.id()),
            };
            InstancePage {
                instances: instances.into_iter().map(InstanceJson::new).collect(),
                next,
                cursor: snapshot.changes.cursor(),
                removed: changed.as_ref().map(|ids| ids.iter().copied().filter(|id| find(id).is_none()).collect()),
            }
        })
        .await)
}

#[cfg(test)]
pub(crate) mod contract {
    use serde_json::json;

    use super::*;
    use crate::openapi::tests::api::{Api, one_of};

    pub(crate) fn describe(api: &mut Api) {
        api.get::<ListQuery>("/api/v1/services", "listServices", "List the services")
            .returns_view::<ServicePage<'_>>("The services that the caller may read, sorted by name.");
        api.get::<InstancesQuery>("/api/v1/instances", "listInstances", "List the instances of a service")
            .name_parameter("at")
            .parameter("all", json!({ "schema": { "default": false } }))
            .returns_view::<InstancePage<'_>>("The instances, sorted by id.");
        api.constrain::<InstanceJson<'_>>(json!({
            "status": one_of(&["UP", "STARTING", "DOWN", "OUT_OF_SERVICE"]),
        }));
    }
}
