//! Renders instances as Consul's nodes, services and checks.
//!
//! An instance's node is named after its address, and its status is one check.

use std::{borrow::Cow, collections::BTreeMap, net::IpAddr};

use quorate_recipes::discovery::{Instance, Status};
use serde::{Serialize, Serializer};
use serde_json::json;

use super::{DATACENTER, Extras, extras::TaggedAddress};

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

/// The route whose entries are rendered.
#[derive(Clone, Copy, Hash, PartialEq, Eq)]
pub(super) enum Format {
    Catalog,
    Health,
    Checks,
}

/// An instance, which is rendered when it is serialized.
pub(super) struct Entry<'a>(pub(super) Format, pub(super) &'a Instance);

impl Serialize for Entry<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self(format, instance) = *self;
        match format {
            Format::Catalog => catalog_entry(instance).serialize(serializer),
            Format::Health => {
                HealthEntry { node: node(address(instance)), service: service(instance), checks: [check(instance)] }
                    .serialize(serializer)
            }
            Format::Checks => check(instance).serialize(serializer),
        }
    }
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct HealthEntry<'a> {
    node: Node<'a>,
    service: Service<'a>,
    checks: [Check<'a>; 1],
}

#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Node<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    node: &'a str,
    address: &'a str,
    datacenter: &'a str,
    tagged_addresses: BTreeMap<&'a str, &'a str>,
    meta: BTreeMap<&'a str, &'a str>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Service<'a> {
    #[serde(rename = "ID")]
    id: Cow<'a, str>,
    service: &'a str,
    tags: Vec<Cow<'a, str>>,
    meta: BTreeMap<Cow<'a, str>, Cow<'a, str>>,
    address: &'a str,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    tagged_addresses: BTreeMap<String, TaggedAddress>,
    port: u16,
    weights: Weights,
    enable_tag_override: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Weights {
    passing: u32,
    warning: u32,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Check<'a> {
    node: &'a str,
    #[serde(rename = "CheckID")]
    check_id: String,
    name: String,
    status: &'a str,
    notes: &'a str,
    output: &'a str,
    #[serde(rename = "ServiceID")]
    service_id: Cow<'a, str>,
    service_name: &'a str,
    service_tags: Vec<Cow<'a, str>>,
}

/// An entry of `catalog/nodes`.
pub(super) fn node(address: &str) -> Node<'_> {
    Node { node: address, address, datacenter: DATACENTER, ..Node::default() }
}

fn catalog_entry(instance: &Instance) -> impl Serialize {
    let Service { id, service, tags, meta, address, tagged_addresses, port, weights, enable_tag_override } =
        service(instance);
    let mut entry = json!({
        "ID": "", "Node": address, "Address": address, "Datacenter": DATACENTER, "TaggedAddresses": {}, "NodeMeta": {},
        "ServiceKind": "", "ServiceName": service, "ServiceID": id, "ServiceTags": tags, "ServiceAddress": address,
        "ServiceWeights": weights, "ServiceMeta": meta, "ServicePort": port, "ServiceEnableTagOverride": enable_tag_override,
    });
    if !tagged_addresses.is_empty() {
        entry["ServiceTaggedAddresses"] = json!(tagged_addresses);
    }
    entry
}

pub(super) fn service(instance: &Instance) -> Service<'_> {
    let mut extras = Extras::of(instance);
    let address = address(instance);
    let port = extras.port(instance).unwrap_or(0);
    if let Ok(ip) = address.parse::<IpAddr>() {
        for name in if ip.is_ipv4() { ["lan_ipv4", "wan_ipv4"] } else { ["lan_ipv6", "wan_ipv6"] } {
            extras.tagged_addresses.entry(name.into()).or_insert(TaggedAddress { address: address.into(), port });
        }
    }
    Service {
        id: consul_id(instance),
        service: instance.name(),
        tags: tags(instance, extras.tags),
        meta: meta(instance, extras.meta),
        address,
        tagged_addresses: extras.tagged_addresses,
        port,
        weights: Weights {
            passing: instance.weight(),
            warning: extras.warning_weight.unwrap_or(instance.weight().min(1)),
        },
        enable_tag_override: extras.enable_tag_override,
    }
}

fn tags(instance: &Instance, as_sent: Option<Vec<String>>) -> Vec<Cow<'_, str>> {
    as_sent.map_or_else(|| instance.tags().map(Cow::from).collect(), |tags| tags.into_iter().map(Cow::from).collect())
}

fn meta(instance: &Instance, overrides: BTreeMap<String, Option<String>>) -> BTreeMap<Cow<'_, str>, Cow<'_, str>> {
    let reserved = ["zone", "weight"].into_iter().filter_map(|key| Some((key, instance.metadata(key)?)));
    // Spring Cloud Consul chooses the scheme by this entry.
    let secure = instance.tls_port().map(|_| ("secure", "true"));
    let entries = instance.custom_metadata().chain(reserved).chain(secure);
    let mut meta: BTreeMap<Cow<'_, str>, _> = entries.map(|(key, value)| (key.into(), value.into())).collect();
    for (key, value) in overrides {
        match value {
            Some(value) => meta.insert(key.into(), value.into()),
            None => meta.remove(&*key),
        };
    }
    meta
}

pub(super) fn check(instance: &Instance) -> Check<'_> {
    let id = consul_id(instance);
    let status = instance.effective_status();
    let (check_id, name) = match status {
        Status::OutOfService => (format!("{MAINTENANCE_PREFIX}{id}"), MAINTENANCE_NAME.into()),
        _ => (format!("service:{id}"), format!("Service '{}' check", instance.name())),
    };
    Check {
        node: address(instance),
        check_id,
        name,
        status: state(instance),
        notes: "",
        output: instance.failed_checks().unwrap_or(status.as_str()),
        service_id: id,
        service_name: instance.name(),
        service_tags: tags(instance, Extras::of(instance).tags),
    }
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
