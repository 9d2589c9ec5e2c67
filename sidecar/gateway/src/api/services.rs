//! `GET services` and `GET instances`.

use axum::{extract::State, response::Response};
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
struct ServicePage<'a> {
    services: Vec<ServiceJson<'a>>,
    next: Option<String>,
}

#[derive(Serialize)]
struct ServiceJson<'a> {
    name: &'a str,
    up: usize,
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
    Ok(gateway.respond(&snapshot, ("services", &page), || {
        let services = snapshot.value.services.iter();
        let services = services.map(|one| ServiceJson { name: &one.name, up: one.up, instances: one.instances });
        let (services, next) = page.of(services, |service| service.name);
        ServicePage { services, next }
    }))
}

parameters!(InstancesQuery {
    at: String,
    tag: Option<String>,
    zone: Option<String>,
    all: Option<bool>,
    after: Option<String>,
    limit: Option<usize>
});

#[derive(Serialize)]
struct InstancePage<'a> {
    instances: Vec<InstanceJson<'a>>,
    next: Option<String>,
}

pub(super) async fn instances(
    State(gateway): State<Gateway>,
    Caller(principal): Caller,
    Query(query): Query<InstancesQuery>,
) -> Result<Response, ApiError> {
    let blocking = query.blocking();
    let InstancesQuery { at, tag, zone, all, after, limit, .. } = query;
    let all = all.unwrap_or(false);
    check_name("at", &at)?;
    let page = Page::new(after, limit)?;
    let snapshot = gateway.views().read::<Instances>(&principal, &at, blocking).await?;
    gateway.check_instances(!snapshot.value.all.is_empty())?;
    Ok(gateway.respond(&snapshot, ("instances", &tag, &zone, all, &page), || {
        let listed = if all { &snapshot.value.all } else { &snapshot.value.up };
        let matching = listed.iter().filter(|instance| {
            tag.as_ref().is_none_or(|tag| instance.has_tag(tag))
                && (zone.is_none() || instance.zone() == zone.as_deref())
        });
        let (instances, next) = page.of(matching, |instance| instance.id());
        InstancePage { instances: instances.into_iter().map(|instance| InstanceJson::new(instance)).collect(), next }
    }))
}
