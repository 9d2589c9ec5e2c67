//! Registration through the API and through files.

use std::{fs, path::Path, time::Duration};

use quorate::{Client, Stat};
use quorate_recipes::discovery::{Discovery, Instance, Registry};
use quorate_sidecar::testing::TestEnsemble;
use serde_json::{Value, json};

use crate::{
    checks::Mock,
    harness::{Harness, Http, eventually},
};

pub(crate) const REGISTER: &str = "/api/v1/services/register";
const DEREGISTER: &str = "/api/v1/services/deregister";
const STATUS: &str = "/api/v1/services/status";
const NODE: &str = "/services/orders/a";

pub(crate) fn orders(checks: Value) -> Value {
    json!({ "service": "orders", "id": "a", "address": "127.0.0.1", "port": 8080, "checks": checks })
}

pub(crate) fn with(mut definition: Value, field: &str, value: Value) -> Value {
    definition[field] = value;
    definition
}

fn name() -> Value {
    json!({ "service": "orders", "id": "a" })
}

async fn instances(http: &Http, service: &str) -> Option<Vec<Value>> {
    http.get(&format!("/api/v1/instances?at={service}&all=true")).await.json["instances"].as_array().cloned()
}

/// Waits until an instance of the service has this status, and returns it.
pub(crate) async fn status_becomes(http: &Http, service: &str, status: &str) -> Value {
    let find = async || instances(http, service).await?.into_iter().find(|instance| instance["status"] == status);
    eventually(&format!("{service} to be {status}"), find).await
}

pub(crate) async fn disappears(http: &Http, service: &str) {
    eventually(&format!("{service} to disappear"), async || instances(http, service).await.filter(Vec::is_empty)).await;
}

pub(crate) async fn node(client: &Client) -> Option<Stat> {
    client.exists(NODE).linearizable().await.unwrap()
}

/// Sessions last 10 s.
pub(crate) fn builder(members: u8) -> quorate_sidecar::testing::TestEnsembleBuilder {
    TestEnsemble::builder().members(members).tick(Duration::from_secs(2))
}

#[quorate_testkit::test]
async fn an_instance_is_registered_updated_and_deregistered() {
    let h = Harness::start(1).await;
    let http = h.http(1);
    let client = h.client().await;
    let view = Discovery::spring(&client).service("orders").watch().await.unwrap();
    let definition = json!({
        "service": "orders", "address": "10.4.2.11", "port": 8443, "tls": true, "zone": "b", "weight": 3,
        "tags": ["blue", "Host(`a`,`b`)"], "metadata": { "<b>": "x\ny" }, "checks": [],
    });

    let instance = http.post(REGISTER, definition.clone()).await.ok();

    assert_eq!((&instance["id"], &instance["status"]), (&json!("10.4.2.11-8443"), &json!("UP")));
    for field in ["service", "address", "port", "tls", "zone", "weight", "tags", "metadata"] {
        assert_eq!(instance[field], definition[field]);
    }
    assert_eq!(status_becomes(&http, "orders", "UP").await, instance);
    view.wait_for(1, Duration::from_secs(30)).await.unwrap();
    assert_eq!(view.instances()[0].uri(), "https://10.4.2.11:8443");

    assert_eq!(http.post(REGISTER, with(definition, "tags", json!([]))).await.ok()["tags"], json!([]));
    eventually("the update", async || (view.instances()[0].tags().count() == 0).then_some(())).await;

    for _ in 0..2 {
        assert_eq!(http.post(DEREGISTER, with(name(), "id", instance["id"].clone())).await.ok(), json!({}));
    }
    disappears(&http, "orders").await;
}

