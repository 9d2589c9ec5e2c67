//! The agent routes, which concern this sidecar and its registrations.

use std::{collections::BTreeMap, sync::Arc};

use axum::{
    Json,
    extract::{Path, Request, State},
    http::{StatusCode, Uri},
};
use quorate_recipes::discovery::{Discovery, Instance, Status};
use quorate_sidecar::internal::status::StatusReport;
use serde_json::{Value, json};

use super::{Consul, DATACENTER, Result, VERSION, definition, fields::Fields, params::Params, render};
use crate::{ApiError, Blocking, Caller, Instances, Principal, body, checks::Trust, registrar::Record};

pub(super) const BODY_BYTES_MAX: usize = 64 * 1024;

pub(super) async fn describe(State(consul): State<Consul>, _: Caller, uri: Uri) -> Result<Json<Value>> {
    Params::new(&uri, &[])?;
    let name = format!("quorate-{}", consul.gateway.host().status().status.id);
    let config =
        json!({ "Datacenter": DATACENTER, "NodeName": name, "Server": false, "Version": VERSION, "Revision": "" });
    let member = json!({ "Name": name, "Status": 1, "Tags": { "build": format!("{VERSION}:"), "dc": DATACENTER } });
    Ok(Json(json!({ "Config": config, "Member": member, "Meta": {} })))
}

/// Clients use this as a health check: the address is empty without a leader.
pub(super) async fn leader(State(consul): State<Consul>, _: Caller, uri: Uri) -> Result<Json<String>> {
    Params::new(&uri, &[])?;
    let StatusReport { status, ready, .. } = consul.gateway.host().status();
    let leader = status.members.iter().find(|member| ready && Some(member.id) == status.leader);
    Ok(Json(leader.map(|leader| leader.peer_address.clone()).unwrap_or_default()))
}

pub(super) async fn services(State(consul): State<Consul>, Caller(caller): Caller, uri: Uri) -> Result<Json<Value>> {
    Params::new(&uri, &[])?;
    let mut services = BTreeMap::new();
    for record in consul.visible(&caller, |_| true).await? {
        let instance = record.instance();
        // Service files and the HTTP API can use one id in several services, which Consul does not allow.
        let mut key = render::consul_id(record.instance()).into_owned();
        if services.contains_key(&key) {
            key = format!("{}/{}", instance.name(), instance.id());
        }
        services.insert(key, json!(render::service(instance)));
    }
    Ok(Json(json!(services)))
}

pub(super) async fn register(State(consul): State<Consul>, Caller(caller): Caller, request: Request) -> Result<()> {
    let replaces_checks = Params::new(request.uri(), &[])?.flag("replace-existing-checks")? == Some(true);
    let fields = Fields::parse(&body(request, BODY_BYTES_MAX).await?)?;
    let (id, definition) =
        definition::parse(fields, Trust::Caller(caller.address()), &consul.registrar.surroundings()).await?;
    let earlier = consul.registered_as(&caller, &id).await?;
    let checks = definition.checks.len();
    for old in &earlier {
        old.refuse_file().map_err(|error| error.during(format!("register the id {id:?}")))?;
    }
    let predecessor = earlier.iter().find(|old| old.is_owned_by(&caller)).cloned();
    let was_in_maintenance = match &predecessor {
        Some(old) => consul.is_in_maintenance(&caller, old.instance()).await?,
        None => false,
    };
    let new = consul.registrar.register_over(&caller, definition, !replaces_checks, predecessor).await;
    let new = new.map_err(|error| error.rename_field(|field| definition::consul_field(field, checks)))?;
    let finish = async {
        // In Consul, maintenance mode is one of the checks.
        if was_in_maintenance && replaces_checks == (new.effective_status() == Status::OutOfService) {
            consul.set_maintenance(&caller, &new, !replaces_checks).await?;
        }
        // The id may have belonged to another service or address.
        let others = earlier.iter().map(|old| old.instance());
        for old in others.filter(|old| (old.name(), old.id()) != (new.name(), new.id())) {
            consul.registrar.deregister(&caller, old.name(), old.id()).await.or_else(ignore_denial)?;
        }
        Ok(())
    };
    let incomplete = |error| {
        let message =
            format!("registered the id {id:?}, but cannot finish replacing its previous registration: {error}");
        ApiError::outcome_unknown(message).into()
    };
    finish.await.or_else(ignore_denial).map_err(incomplete)
}

