//! The catalog and health routes, which support blocking queries.
//!
//! Consul's index is the sequence number of a snapshot, which never decreases and is comparable between views.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use axum::{
    extract::{Path, State},
    http::{Uri, header},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use futures_util::{
    FutureExt, TryFutureExt,
    future::{select_all, try_join_all},
};
use quorate_recipes::Instance;
use serde::Serialize;

use super::{
    Consul, Result,
    params::{Params, ReadOptions},
    render::{self, Entry, Format},
};
use crate::{
    ApiError, Blocking, Caller, Instances, Principal, Purpose, Services, Source, background, buffers::Charged,
    sources::ServiceInstances, views::Snapshot, waiters::Wait,
};

/// How often a read of all services is repeated if some change meanwhile.
const REREADS_MAX: usize = 2;

pub(super) async fn services(State(consul): State<Consul>, Caller(caller): Caller, uri: Uri) -> Result<Response> {
    let catalog = consul.read::<Services>(&caller, "", &Params::new(&uri, &[])?).await?;
    consul.gateway.check_instances(catalog.value.has_instances())?;
    let body = catalog
        .render(consul.gateway.buffers(), "consul", || {
            let listed = catalog.value.services.iter().filter(|service| service.instances > 0);
            listed.map(|service| (&service.name, &service.tags)).collect::<BTreeMap<_, _>>()
        })
        .await?;
    Ok(consul.respond(catalog.sequence, body))
}

pub(super) async fn nodes(State(consul): State<Consul>, Caller(caller): Caller, uri: Uri) -> Result<Response> {
    let (index, services) = consul.read_all(&caller, &Params::new(&uri, &[])?).await?;
    let instances = services.iter().flat_map(|service| service.value.listed.all());
    let addresses: BTreeSet<_> = instances.filter_map(|instance| instance.address()).collect();
    consul.respond_uncached(index, &Vec::from_iter(addresses.into_iter().map(render::node)))
}

pub(super) async fn service(
    consul: State<Consul>,
    Caller(caller): Caller,
    name: Path<String>,
    uri: Uri,
) -> Result<Response> {
    let params = Params::new(&uri, &[])?;
    consul.instances(&caller, &name, &params, Format::Catalog).await
}

pub(super) async fn health(
    consul: State<Consul>,
    Caller(caller): Caller,
    name: Path<String>,
    uri: Uri,
) -> Result<Response> {
    let params = Params::new(&uri, &[])?;
    consul.instances(&caller, &name, &params, Format::Health).await
}

pub(super) async fn checks(
    consul: State<Consul>,
    Caller(caller): Caller,
    name: Path<String>,
    uri: Uri,
) -> Result<Response> {
    let params = Params::new(&uri, &[])?;
    consul.instances(&caller, &name, &params, Format::Checks).await
}

pub(super) async fn checks_in_state(
    State(consul): State<Consul>,
    Caller(caller): Caller,
    Path(state): Path<String>,
    uri: Uri,
) -> Result<Response> {
    let (index, services) = consul.read_all(&caller, &Params::new(&uri, &[])?).await?;
    let instances = services.iter().flat_map(|service| service.value.listed.all()).map(|instance| &**instance);
    let wanted = instances.filter(|instance| state == "any" || state == render::state(instance));
    consul.respond_uncached(index, &Vec::from_iter(wanted.map(|instance| Entry(Format::Checks, instance))))
}

impl Consul {
    async fn read<S: Source>(&self, caller: &Principal, key: &str, params: &Params) -> Result<Arc<Snapshot<S::Value>>> {
        let options = self.prepare(caller, params).await?;
        Ok(self.read_view::<S>(caller, key, &options, Blocking::after(options.index, options.wait)).await?)
    }

