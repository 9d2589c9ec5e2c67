//! Reads the state of one sequence from a server, and removes the documented differences.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use futures_util::future::try_join_all;
use hickory_proto::rr::{RData, RecordType};
use parking_lot::Mutex;
use quorate_testkit::wait::PATIENCE;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{Server, steps::SERVICES};
use crate::dns::query;

/// In a route or name, `*` stands for each service.
const ROUTES: [&str; 11] = [
    "agent/services",
    "agent/checks",
    "catalog/services",
    "catalog/service/*",
    "catalog/service/*?tag=BLUE&consistent=",
    "health/service/*?dc=dc1&stale",
    "health/service/*?passing=1&near=_agent",
    "health/service/*?passing=false&tag=blue&tag=v1.2",
    "health/checks/*",
    "health/state/any?consistent=",
    "health/state/critical",
];
const NAMES: [(&str, RecordType); 5] = [
    ("*.service", RecordType::SRV),
    ("_*._blue.service.dc1", RecordType::SRV),
    ("_*._tcp", RecordType::SRV),
    ("*.service", RecordType::A),
    ("v1.2.*.service", RecordType::AAAA),
];
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const OMITTED: [&str; 6] = ["CreateIndex", "ModifyIndex", "Proxy", "Connect", "ServiceProxy", "ServiceConnect"];

/// Waits until all routes and names have the same results, or returns one that does not.
pub(super) async fn compare(consul: &Observer<'_>, quorate: &Observer<'_>) -> Result<(), String> {
    let expand = |pattern: &str| {
        let mut expanded =
            SERVICES.map(|service| pattern.replace('*', &format!("{}{service}", consul.prefix))).to_vec();
        expanded.dedup();
        expanded
    };
    let routes = ROUTES.into_iter().flat_map(expand).map(|route| {
        converge(async move || {
            let ((theirs, _), (ours, index)) = tokio::join!(consul.read(&route), quorate.read(&route));
            if let Some(index) = index {
                quorate.check_index(&route, index, &ours);
            }
            (theirs != ours).then(|| format!("{route}\n Consul: {theirs}\nQuorate: {ours}"))
        })
    });
    try_join_all(routes).await?;

    // For a host name, Consul returns a CNAME record and Quorate its addresses.
    let services = consul.agent("services").await;
    let has_host_name = services.as_object().unwrap().values().any(|service| service["Address"] == "localhost");
    let names = NAMES.into_iter().filter(|(_, kind)| *kind == RecordType::SRV || !has_host_name);
    let names = names.flat_map(|(pattern, kind)| expand(pattern).into_iter().map(move |name| (name, kind)));
    let names = names.map(|(name, kind)| {
        converge(async move || {
            let (theirs, ours) = tokio::join!(consul.resolve(&name, kind), quorate.resolve(&name, kind));
            (theirs != ours).then(|| format!("{kind} {name}\n Consul: {theirs}\nQuorate: {ours}"))
        })
    });
    try_join_all(names).await.map(drop)
}

