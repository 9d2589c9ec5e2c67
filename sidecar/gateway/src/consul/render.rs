//! Renders instances as Consul's nodes, services and checks.
//!
//! An instance's node is named after its address, and its status is one check.

use std::{borrow::Cow, collections::BTreeMap};

use quorate_recipes::discovery::{Instance, Status};
use serde_json::{Value, json};

use super::{DATACENTER, Extras};

pub(super) const MAINTENANCE_PREFIX: &str = "_service_maintenance:";
/// Spring Cloud Consul recognizes maintenance mode by the name of the check.
pub(super) const MAINTENANCE_NAME: &str = "Service Maintenance Mode";

/// Consul's ids are unique per agent, and usually the same on every host. The address makes them unique in the service.
pub(super) fn instance_id(consul_id: &str, address: &str) -> String {
    format!("{}@{address}", consul_id.replace('/', "%2F"))
}

pub(crate) fn consul_id(instance: &Instance) -> Cow<'_, str> {
    let id = instance.id();
    let plain = id.strip_suffix(address(instance)).and_then(|id| id.strip_suffix('@')).unwrap_or(id);
    id.contains("%2F").then(|| Extras::of(instance).id).flatten().map_or(plain.into(), Cow::Owned)
}

/// The default id of a service's check. `number` starts at 1.
pub(super) fn check_id(consul_id: &str, number: usize, count: usize) -> String {
    if count == 1 { format!("service:{consul_id}") } else { format!("service:{consul_id}:{number}") }
}

/// An entry of `catalog/nodes`.
pub(super) fn node(address: &str) -> Value {
    json!({ "ID": "", "Node": address, "Address": address, "Datacenter": DATACENTER, "TaggedAddresses": {}, "Meta": {} })
}

/// An entry of `health/service`.
pub(super) fn health_entry(instance: &Instance) -> Value {
    json!({ "Node": node(address(instance)), "Service": service(instance), "Checks": [check(instance)] })
}

/// An entry of `catalog/service`.
pub(super) fn catalog_entry(instance: &Instance) -> Value {
    let mut service = service(instance);
    let mut entry = json!({
        "ID": "", "Node": address(instance), "Address": address(instance), "Datacenter": DATACENTER,
        "TaggedAddresses": {}, "NodeMeta": {}, "ServiceKind": "", "ServiceName": instance.name(),
    });
    for field in ["ID", "Tags", "Address", "Weights", "Meta", "Port", "EnableTagOverride"] {
        entry[format!("Service{field}")] = service[field].take();
    }
    if let Some(tagged) = service.get_mut("TaggedAddresses") {
        entry["ServiceTaggedAddresses"] = tagged.take();
    }
    entry
}

pub(super) fn service(instance: &Instance) -> Value {
    let mut meta: BTreeMap<_, _> = instance.custom_metadata().collect();
    meta.extend(["zone", "weight"].into_iter().filter_map(|key| Some((key, instance.metadata(key)?))));
    if instance.tls_port().is_some() {
        // Spring Cloud Consul chooses the scheme by this entry.
        meta.insert("secure", "true");
    }
    let mut service = json!({
        "ID": consul_id(instance), "Service": instance.name(), "Tags": instance.tags().collect::<Vec<_>>(), "Meta": meta,
        "Address": address(instance), "Weights": { "Passing": instance.weight() },
    });
    Extras::of(instance).apply(instance, &mut service);
    service
}

pub(super) fn check(instance: &Instance) -> Value {
    let id = consul_id(instance);
    let status = instance.effective_status();
    let (check_id, name) = match status {
        Status::OutOfService => (format!("{MAINTENANCE_PREFIX}{id}"), MAINTENANCE_NAME.into()),
        _ => (format!("service:{id}"), format!("Service '{}' check", instance.name())),
    };
    json!({
        "Node": address(instance), "CheckID": check_id, "Name": name, "Status": state(instance), "Notes": "",
        "Output": instance.failed_checks().unwrap_or(status.as_str()), "ServiceID": id, "ServiceName": instance.name(),
        "ServiceTags": Extras::of(instance).tags.unwrap_or_else(|| instance.tags().map(str::to_owned).collect()),
    })
}

pub(super) fn state(instance: &Instance) -> &'static str {
    match instance.failed_checks() {
        _ if !instance.is_up() || address(instance).is_empty() => "critical",
        Some(_) => "warning",
        None => "passing",
    }
}

fn address(instance: &Instance) -> &str {
    instance.address().unwrap_or_default()
}
