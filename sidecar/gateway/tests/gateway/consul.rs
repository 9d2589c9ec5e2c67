//! The Consul-compatible routes. The module `differential` compares them with a real Consul.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use hyper::Method;
use quorate_recipes::{Instance, Registry};
use serde_json::{Value, json};

use crate::{
    harness::{Harness, Http, Reply, eventually},
    registrar::REGISTER,
};

async fn put(http: &Http, route: &str, body: Value) -> Reply {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    http.send(Method::PUT, &format!("/v1/agent/{route}"), body).await
}

#[quorate_testkit::test]
async fn indexes_grow_with_each_change_by_any_client() {
    let harness = Harness::start(1).await;
    let http = harness.http(1);
    let client = harness.client().await;
    let registry = Registry::spring(&client);
    let index = |reply: Reply| reply.headers["x-consul-index"].to_str().unwrap().parse::<u64>().unwrap();
    for route in ["catalog/services", "catalog/nodes", "health/service/orders", "health/state/any"] {
        let get = async |query: String| index(http.get(&format!("/v1/{route}?{query}")).await);
        let before = get("consistent".into()).await;
        assert!(before > 0);
        for known in [before, u64::MAX] {
            let started = Instant::now();
            assert_eq!(get(format!("index={known}&wait=50ms")).await, before, "{route}");
            assert!(started.elapsed() >= Duration::from_millis(50), "{route} did not wait for {known}");
        }

        let register = registry.register(Instance::builder("orders").address("10.0.0.1").tls_port(443));
        let (woken, instance) = tokio::join!(get(format!("index={before}")), register);
        assert!(woken > before, "{route}");
        assert_eq!(
            http.get("/v1/catalog/service/orders?consistent").await.ok()[0]["ServiceMeta"],
            json!({"secure": "true"})
        );

        let registered = get("consistent".into()).await;
        instance.unwrap().deregister().await.unwrap();
        client.delete("/services/orders").await.unwrap();
        assert!(get(format!("index={registered}")).await > registered, "{route}");
    }
}