    /// Reads the instances of all services, and returns them with their index.
    ///
    /// Traefik waits for this, and then reads each service. It therefore uses those same views, so that its index
    /// changes when any of them does, and never earlier.
    async fn read_all(
        &self,
        caller: &Principal,
        params: &Params,
    ) -> Result<(u64, Vec<Arc<Snapshot<ServiceInstances>>>)> {
        let mut options = self.prepare(caller, params).await?;
        let views = self.gateway.views();
        let mut rereads = 0..REREADS_MAX;
        loop {
            let published = views.sequence();
            let catalog = self.read_view::<Services>(caller, "", &options, Blocking::NONE).await?;
            self.gateway.check_instances(catalog.value.has_instances())?;
            let names = || catalog.value.services.iter().map(|service| &service.name);
            let reads = names().map(|name| self.read_view::<Instances>(caller, name, &options, Blocking::NONE));
            let services = try_join_all(reads).await?;
            options.is_consistent = false;
            let latest = services.iter().map(|service| service.sequence).fold(catalog.sequence, u64::max);
            // A view that was read earlier may have changed before the latest one did, so only `published` is certain.
            if latest > published && rereads.next().is_some() {
                continue;
            }
            if latest > options.index {
                return Ok((latest.min(published), services));
            }
            let _permit = self.gateway.waiters().admit(caller, Wait::Views(1 + services.len()))?;
            let blocking = |sequence| Blocking::after(sequence, options.wait).with_permit();
            let mut changes = vec![views.read::<Services>(caller, "", blocking(catalog.sequence)).map_ok(drop).boxed()];
            changes.extend(names().zip(&services).map(|(name, service)| {
                views.read::<Instances>(caller, name, blocking(service.sequence)).map_ok(drop).boxed()
            }));
            select_all(changes).await.0?;
            options.index = 0;
            rereads = 0..REREADS_MAX;
        }
    }

    /// Parses the options of a read. For a consistent one, it also waits until the replica has caught up with the leader.
    async fn prepare(&self, caller: &Principal, params: &Params) -> std::result::Result<ReadOptions, ApiError> {
        let options = params.read_options()?;
        if options.is_consistent {
            background::enter().await;
            let client = self.gateway.pool().writer(caller, Purpose::Requests)?;
            client.connected().await?;
            client.sync("/").await?;
        }
        Ok(options)
    }

    async fn read_view<S: Source>(
        &self,
        caller: &Principal,
        key: &str,
        options: &ReadOptions,
        blocking: Blocking,
    ) -> std::result::Result<Arc<Snapshot<S::Value>>, ApiError> {
        if options.is_consistent {
            self.gateway.views().refresh::<S>(caller, key).await?;
        }
        self.gateway.views().read::<S>(caller, key, blocking).await
    }

    async fn instances(&self, caller: &Principal, service: &str, params: &Params, format: Format) -> Result<Response> {
        let passing = format == Format::Health && params.flag("passing")? == Some(true);
        let tags: Vec<_> = params.all("tag").filter(|tag| format != Format::Checks && !tag.is_empty()).collect();
        let snapshot = self.read::<Instances>(caller, service, params).await?;
        self.gateway.check_instances(!snapshot.value.is_empty())?;
        let body = snapshot
            .render(self.gateway.buffers(), ("consul", format, passing, &tags), || {
                let has_tags = |instance: &&Arc<Instance>| {
                    tags.iter().all(|tag| instance.tags().any(|own| own.eq_ignore_ascii_case(tag)))
                };
                // An instance with a fixed URI is up even without an address, but Consul's clients cannot call it.
                let instances =
                    snapshot.value.iter(passing).filter(|instance| !passing || render::state(instance) == "passing");
                Vec::from_iter(instances.filter(has_tags).map(|instance| Entry(format, instance)))
            })
            .await?;
        Ok(self.respond(snapshot.sequence, body))
    }

    fn respond_uncached(&self, index: u64, body: &impl Serialize) -> Result<Response> {
        let buffers = self.gateway.buffers();
        let json = buffers.serialize(body)?;
        Ok(self.respond(index, buffers.charge(json.len())?.attach(json)))
    }

    fn respond(&self, index: u64, body: Bytes) -> Response {
        let stale_for = self.gateway.host().stale_for();
        let mut response = ([(header::CONTENT_TYPE, "application/json")], body).into_response();
        response.extensions_mut().insert(Charged);
        let headers = response.headers_mut();
        headers.insert("x-consul-index", index.into());
        headers.insert("x-consul-lastcontact", (stale_for.as_millis() as u64).into());
        let known_leader = if stale_for.is_zero() { "true" } else { "false" };
        headers.insert("x-consul-knownleader", header::HeaderValue::from_static(known_leader));
        response
    }
}