#[quorate_testkit::test]
async fn invalid_definitions_name_the_field_and_register_nothing() {
    let h = Harness::start(1).await;
    let http = h.http(1);
    let ttl = json!({ "ttl_ms": 5000 });

    for (field, value, named) in [
        ("service", json!("a//b"), "service"),
        ("service", json!("a\nb"), "service"),
        ("id", json!("a/b"), "id"),
        ("id", json!("x".repeat(256)), "id"),
        ("address", json!("0.0.0.0"), "address"),
        ("address", json!("http://web"), "address"),
        ("port", json!(0), "port"),
        ("tags", json!([" "]), "tags"),
        ("metadata", json!({ "instance_status": "UP" }), "metadata"),
        ("checks", json!([ttl, ttl, ttl, ttl, ttl]), "checks"),
        ("checks", json!([{}]), "checks[0]"),
        ("checks", json!([ttl, { "tcp": true, "http": "/" }]), "checks[1]"),
        ("checks", json!([{ "http": "health" }]), "checks[0].http"),
        ("checks", json!([{ "http": "/a b\r\nx: y" }]), "checks[0].http"),
        ("checks", json!([{ "http": "/", "headers": { "x": "y" } }]), "checks[0].headers"),
        ("checks", json!([{ "tcp": true, "fall": 0 }]), "checks[0].fall"),
        ("checks", json!([{ "ttl_ms": 5000, "port": 1 }]), "checks[0].port"),
    ] {
        let reply = http.post(REGISTER, with(orders(json!([])), field, value)).await;
        assert_eq!((reply.status, &reply.json["field"]), (400, &json!(named)), "{}", reply.text);
    }
    assert_eq!(http.post(REGISTER, orders(json!([{ "script": "true" }]))).await.status, 400);
    assert_eq!(http.post(STATUS, with(name(), "status", json!("DOWN"))).await.json["field"], "status");

    assert_eq!(h.client().await.exists("/services").linearizable().await.unwrap(), None);
}

#[quorate_testkit::test]
async fn clamped_durations_are_reported() {
    let h = Harness::start(1).await;
    let checks = json!([{ "ttl_ms": 5e3, "remove_after_ms": 0 }, { "ttl_ms": 1e9, "remove_after_ms": 1 }]);

    let instance = h.http(1).post(REGISTER, orders(checks)).await.ok();

    assert_eq!(instance["clamped"], json!({ "checks[1].ttl_ms": 86_400_000, "checks[1].remove_after_ms": 1_000 }));
}

#[quorate_testkit::test]
async fn a_ttl_check_is_renewed_without_writes_and_then_expires() {
    let h = Harness::start(1).await;
    let http = h.http(1);
    let client = h.client().await;
    let lasting = orders(json!([{ "ttl_ms": 60_000 }]));

    assert_eq!(http.post(REGISTER, lasting.clone()).await.ok()["status"], "UP");
    let first = node(&client).await;
    http.post(REGISTER, lasting.clone()).await.ok();
    assert_eq!(node(&client).await, first);

    let failing = http.post(REGISTER, orders(json!([{ "ttl_ms": 60_000, "passing": false }]))).await.ok();
    assert_eq!(failing["status"], "DOWN");
    assert_eq!(failing["reason"], "ttl check: reported as failing; see the instance's log");
    assert_eq!(http.post(REGISTER, lasting).await.ok()["status"], "UP");

    http.post(REGISTER, orders(json!([{ "ttl_ms": 1000, "remove_after_ms": 2000 }]))).await.ok();
    let expired = status_becomes(&http, "orders", "DOWN").await;
    assert_eq!(expired["reason"], "ttl check: not renewed in time; verify that the instance is running");
    disappears(&http, "orders").await;
}

#[quorate_testkit::test]
async fn only_the_owning_sidecar_changes_an_instance_but_any_sets_its_status() {
    let h = Harness::with(builder(1).observers(1), |_, _| {}).await;
    let owner = h.http(1);
    let other = h.http(h.ensemble.observers().next().unwrap());
    owner.post(REGISTER, orders(json!([]))).await.ok();
    status_becomes(&other, "orders", "UP").await;

    assert_eq!(other.post(REGISTER, orders(json!([]))).await.code(), "conflict");
    assert_eq!(other.post(DEREGISTER, name()).await.code(), "conflict");

    let out = with(name(), "status", json!("OUT_OF_SERVICE"));
    assert_eq!(other.post(STATUS, out.clone()).await.ok()["status"], "OUT_OF_SERVICE");
    owner.post(DEREGISTER, name()).await.ok();
    assert_eq!(other.post(STATUS, out).await.code(), "not_found");
    assert_eq!(owner.post(REGISTER, orders(json!([]))).await.ok()["status"], "OUT_OF_SERVICE");

    other.post(STATUS, with(name(), "status", json!("UP"))).await.ok();
    status_becomes(&owner, "orders", "UP").await;
}

