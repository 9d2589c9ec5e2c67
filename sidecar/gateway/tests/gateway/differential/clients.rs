//! The writes of clients that `.ci/clients` does not run. Their reads are among the routes of `observation`.
//!
//! Intervals are shorter and TTLs longer than the clients' defaults, and `Notes` name the state that the test waits for.

use std::net::SocketAddr;

use serde_json::{Value, json};

use super::steps::Step;

/// Returns the requests with which a client registers the service `name` at the HTTP server `address`.
pub(super) type Replay = fn(name: &str, address: SocketAddr) -> Vec<Step>;

pub(super) const CLIENTS: [(&str, Replay); 4] =
    [("go-zero", go_zero), ("kratos", kratos), ("nomad", nomad), ("steeltoe", steeltoe)];

/// Replaces the check of its registration with a separate one of the same id.
fn go_zero(name: &str, address: SocketAddr) -> Vec<Step> {
    let id = format!("{name}-{}-{}", address.ip(), address.port());
    let mut service = service(name, &id, address);
    service["Checks"] =
        json!([{"CheckID": id, "TTL": "10m", "Status": "passing", "DeregisterCriticalServiceAfter": "90s"}]);
    let check = json!({
        "ID": id, "Name": name, "ServiceID": id, "TTL": "10m", "Status": "passing", "DeregisterCriticalServiceAfter": "90s",
    });
    vec![
        Step::Put("service/register".into(), service),
        Step::Put("check/register".into(), check),
        Step::Put(format!("check/update/{id}"), json!({"Status": "passing", "Output": ""})),
        Step::Put(format!("service/deregister/{id}"), Value::Null),
    ]
}

/// Publishes its endpoints as tagged addresses.
fn kratos(name: &str, address: SocketAddr) -> Vec<Step> {
    let id = format!("{name}-1");
    let mut service = service(name, &id, address);
    service["Tags"] = json!(["version="]);
    service["TaggedAddresses"] = json!({"grpc": {"Address": format!("grpc://{address}"), "Port": address.port()}});
    service["Checks"] = json!([
        {"TCP": address, "Interval": "1s", "Timeout": "5s", "DeregisterCriticalServiceAfter": "600s", "Notes": "becomes passing"},
        {"CheckID": format!("service:{id}"), "TTL": "10m", "DeregisterCriticalServiceAfter": "600s"},
    ]);
    vec![
        Step::Put("service/register".into(), service),
        Step::Put(format!("check/update/service:{id}"), json!({"Status": "passing", "Output": "pass"})),
        Step::Put(format!("service/deregister/{id}"), Value::Null),
    ]
}

/// Registers the checks of a task separately.
fn nomad(name: &str, address: SocketAddr) -> Vec<Step> {
    let id = format!("_nomad-task-{name}-http");
    let check_id = format!("_nomad-check-{name}");
    let mut service = service(name, &id, address);
    service["Meta"] = json!({"external-source": "nomad"});
    let check = json!({
        "ID": check_id, "Name": "alive", "ServiceID": id, "HTTP": format!("http://{address}/health"), "Interval": "1s",
        "Timeout": "2s", "Notes": "follows HTTP",
    });
    vec![
        Step::Put("service/register".into(), service),
        Step::Put("check/register".into(), check),
        Step::Put(format!("check/deregister/{check_id}"), Value::Null),
        Step::Put(format!("service/deregister/{id}"), Value::Null),
    ]
}

/// Uses Consul.NET, which adds its `WaitTime` to every request.
fn steeltoe(name: &str, address: SocketAddr) -> Vec<Step> {
    let id = format!("{name}-1");
    let mut service = service(name, &id, address);
    service["Meta"] = json!({"secure": "false"});
    service["Check"] = json!({
        "HTTP": format!("http://{address}/actuator/health"), "Header": {"X-Use-Status-Code-From-Response": ["true"]},
        "Interval": "1000ms", "Timeout": "10s", "TLSSkipVerify": false, "DeregisterCriticalServiceAfter": "1800s",
        "Notes": "follows HTTP",
    });
    vec![
        Step::Put("service/register?wait=30s".into(), service),
        Step::Put(format!("service/deregister/{id}?wait=30s"), Value::Null),
    ]
}

fn service(name: &str, id: &str, address: SocketAddr) -> Value {
    json!({"ID": id, "Name": name, "Address": address.ip(), "Port": address.port()})
}