#[quorate_testkit::test]
async fn the_index_of_a_deleted_service_grows_across_a_restart() {
    let mut harness = Harness::start(1).await;
    let client = harness.client().await;
    client.create("/services/web/a").data(r#"{"address":"web","port":1}"#).parents().await.unwrap();
    let index = harness.http(1).get("/v1/health/service/web").await.headers["x-consul-index"].clone();
    client.delete("/services").recursive().await.unwrap();
    harness.ensemble.kill(1);
    harness.ensemble.restart(1).await.unwrap();
    harness.ensemble.ready().await.unwrap();

    let http = harness.http(1);
    let route = format!("/v1/health/service/web?index={}", index.to_str().unwrap());
    assert_eq!(
        eventually("a response", async || Some(http.get(&route).await).filter(|reply| reply.status == 200)).await.json,
        json!([])
    );
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn consistent_reads_include_every_acknowledged_write_and_need_a_quorum() {
    let mut harness = Harness::start(3).await;
    let writer = harness.http(1);
    let reader = harness.http(2);
    for count in 1..=20 {
        let instance = json!({"Name": "web", "ID": count.to_string(), "Address": format!("10.0.0.{count}"), "Port": 1});
        put(&writer, "service/register", instance).await.ok();
        let route = ["catalog/service/web", "catalog/nodes"][count % 2];
        assert_eq!(reader.get(&format!("/v1/{route}?consistent")).await.ok().as_array().unwrap().len(), count);
    }

    let routes: Vec<_> = (1..=20).map(|id| format!("service/deregister/{id}")).collect();
    join_all(routes.iter().map(|route| async { put(&writer, route, Value::Null).await.ok() })).await;
    assert_eq!(reader.get("/v1/health/service/web?consistent").await.ok(), json!([]));

    harness.ensemble.kill(1);
    harness.ensemble.kill(3);
    eventually("the loss of the quorum", async || reader.get("/v1/status/leader").await.json == "").await;
    assert_eq!(reader.get("/v1/health/service/web?consistent").await.status, 503);
    reader.get("/v1/health/service/web").await.ok();
}

#[quorate_testkit::test]
async fn the_same_id_can_be_registered_at_two_sidecars() {
    let harness = Harness::start(3).await;
    for member in [1, 2] {
        let instance = json!({"Name": "web", "ID": "web-8080", "Address": format!("127.0.0.{member}"), "Port": 8080});
        put(&harness.http(member), "service/register", instance).await.ok();
    }
    put(&harness.http(1), "service/deregister/web-8080", Value::Null).await.ok();

    eventually("only the other instance", async || {
        let listed = harness.http(3).get("/v1/catalog/service/web").await.ok();
        let [instance] = listed.as_array().unwrap().as_slice() else { return None };
        (instance["ServiceID"] == "web-8080" && instance["ServiceAddress"] == "127.0.0.2").then_some(())
    })
    .await;
}

#[quorate_testkit::test]
async fn the_agent_lists_instances_of_different_services_that_share_an_id() {
    let harness = Harness::start(1).await;
    let http = harness.http(1);
    for service in ["orders", "stock"] {
        let instance = json!({"service": service, "id": "a", "address": "127.0.0.1", "port": 1, "checks": []});
        http.post(REGISTER, instance).await.ok();
    }

    let listed = http.get("/v1/agent/services").await.ok();

    assert_eq!([&listed["a"]["Service"], &listed["stock/a"]["Service"]], ["orders", "stock"], "{listed}");
}

#[quorate_testkit::test]
async fn an_instance_without_an_address_is_critical() {
    let harness = Harness::start(1).await;
    let instance = r#"{"port":1,"uriSpec":{"parts":[{"value":"http://web","variable":false}]}}"#;
    harness.client().await.create("/services/web/a").data(instance).parents().await.unwrap();

    assert_eq!(harness.http(1).get("/v1/health/service/web").await.ok()[0]["Checks"][0]["Status"], "critical");
    assert_eq!(harness.http(1).get("/v1/health/service/web?passing").await.ok(), json!([]));
}

#[quorate_testkit::test]
async fn unsupported_routes_and_fields_are_named_in_the_error() {
    let harness = Harness::start(1).await;
    let http = harness.http(1);
    for (route, status, name) in [
        ("kv/key", 501, "kv/key"),
        ("health/service/web?filter=Service.Port==1", 400, "filter"),
        ("health/service/web?dc=dc2", 400, "dc2"),
        ("health/service/web?ns=team", 400, "`ns`"),
        ("catalog/services?node-meta=a:b", 400, "node-meta"),
        ("catalog/services?token=qrt_unknown", 401, "token"),
    ] {
        let reply = http.get(&format!("/v1/{route}")).await;
        assert!(reply.status == status && reply.text.contains(name), "{route}: {} {}", reply.status, reply.text);
    }
    for (field, value, name) in [
        ("Kind", json!("connect-proxy"), "Kind"),
        ("Connect", json!({"Native": true}), "Connect"),
        ("Check", json!({"Args": ["true"], "Interval": "1s"}), "Args"),
        ("Check", json!({"HTTP": "http://127.0.0.1:1/", "Method": "NO GOOD"}), "`Check.Method`"),
        ("Check", json!({"HTTP": "http://127.0.0.1:1/", "Header": {"A": "b"}}), "`Check.Header`"),
        ("Check", json!({"HTTP": "ftp://127.0.0.1:1/"}), "HTTP"),
        ("Check", json!({"TCP": "127.0.0.1"}), "TCP"),
        ("Check", json!({"TTL": "soon"}), "TTL"),
        ("Name", json!("a//b"), "`Name`"),
        ("Port", json!(70_000), "Port"),
    ] {
        let mut body = json!({"Name": "web", "Address": "127.0.0.1", "Port": 1});
        body[field] = value;
        let reply = put(&http, "service/register", body).await;
        assert!(reply.status == 400 && reply.text.contains(name), "{name}: {} {}", reply.status, reply.text);
        let operation = "cannot complete PUT /v1/agent/service/register: invalid `";
        assert!(reply.text.starts_with(operation), "{}", reply.text);
    }
    assert_eq!(http.get("/v1/agent/services").await.ok(), json!({}));
}
