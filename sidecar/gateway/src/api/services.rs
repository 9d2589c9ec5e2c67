//! `GET services` and `GET instances`.

use std::collections::BTreeMap;

use axum::{extract::State, response::Response};
use quorate_recipes::discovery::Instance;
use serde::{Deserialize, Serialize};

use super::check_name;
use crate::{
    error::ApiError,
    extract::{Caller, Page, Query},
    gateway::Gateway,
    sources::{Instances, Services},
    views::Blocking,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ListQuery {
    after: Option<String>,
    limit: Option<usize>,
    index: Option<u64>,
    wait_ms: Option<u64>,
}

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
    let page = Page::new(query.after, query.limit)?;
    let snapshot = gateway.views().read::<Services>(&principal, "", Blocking::new(query.index, query.wait_ms)).await?;
    Ok(gateway.respond(&snapshot, ("services", &page), || {
        let services = snapshot.value.services.iter();
        let services = services.map(|one| ServiceJson { name: &one.name, up: one.up, instances: one.instances });
        let (services, next) = page.of(services, |service| service.name);
        ServicePage { services, next }
    }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct InstancesQuery {
    at: String,
    tag: Option<String>,
    zone: Option<String>,
    #[serde(default)]
    all: bool,
    after: Option<String>,
    limit: Option<usize>,
    index: Option<u64>,
    wait_ms: Option<u64>,
}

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
    let InstancesQuery { at, tag, zone, all, after, limit, index, wait_ms } = query;
    check_name("at", &at)?;
    let page = Page::new(after, limit)?;
    let snapshot = gateway.views().read::<Instances>(&principal, &at, Blocking::new(index, wait_ms)).await?;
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

/// An instance as the API shows it.
#[derive(Debug, Serialize)]
pub(crate) struct InstanceJson<'a> {
    service: &'a str,
    id: &'a str,
    address: Option<&'a str>,
    /// The port in `uri`.
    port: Option<u16>,
    tls: bool,
    uri: String,
    status: &'static str,
    reason: Option<&'a str>,
    zone: Option<&'a str>,
    weight: u32,
    tags: Vec<&'a str>,
    metadata: BTreeMap<&'a str, &'a str>,
}

impl<'a> InstanceJson<'a> {
    pub(crate) fn new(instance: &'a Instance) -> Self {
        let uri = instance.uri();
        let tls = uri.starts_with("https://");
        Self {
            service: instance.name(),
            id: instance.id(),
            address: instance.address(),
            port: instance.tls_port().filter(|_| tls).or(instance.port()).or(instance.tls_port()),
            tls,
            uri,
            status: instance.effective_status().as_str(),
            reason: instance.failed_checks(),
            zone: instance.zone(),
            weight: instance.weight(),
            tags: instance.tags().collect(),
            metadata: instance.custom_metadata().collect(),
        }
    }
}