#[quorate_testkit::test]
async fn registration_obeys_the_access_policy_and_token_revocation_deregisters() {
    let h = Harness::start(1).await;
    let client = h.client().await;
    let mock = Mock::start("200 OK", None).await;
    let admin = client.admin();
    client.create("/services/orders").parents().await.unwrap();
    let http = async |name: &str| h.http(1).token(&admin.issue_token(name).await.unwrap());
    let first = http("first").await;
    let second = http("second").await;
    let stranger = http("stranger").await;
    let policy = "mode = 'on'\n[operators]\nwho = ['local']\nensemble = ['access']\nread = ['/']\n\
                  [orders]\nwho = ['token:first', 'token:second']\nwrite = ['/services/orders']\n";
    admin.set_access(policy, None).await.unwrap();
    let checked = orders(json!([{ "http": "/", "port": mock.address.port() }]));

    assert_eq!(stranger.post(REGISTER, checked.clone()).await.code(), "forbidden");
    first.post(REGISTER, orders(json!([]))).await.ok();
    let registered = node(&client).await;
    assert_eq!(stranger.post(REGISTER, checked).await.code(), "forbidden");
    assert_eq!(stranger.post(REGISTER, orders(json!([]))).await.code(), "forbidden");
    assert_eq!(stranger.post(DEREGISTER, name()).await.code(), "forbidden");
    assert_eq!(stranger.post(STATUS, with(name(), "status", json!("OUT_OF_SERVICE"))).await.code(), "forbidden");
    assert_eq!((node(&client).await, mock.requests()), (registered, vec![]));

    second.post(REGISTER, orders(json!([]))).await.ok();
    assert_ne!(node(&client).await.unwrap().ephemeral_owner, registered.unwrap().ephemeral_owner);

    admin.end_tokens("second", None).await.unwrap();
    disappears(&h.http(1), "orders").await;
}

#[quorate_testkit::test]
async fn a_restart_replaces_the_node_without_a_gap() {
    let mut h = Harness::with(builder(1).observers(1), |_, _| {}).await;
    let sidecar = h.ensemble.observers().next().unwrap();
    let client = Client::builder(h.ensemble.endpoint(1)).connect().await.unwrap();
    let mock = Mock::start("200 OK", None).await;
    let checks = json!([{ "http": "/", "port": mock.address.port(), "interval_ms": 1000 }]);
    h.http(sidecar).post(REGISTER, orders(checks)).await.ok();
    status_becomes(&h.http(1), "orders", "UP").await;
    let view = Discovery::spring(&client).service("orders").watch().await.unwrap();
    let revision = view.revision();

    for is_graceful in [true, false] {
        let before = node(&client).await.unwrap();
        if is_graceful {
            h.ensemble.stop(sidecar).await.unwrap()
        } else {
            h.ensemble.kill(sidecar)
        }
        h.ensemble.restart(sidecar).await.unwrap();
        eventually("the new node", async || Some(node(&client).await.unwrap()).filter(|now| now.czxid != before.czxid))
            .await;
        // A repeated request returns once the new session is stored.
        let checks = json!([{ "http": "/", "port": mock.address.port(), "interval_ms": 1000 }]);
        h.http(sidecar).post(REGISTER, orders(checks)).await.ok();
    }

    assert_eq!((view.revision(), view.instances().len()), (revision, 1));
    mock.respond_with("500 Error");
    status_becomes(&h.http(1), "orders", "DOWN").await;
}

#[quorate_testkit::test]
async fn an_instance_returns_after_its_session_expires() {
    let h = Harness::start(1).await;
    let client = h.client().await;
    h.http(1).post(REGISTER, orders(json!([]))).await.ok();
    let session = node(&client).await.unwrap().ephemeral_owner;

    h.ensemble.expire_session(session.unwrap().0).await.unwrap();

    eventually("a new node", async || node(&client).await.filter(|now| now.ephemeral_owner != session)).await;
}

#[quorate_testkit::test]
async fn deregister_on_stop_removes_instances_until_the_restart() {
    let mut h =
        Harness::with(builder(1).observers(1), |_, settings| settings.registrar.deregister_on_stop = true).await;
    let sidecar = h.ensemble.observers().next().unwrap();
    let client = Client::builder(h.ensemble.endpoint(1)).connect().await.unwrap();
    h.http(sidecar).post(REGISTER, orders(json!([]))).await.ok();
    h.http(sidecar).post(REGISTER, with(orders(json!([{ "ttl_ms": 600_000 }])), "service", json!("ttl"))).await.ok();

    h.ensemble.stop(sidecar).await.unwrap();
    assert_eq!(node(&client).await, None);

    h.ensemble.restart(sidecar).await.unwrap();
    status_becomes(&h.http(1), "orders", "UP").await;
    status_becomes(&h.http(1), "ttl", "STARTING").await;
}

#[quorate_testkit::test]
#[ignore = "slow: registers a thousand instances"]
async fn registrations_beyond_the_limit_are_rejected_only_for_the_identity_that_used_it() {
    let h = Harness::start(1).await;
    let http = h.http(1);
    let register = async |n: usize| http.post(REGISTER, with(orders(json!([])), "id", json!(n.to_string()))).await;
    for n in 0..1024 {
        register(n).await.ok();
    }

    assert_eq!(register(1024).await.code(), "limit");
    register(0).await.ok();
    let admin = h.client().await.admin();
    http.token(&admin.issue_token("other").await.unwrap()).post(REGISTER, orders(json!([]))).await.ok();
}