/// What the caller may not change is another team's, even if it has the same id.
fn ignore_denial(error: ApiError) -> std::result::Result<(), ApiError> {
    if error.status() == StatusCode::FORBIDDEN { Ok(()) } else { Err(error) }
}

pub(super) async fn deregister(
    consul: State<Consul>,
    Caller(caller): Caller,
    id: Path<String>,
    uri: Uri,
) -> Result<()> {
    Params::new(&uri, &[])?;
    let mut is_any_removed = false;
    for record in consul.registered_as(&caller, &id).await? {
        match consul.registrar.deregister(&caller, record.instance().name(), record.instance().id()).await {
            Err(error) if is_any_removed => ignore_denial(error)?,
            removed => removed?,
        }
        is_any_removed = true;
    }
    Ok(())
}

pub(super) async fn maintenance(
    consul: State<Consul>,
    Caller(caller): Caller,
    id: Path<String>,
    uri: Uri,
) -> Result<()> {
    let enable = Params::new(&uri, &[])?.flag("enable")?;
    let enable = enable.ok_or_else(|| ApiError::invalid("enable", "it is missing; pass true or false"))?;
    let record = consul.find(&caller, &id, "set maintenance mode").await?;
    Ok(consul.set_maintenance(&caller, record.instance(), enable).await?)
}

impl Consul {
    /// The wanted instances of this sidecar that the caller has registered or may read. Its own come first.
    pub(super) async fn visible(
        &self,
        caller: &Principal,
        is_wanted: impl Fn(&Record) -> bool,
    ) -> Result<Vec<Arc<Record>>> {
        let wanted = self.registrar.records().into_iter().filter(|record| is_wanted(record));
        let (mut visible, others): (Vec<_>, Vec<_>) = wanted.partition(|record| record.is_owned_by(caller));
        for record in others {
            match self.gateway.views().read::<Instances>(caller, record.instance().name(), Blocking::NONE).await {
                Ok(_) => visible.push(record),
                Err(error) => ignore_denial(error)?,
            }
        }
        Ok(visible)
    }

    async fn registered_as(&self, caller: &Principal, id: &str) -> Result<Vec<Arc<Record>>> {
        self.visible(caller, |record| render::consul_id(record.instance()) == id).await
    }

    /// The instance with this id, which `operation` needs.
    pub(super) async fn find(&self, caller: &Principal, id: &str, operation: &str) -> Result<Arc<Record>> {
        let unknown = || {
            ApiError::not_found(format!(
                "cannot {operation}: this sidecar has not registered the id {id:?}; check the id, or use the sidecar \
                 that did"
            ))
        };
        Ok(self.registered_as(caller, id).await?.into_iter().next().ok_or_else(unknown)?)
    }

    /// Reads the replica, because a view may not show the caller's previous request yet.
    pub(super) async fn is_in_maintenance(&self, caller: &Principal, instance: &Instance) -> Result<bool> {
        let reader = self.gateway.pool().reader(caller)?;
        match Discovery::spring(&reader).instance(instance.name(), instance.id()).await {
            Ok(current) => {
                Ok(current.is_some_and(|it| it.effective_status() == Status::OutOfService && it.weight() > 0))
            }
            Err(error) => Ok(ignore_denial(error.into()).map(|()| false)?),
        }
    }

    pub(super) async fn set_maintenance(
        &self,
        caller: &Principal,
        instance: &Instance,
        enable: bool,
    ) -> std::result::Result<(), ApiError> {
        let status = if enable { Status::OutOfService } else { Status::Up };
        self.registrar.set_status(caller, instance.name(), instance.id(), status).await.map(drop)
    }
}