/// Polls `difference` until there is none, or returns the last one.
pub(super) async fn converge(difference: impl AsyncFn() -> Option<String>) -> Result<(), String> {
    let deadline = Instant::now() + PATIENCE / 2;
    while let Some(difference) = difference().await {
        if Instant::now() > deadline {
            return Err(difference);
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

pub(super) struct Observer<'a> {
    pub(super) server: &'a Server,
    prefix: String,
    /// The latest index and result of each blocking route.
    indexes: Mutex<HashMap<String, (u64, Value)>>,
}

impl<'a> Observer<'a> {
    pub(super) fn new(server: &'a Server, prefix: String) -> Self {
        Self { server, prefix, indexes: Mutex::default() }
    }

    /// Returns this sequence's part of `agent/services` or `agent/checks`.
    pub(super) async fn agent(&self, route: &str) -> Value {
        self.select(self.server.http.get(&format!("/v1/agent/{route}")).await.ok())
    }

    fn select(&self, mut body: Value) -> Value {
        match &mut body {
            Value::Object(entries) => entries.retain(|key, _| key.contains(&self.prefix)),
            Value::Array(entries) => entries.retain(|entry| entry.to_string().contains(&self.prefix)),
            other => panic!("expected a collection, not {other}"),
        }
        self.mask_default_address(body)
    }

    /// Replaces the default address with that of Consul's node.
    fn mask_default_address(&self, value: Value) -> Value {
        let Some(address) = self.server.default_address else { return value };
        serde_json::from_str(&value.to_string().replace(&format!("\"{address}\""), "\"127.0.0.1\"")).unwrap()
    }

    /// Returns the result of a route, and its index if it has one.
    async fn read(&self, route: &str) -> (Value, Option<u64>) {
        let reply = self.server.http.get(&format!("/v1/{route}")).await;
        let headers = ["index", "knownleader", "lastcontact"].map(|name| reply.headers.get(format!("x-consul-{name}")));
        let index = headers[0].map(|index| index.to_str().unwrap().parse().unwrap());
        let body = normalize(route, self.select(reply.ok()));
        (json!({"headers": headers.map(|header| header.is_some()), "body": body}), index)
    }

    /// Asserts that an index never decreases, and grows with each change. Consul's does not when a service is renamed.
    fn check_index(&self, route: &str, index: u64, result: &Value) {
        let (before, previous) =
            self.indexes.lock().insert(route.to_owned(), (index, result.clone())).unwrap_or_default();
        assert!(index > before || index == before && *result == previous, "{route}: index {index} follows {before}");
    }

    /// Returns the answers, with the addresses of SRV targets instead of their names.
    async fn resolve(&self, name: &str, kind: RecordType) -> Value {
        let response = self.server.dns.tcp(&query(&format!("{name}.quorate.internal"), kind)).await;
        let answers = response.answers.iter().map(|answer| match &answer.data {
            RData::SRV(srv) => {
                let mut records = response.additionals.iter().filter(|record| record.name == srv.target);
                let address = records.find_map(|record| record.data.ip_addr());
                json!([srv.priority, srv.weight, srv.port, address.map_or(srv.target.to_string(), |ip| ip.to_string())])
            }
            other => json!(other.to_string()),
        });
        sorted(answers.map(|answer| self.mask_default_address(answer)))
    }
}

fn normalize(route: &str, body: Value) -> Value {
    let entries = || body.as_array().unwrap().iter().cloned();
    let map = |each: fn(Value) -> Value| {
        body.as_object().unwrap().iter().map(|(key, value)| (key.clone(), each(value.clone()))).collect()
    };
    match *route.split(['/', '?']).take(2).collect::<Vec<_>>() {
        ["agent", "services"] => map(|entry| service(entry, "")),
        ["agent", "checks"] => map(|check| {
            let reason = if check["Type"] == "maintenance" { "Notes" } else { "" };
            without(check, &["Node", "Output", "ServiceTags", "CreateIndex", "ModifyIndex", reason])
        }),
        ["catalog", "services"] => map(|tags| {
            let trimmed = tags.as_array().unwrap().iter().map(|tag| tag.as_str().unwrap().trim());
            sorted(trimmed.filter(|tag| !tag.is_empty()).map(Value::from))
        }),
        ["catalog", "service"] => sorted(entries().map(|entry| {
            service(without(entry, &["ID", "Node", "Address", "TaggedAddresses", "NodeMeta"]), "Service")
        })),
        ["health", "service"] => {
            sorted(entries().map(|entry| json!([service(entry["Service"].clone(), ""), summarize(&entry["Checks"])])))
        }
        _ => summarize(&body),
    }
}

/// Normalizes a service whose field names start with `prefix`.
fn service(entry: Value, prefix: &str) -> Value {
    let mut service = without(entry, &OMITTED);
    let [address, port, tagged, meta] =
        ["Address", "Port", "TaggedAddresses", "Meta"].map(|field| format!("{prefix}{field}"));
    if service[&address] == "" {
        service[address] = "127.0.0.1".into();
        for name in ["lan_ipv4", "wan_ipv4"] {
            service[&tagged][name] = json!({"Address": "127.0.0.1", "Port": service[&port]});
        }
    }
    if service[&meta].is_null() {
        service[meta] = json!({});
    }
    service
}

/// Returns the services that are not passing, with their worst status and whether they are in maintenance mode.
fn summarize(checks: &Value) -> Value {
    let mut services = json!({});
    for status in ["warning", "critical"] {
        for check in checks.as_array().unwrap().iter().filter(|check| check["Status"] == status) {
            let summary = &mut services[check["ServiceID"].as_str().unwrap()];
            summary["status"] = json!([status, check["ServiceName"]]);
            if check["Name"] == "Service Maintenance Mode" {
                summary["maintenance"] = check["CheckID"].clone();
            }
        }
    }
    services
}

fn without(mut object: Value, fields: &[&str]) -> Value {
    object.as_object_mut().unwrap().retain(|field, _| !fields.contains(&&**field));
    object
}

fn sorted(values: impl Iterator<Item = Value>) -> Value {
    let mut values: Vec<_> = values.collect();
    values.sort_by_cached_key(Value::to_string);
    values.into()
}