pub(crate) async fn warning(h: &Harness, text: &str) -> String {
    let find = async || {
        let status = h.http(1).get("/api/v1/status").await.json;
        status["warnings"]
            .as_array()?
            .iter()
            .filter_map(Value::as_str)
            .find(|one| one.contains(text))
            .map(str::to_owned)
    };
    eventually(&format!("a warning about {text}"), find).await
}

pub(crate) fn write_file(directory: &Path, name: &str, service: &str, rest: &str) {
    let text = format!("service = '{service}'\nid = 'a'\naddress = '127.0.0.1'\n{rest}\n");
    fs::write(directory.join(".new"), text).unwrap();
    fs::rename(directory.join(".new"), directory.join(name)).unwrap();
}

#[quorate_testkit::test]
async fn service_files_are_reloaded_and_a_broken_file_keeps_its_last_definition() {
    let directory = tempfile::tempdir().unwrap();
    let mock = Mock::start("200 OK", None).await;
    let dir = directory.path();
    let port = mock.address.port();
    let checked = format!("port = {port}\nchecks = [{{ http = '/', headers = {{ Host = 'shop.example' }} }}]");
    write_file(dir, "orders.toml", "orders", &checked);
    for name in ["changed", "deleted", "renamed"] {
        write_file(dir, &format!("{name}.toml"), name, "port = 1\nchecks = []");
    }
    let mut h = Harness::with(builder(1), |_, settings| settings.registrar.services_dir = Some(dir.into())).await;
    let http = h.http(1);
    let client = h.client().await;
    for service in ["orders", "changed", "deleted", "renamed"] {
        status_becomes(&http, service, "UP").await;
    }
    assert!(mock.requests()[0].contains("Host: shop.example\r\n"), "{:?}", mock.requests());
    assert_eq!(http.post(REGISTER, orders(json!([]))).await.code(), "conflict");
    assert_eq!(http.post(DEREGISTER, name()).await.code(), "conflict");
    let renamed = client.exists("/services/renamed/a").await.unwrap().unwrap().czxid;
    let taken = Instance::builder("taken").id("a").address("h").port(1);
    let taken = Registry::spring(&client).register(taken).await.unwrap();

    write_file(dir, "orders.toml", "orders", "port = 80 80");
    write_file(dir, "changed.toml", "changed", "port = 1\nweight = 0\nchecks = []");
    write_file(dir, "taken.toml", "taken", "port = 2\nchecks = []");
    fs::remove_file(dir.join("deleted.toml")).unwrap();
    fs::rename(dir.join("renamed.toml"), dir.join("new name.TOML")).unwrap();

    assert!(warning(&h, "orders.toml").await.contains("line 4"));
    status_becomes(&http, "changed", "OUT_OF_SERVICE").await;
    disappears(&http, "deleted").await;
    assert_eq!(client.exists("/services/renamed/a").await.unwrap().unwrap().czxid, renamed);
    warning(&h, "/services/taken/a").await;
    taken.deregister().await.unwrap();
    eventually("the file to take over", async || {
        (instances(&http, "taken").await?.first()?["port"] == 2).then_some(())
    })
    .await;

    let before = node(&client).await.unwrap().czxid;
    h.ensemble.kill(1);
    h.ensemble.restart(1).await.unwrap();
    eventually("the restored node", async || node(&client).await.filter(|now| now.czxid != before)).await;
    assert_eq!(status_becomes(&http, "orders", "UP").await["port"], port);
}

#[quorate_testkit::test]
async fn a_registration_without_read_permission_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path();
    let mut h = Harness::with(builder(1), |_, settings| settings.registrar.services_dir = Some(dir.into())).await;
    let admin = h.client().await.admin();
    let policy = "mode = 'on'\n[operators]\nwho = ['local']\nensemble = ['access', 'sessions']\n";
    admin.set_access(policy, None).await.unwrap();

    assert_eq!(h.http(1).post(REGISTER, orders(json!([]))).await.code(), "forbidden");

    // A restart reads the directory immediately.
    h.ensemble.kill(1);
    write_file(dir, "stock.toml", "stock", "port = 1\nchecks = []");
    h.ensemble.restart(1).await.unwrap();
    assert!(warning(&h, "/services/stock/a").await.contains("permission denied"));
}
