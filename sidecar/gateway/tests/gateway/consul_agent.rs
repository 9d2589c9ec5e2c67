//! Registrations and checks through Consul's agent routes and service files.

use std::{
    fs,
    time::{Duration, Instant},
};

use hyper::Method;
use serde_json::{Value, json};

use crate::{
    checks::Mock,
    harness::{Harness, Http, Reply, eventually},
    registrar::{builder, disappears, status_becomes, warning, with},
};

const REGISTER: &str = "service/register";

pub(crate) async fn put(http: &Http, route: &str, body: Value) -> Reply {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    http.send(Method::PUT, &format!("/v1/agent/{route}"), body).await
}

/// The checks of the agent as `ID=STATUS`, in the order of their ids.
pub(crate) async fn check_states(http: &Http) -> String {
    let checks = http.get("/v1/agent/checks").await.ok();
    let describe = |(id, check): (&String, &Value)| format!("{id}={}", check["Status"].as_str().unwrap());
    let mut states: Vec<_> = checks.as_object().unwrap().iter().map(describe).collect();
    states.sort();
    states.join(" ")
}

pub(crate) async fn checks_become(http: &Http, states: &str) {
    eventually(states, async || (check_states(http).await == states).then_some(())).await;
}

fn service(name: &str, check: Value) -> Value {
    json!({ "Name": name, "Address": "127.0.0.1", "Port": 8080, "Check": check })
}

#[quorate_testkit::test]
async fn registering_again_keeps_checks_and_their_states() {
    let h = Harness::start(1).await;
    let http = h.http(1);
    let web = service("web", json!({ "TTL": "10m", "Status": "passing" }));
    let seal = json!({ "ID": "seal", "Name": "Seal", "ServiceID": "web", "TTL": "10m" });
    let renamed = with(service("shop", json!({})), "ID", json!("web"));
    let none = Value::Null;

    for (route, body, states) in [
        (REGISTER, &web, "service:web=passing"),
        ("check/warn/service:web", &none, "service:web=warning"),
        ("check/register", &seal, "seal=critical service:web=warning"),
        (REGISTER, &web, "seal=critical service:web=warning"),
        ("check/pass/seal", &none, "seal=passing service:web=warning"),
        ("check/register", &seal, "seal=passing service:web=warning"),
        (
            "service/maintenance/web?enable=true",
            &none,
            "_service_maintenance:web=critical seal=passing service:web=warning",
        ),
        (REGISTER, &renamed, "_service_maintenance:web=critical seal=passing service:web=warning"),
        ("check/deregister/service:web", &none, "_service_maintenance:web=critical seal=passing"),
        ("service/register?replace-existing-checks=true", &renamed, ""),
        ("service/maintenance/web?enable=true", &none, "_service_maintenance:web=critical"),
        ("service/deregister/web", &none, ""),
        (REGISTER, &renamed, ""),
    ] {
        put(&http, route, body.clone()).await.ok();
        checks_become(&http, states).await;
    }

    status_becomes(&http, "shop", "UP").await;
    disappears(&http, "web").await;
    assert_eq!(put(&http, "check/register", with(seal.clone(), "ServiceID", json!("other"))).await.status, 404);
    assert_eq!(put(&http, "check/register", with(seal, "ServiceID", json!(""))).await.status, 400);
}

#[quorate_testkit::test]
async fn changes_of_a_registration_are_not_paced() {
    let h = Harness::start(1).await;
    let http = h.http(1);
    put(&http, REGISTER, service("web", json!({}))).await.ok();
    let started = Instant::now();

    for number in 0..12 {
        put(&http, "check/register", json!({ "Name": format!("c{number}"), "ServiceID": "web", "TTL": "10m" }))
            .await
            .ok();
    }

    assert!(started.elapsed() < Duration::from_secs(10), "{:?}", started.elapsed());
}

#[quorate_testkit::test]
async fn an_http_check_sends_its_request_and_follows_only_allowed_redirects() {
    let h = Harness::start(1).await;
    let http = h.http(1);
    let busy = Mock::start("429 Too Many Requests", None).await;
    let first = Mock::start(&format!("302 Found\r\nlocation: http://{}/next", busy.address), None).await;
    let url = format!("http://ann:p%40ss@{}/", first.address);
    let check = json!({ "HTTP": url, "Interval": "1s", "Method": "POST", "Header": { "X-Key": ["1", "2"] } });

    put(&http, REGISTER, service("web", check)).await.ok();

    checks_become(&http, "service:web=warning").await;
    status_becomes(&http, "web", "UP").await;
    assert_eq!(http.get("/v1/health/service/web?passing").await.ok(), json!([]));
    for part in ["POST / ", "X-Key: 1\r\nX-Key: 2\r\n", "Authorization: Basic YW5uOnBAc3M=", "Consul Health Check"] {
        assert!(first.requests()[0].contains(part), "{part}: {:?}", first.requests());
    }
    assert!(busy.requests()[0].starts_with("GET /next "));

    first.respond_with(&format!("302 Found\r\nlocation: {}/", h.url(1)));
    let reason = status_becomes(&http, "web", "DOWN").await["reason"].to_string();
    assert!(reason.contains("target not allowed"), "{reason}");
}

#[quorate_testkit::test]
async fn an_unknown_ttl_check_has_the_error_on_which_clients_register_again() {
    let h = Harness::start(1).await;

    for route in ["check/pass/service:x", "check/update/service:x"] {
        let reply = put(&h.http(1), route, json!({ "Status": "passing" })).await;

        assert_eq!(reply.status, 404);
        for text in [r#"CheckID "service:x" does not have associated TTL"#, r#"Unknown check ID "service:x""#] {
            assert!(reply.text.contains(text), "{}", reply.text);
        }
    }
}

#[quorate_testkit::test]
async fn zero_durations_and_the_default_kind_count_as_unset() {
    let h = Harness::start(1).await;
    let http = h.http(1);
    let ttl = |interval| json!({ "TTL": "10m", "Interval": interval, "Timeout": "0s" });

    put(&http, REGISTER, service("web", ttl("0s"))).await.ok();
    put(&http, REGISTER, service("db", json!({ "TTL": "0s", "Interval": "0ms" }))).await.ok();
    put(&http, REGISTER, with(service("shop", json!({})), "Kind", json!("typical"))).await.ok();

    checks_become(&http, "service:web=critical").await;
    assert_eq!(put(&http, REGISTER, service("web", ttl("1s"))).await.status, 400);
}

#[quorate_testkit::test]
async fn an_http_check_accepts_unescaped_urls_and_irregular_headers() {
    let h = Harness::start(1).await;
    let headers = format!("X Y: b\r\nZ : c\r\nFolded: a\r\n b{}", "\r\nMany: 1".repeat(150));
    let http = h.http(1);
    let last = Mock::start(&format!("200 OK\r\n{headers}"), None).await;
    let first = Mock::start(&format!("302 Found\r\nlocation: http://{}/ok é", last.address), None).await;
    let url = format!(r#"http://{}/é x?x={{"a"}}|"#, first.address);

    put(&http, REGISTER, service("web", json!({ "HTTP": url, "Interval": "1s" }))).await.ok();

    checks_become(&http, "service:web=passing").await;
    assert!(first.requests()[0].starts_with("GET /%C3%A9%20x?x={%22a%22}| "), "{:?}", first.requests());
    assert!(last.requests()[0].starts_with("GET /ok%20%C3%A9 "), "{:?}", last.requests());
}

#[quorate_testkit::test]
async fn fields_that_an_instance_lacks_are_returned_as_sent() {
    let h = Harness::start(1).await;
    let http = h.http(1);
    let sent = json!({
        "ID": "db/one", "Address": "db.example", "Port": 0, "Tags": ["a,b", "", " c ", "d", "d"], "EnableTagOverride": true,
        "Meta": { "tags": "x", "weight": "heavy", "zone": "b" }, "Weights": { "Passing": 5, "Warning": 2 },
        "TaggedAddresses": { "grpc": { "Address": "grpc://db.example:9000", "Port": 9000 } },
    });

    put(&http, REGISTER, with(sent.clone(), "Name", json!("db"))).await.ok();

    let instance = status_becomes(&http, "db", "UP").await;
    assert_eq!((&instance["weight"], &instance["metadata"]), (&json!(5), &json!({})));
    assert_eq!(http.get("/v1/health/service/db").await.ok()[0]["Service"], with(sent, "Service", json!("db")));
    put(&http, "service/deregister/db/one", Value::Null).await.ok();
    disappears(&http, "db").await;
}

#[quorate_testkit::test]
async fn two_teams_can_use_the_same_id() {
    let h = Harness::start(1).await;
    let client = h.client().await;
    let admin = client.admin();
    client.create("/services").await.unwrap();
    let http = async |name: &str| h.http(1).token(&admin.issue_token(name).await.unwrap());
    let pay = http("pay").await;
    let web = http("web").await;
    let policy = "mode = 'on'\n[operators]\nwho = ['local']\nensemble = ['access']\n\
                  [pay]\nwho = ['token:pay']\nwrite = ['/services/pay']\n\
                  [web]\nwho = ['token:web']\nwrite = ['/services/web']\nread = ['/services']\n";
    admin.set_access(policy, None).await.unwrap();

    for (http, name) in [(&pay, "pay"), (&web, "web"), (&pay, "pay")] {
        put(http, REGISTER, with(service(name, json!({})), "ID", json!("app"))).await.ok();
    }
    status_becomes(&web, "web", "UP").await;
    put(&web, "service/deregister/app", Value::Null).await.ok();

    disappears(&web, "web").await;
    assert_eq!(put(&web, "service/deregister/app", Value::Null).await.status, 403);
    status_becomes(&pay, "pay", "UP").await;

    put(&pay, REGISTER, service("pay", json!({ "TTL": "10m" }))).await.ok();
    let denied = put(&web, "check/pass/service:pay", Value::Null).await;
    assert!(denied.status == 403 && denied.text.contains("from 127.0.0.1"), "{denied:?}");
}

#[quorate_testkit::test]
async fn services_dir_reads_the_json_files_of_a_consul_agent() {
    let directory = tempfile::tempdir().unwrap();
    let mock = Mock::start("200 OK", None).await;
    let write = |name: &str, json: Value| fs::write(directory.path().join(name), json.to_string()).unwrap();
    let probe = json!({
        "id": "api", "http": format!("http://{}/", mock.address), "interval": "1s", "tls_skip_verify": true,
        "deregister_critical_service_after": "90m",
    });
    let web =
        json!({ "name": "web", "address": "127.0.0.1", "port": 80, "enable_tag_override": false, "checks": [probe] });
    let beat = json!({ "name": "beat", "service_id": "db", "ttl": "10m" });
    write("agent.json", json!({ "datacenter": "dc1", "service": web }));
    write("more.json", json!({ "services": [{ "name": "db", "address": "127.0.0.1" }], "check": beat }));
    write("script.json", json!({ "service": { "name": "old", "check": { "args": ["true"], "interval": "1s" } } }));

    let h =
        Harness::with(builder(1), |_, settings| settings.registrar.services_dir = Some(directory.path().into())).await;

    let http = h.http(1);
    status_becomes(&http, "db", "STARTING").await;
    checks_become(&http, "api=passing beat=critical").await;
    put(&http, "check/pass/beat", Value::Null).await.ok();
    status_becomes(&http, "db", "UP").await;
    assert!(warning(&h, "script.json").await.contains("`service.Check.args`"));
    assert_eq!(put(&http, REGISTER, with(service("other", json!({})), "ID", json!("web"))).await.status, 409);
    assert_eq!(http.get("/v1/agent/services").await.ok().as_object().unwrap().len(), 2);
}

#[quorate_testkit::test]
async fn json_files_are_combined_and_an_error_affects_only_its_service() {
    let directory = tempfile::tempdir().unwrap();
    let write = |name: &str, json: Value| fs::write(directory.path().join(name), json.to_string()).unwrap();
    let none = json!({});
    let script = json!({ "name": "script", "args": ["true"], "interval": "1s" });
    let [web, db, old, older] = ["web", "db", "old", "older"].map(|name| service(name, none.clone()));
    let beat = json!({ "name": "beat", "service_id": "db", "ttl": "10m" });
    write("0-checks.json", json!({ "checks": [beat, with(script.clone(), "service_id", json!("older"))] }));
    let services = [service("web", json!({ "ttl": "10m" })), db, with(old, "Check", script.clone()), older];
    write("1-base.json", json!({ "services": services, "check": script }));
    write("2-override.json", json!({ "service": with(web, "Port", json!(9090)) }));

    let mut h =
        Harness::with(builder(1), |_, settings| settings.registrar.services_dir = Some(directory.path().into())).await;

    checks_become(&h.http(1), "beat=critical service:web=critical").await;
    let services = h.http(1).get("/v1/agent/services").await.ok();
    assert_eq!((services.as_object().unwrap().len(), &services["web"]["Port"]), (2, &json!(9090)), "{services}");
    for problem in [r#"service "old" from"#, r#"service "older" from"#, "checks of a whole node"] {
        warning(&h, problem).await;
    }
    // The instance of a file is listed before it is stored.
    let store = h.ensemble.settings(1).storage.data_dir.join("registrations");
    let stored = || {
        let files = fs::read_dir(&store).into_iter().flatten().flatten();
        files.filter(|file| file.path().extension().is_some_and(|extension| extension == "json")).count()
    };
    eventually("both stored registrations", async || stored() == 2).await;

    // The last good definitions stay after a restart. `new` shows that the files have been applied.
    h.ensemble.kill(1);
    for name in ["0-checks.json", "2-override.json"] {
        fs::write(directory.path().join(name), "{").unwrap();
    }
    write("3-new.json", json!({ "service": service("new", none) }));
    h.ensemble.restart(1).await.unwrap();
    status_becomes(&h.http(1), "new", "UP").await;
    checks_become(&h.http(1), "beat=critical service:web=critical").await;
    assert_eq!(h.http(1).get("/v1/agent/services").await.ok()["web"]["Port"], 9090);
}
