//! Reads of services and instances.

use std::time::Duration;

use futures_util::future::join_all;
use quorate::Client;
use quorate_recipes::discovery::{Instance, InstanceBuilder, Registration, Registry, Status};
use quorate_sidecar::testing::TestEnsemble;
use quorate_testkit::timeouts;
use serde_json::{Value, json};

use crate::harness::{Harness, Http, eventually};

const ORDERS: &str = "/api/v1/instances?at=orders";

fn instance(service: &str, id: &str) -> InstanceBuilder {
    Instance::builder(service).id(id).address("10.4.2.11").port(8080)
}

async fn register(client: &Client, instance: InstanceBuilder) -> Registration {
    Registry::spring(client).register(instance).await.unwrap()
}

/// Adds the instance `a` of `orders`, which does not depend on a session surviving an outage.
async fn register_persistently(h: &Harness) {
    let client = h.client().await;
    let registered = register(&client, instance("orders", "a")).await;
    let node = client.get("/services/orders/a").await.unwrap();
    registered.deregister().await.unwrap();
    client.create("/services/orders/a").data(node.data).parents().await.unwrap();
    _ = client.close(Duration::from_secs(5)).await.unwrap();
}

fn ids(body: &Value) -> Vec<&str> {
    body["instances"].as_array().unwrap().iter().map(|instance| instance["id"].as_str().unwrap()).collect()
}

/// Waits until `orders` lists these instances, and returns the response.
async fn listing(http: &Http, expected: &[&str]) -> Value {
    eventually("the expected instances", async || {
        let reply = http.get(ORDERS).await;
        (reply.status == 200 && ids(&reply.json) == expected).then_some(reply.json)
    })
    .await
}

#[quorate_testkit::test]
async fn instances_are_filtered_and_paged() {
    let h = Harness::start(1).await;
    let client = h.client().await;
    let http = h.http(1);
    let text = "<b>\"x\"\r\n\u{202e}";
    let _registered = [
        register(&client, instance("orders", "a").zone("z1").tag("canary").weight(3).meta("note", text)).await,
        register(&client, instance("orders", "b").zone("z2")).await,
        register(&client, instance("orders", "c").status(Status::OutOfService)).await,
        register(&client, instance("shop/cart", "d")).await,
    ];

    let body = http.get(ORDERS).await.ok();

    let first = json!({
        "service": "orders", "id": "a", "address": "10.4.2.11", "port": 8080, "tls": false,
        "uri": "http://10.4.2.11:8080", "status": "UP", "reason": null, "zone": "z1", "weight": 3,
        "tags": ["canary"], "metadata": { "note": text },
    });
    assert_eq!((&body["instances"][0], &body["stale_ms"], &body["next"]), (&first, &json!(0), &Value::Null));
    for (query, expected, next) in [
        ("", &["a", "b"][..], None),
        ("&tag=canary", &["a"], None),
        ("&zone=z2", &["b"], None),
        ("&zone=z2&tag=canary", &[], None),
        ("&all=true", &["a", "b", "c"], None),
        ("&all=true&limit=2", &["a", "b"], Some("b")),
        ("&all=true&limit=1&after=b", &["c"], None),
    ] {
        let body = http.get(&format!("{ORDERS}{query}")).await.ok();
        assert_eq!((ids(&body).as_slice(), body["next"].as_str()), (expected, next), "{query}");
    }
    assert_eq!(ids(&http.get("/api/v1/instances?at=shop/cart").await.ok()), ["d"]);
    assert!(ids(&http.get("/api/v1/instances?at=unknown").await.ok()).is_empty());
    let services = json!([{ "name": "orders", "up": 2, "instances": 3 }, { "name": "shop", "up": 0, "instances": 0 }, { "name": "shop/cart", "up": 1, "instances": 1 }]);
    assert_eq!(http.get("/api/v1/services").await.ok()["services"], services);
    assert_eq!(http.get("/api/v1/services?limit=1").await.ok()["next"], "orders");
}

#[quorate_testkit::test]
async fn blocked_readers_return_with_the_next_change_and_write_nothing() {
    let h = Harness::start(1).await;
    let client = h.client().await;
    let http = h.http(1);
    let before = h.ensemble.status(1).unwrap();
    let empty = http.get(ORDERS).await.ok();
    let catalog = http.get("/api/v1/services").await.ok();
    let blocking = format!("{ORDERS}&index={}", empty["index"]);

    assert_eq!(http.get(&format!("{blocking}&wait_ms=50")).await.ok(), empty);
    assert_eq!(h.ensemble.status(1).unwrap().zxid, before.zxid);

    let readers = join_all((0..20).map(|_| http.get(&blocking)));
    let catalog = format!("/api/v1/services?index={}", catalog["index"]);
    let change = async {
        // Another service does not wake the readers of `orders`.
        let other = register(&client, instance("other", "x")).await;
        let catalog = http.get(&catalog).await.ok();
        assert_eq!(catalog["services"][0]["name"], "other");
        (other, register(&client, instance("orders", "a")).await)
    };
    let (replies, (_other, registered)) = tokio::join!(readers, change);

    let changed = replies[0].ok();
    assert_eq!(ids(&changed), ["a"]);
    assert!(changed["index"].as_u64() > empty["index"].as_u64());
    assert!(replies.iter().all(|reply| reply.text == replies[0].text));
    registered.deregister().await.unwrap();
    let gone = http.get(&format!("{ORDERS}&index={}", changed["index"])).await.ok();
    assert!(ids(&gone).is_empty() && gone["index"].as_u64() > changed["index"].as_u64(), "{gone}");
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn views_open_without_a_quorum_and_catch_up_when_it_returns() {
    let mut h = Harness::with(TestEnsemble::builder().members(3).observers(1), |_, _| {}).await;
    register_persistently(&h).await;
    h.ensemble.agreed().await.unwrap();
    h.ensemble.kill(2);
    h.ensemble.kill(3);

    for sidecar in [1, 4] {
        let http = h.http(sidecar);
        eventually("the quorum to be lost", async || {
            (http.get("/api/v1/status").await.ok()["ready"] == false).then_some(())
        })
        .await;
        let body = http.get(ORDERS).await.ok();
        assert_eq!(ids(&body), ["a"]);
        assert!(body["stale_ms"].as_u64().unwrap() > 0);
        let edit = json!({ "application": "orders", "changes": [{ "key": "a", "value": "1" }] });
        let write = http.post("/api/v1/config", edit).await;
        assert_eq!((write.status, write.code()), (503, "unavailable"));
        assert!(write.headers.contains_key("retry-after"));
    }

    // After a restart, an observer has its stored replica, but a voter has only its last snapshot.
    for sidecar in [1, 4] {
        h.ensemble.stop(sidecar).await.unwrap();
        h.ensemble.restart(sidecar).await.unwrap();
    }
    listing(&h.http(4), &["a"]).await;
    assert_eq!(h.http(1).get(ORDERS).await.code(), "unavailable");

    h.ensemble.restart(2).await.unwrap();
    h.ensemble.ready().await.unwrap();
    let client = h.client().await;
    let _registered = register(&client, instance("orders", "b")).await;
    for sidecar in [1, 4] {
        listing(&h.http(sidecar), &["a", "b"]).await;
        let http = h.http(sidecar);
        eventually("a fresh response", async || (http.get(ORDERS).await.json["stale_ms"] == 0).then_some(())).await;
    }
}

#[quorate_testkit::test]
async fn a_service_that_empties_directly_after_an_outage_stays_listed() {
    let mut h = Harness::with(TestEnsemble::builder().members(2).tick(Duration::from_secs(1)), |_, _| {}).await;
    let http = h.http(1);
    register_persistently(&h).await;
    let before = listing(&http, &["a"]).await;

    h.ensemble.kill(2);
    eventually("a long outage", async || {
        (http.get(ORDERS).await.ok()["stale_ms"].as_u64() > Some(1_000)).then_some(())
    })
    .await;
    h.ensemble.restart(2).await.unwrap();
    h.ensemble.ready().await.unwrap();
    h.client().await.delete("/services/orders/a").await.unwrap();

    // The list of services retains nothing, so it shows when the gateway has seen the deletion.
    eventually("the deletion", async || {
        let services = http.get("/api/v1/services").await.ok();
        services["services"].as_array().unwrap().iter().all(|service| service["instances"] == 0).then_some(())
    })
    .await;
    let after = http.get(&format!("{ORDERS}&index={}&wait_ms=200", before["index"])).await.ok();
    assert_eq!(ids(&after), ["a"]);
    assert_ne!(after["stale_ms"], 0);
}

#[quorate_testkit::test]
async fn shutdown_answers_blocked_readers_and_closes_idle_sessions() {
    let mut h = Harness::with(TestEnsemble::builder().tick(timeouts::TICK), |_, _| {}).await;
    let http = h.http(3);
    http.post("/api/v1/config", json!({ "application": "orders", "changes": [{ "key": "a", "value": "1" }] }))
        .await
        .ok();
    h.ensemble.agreed().await.unwrap();
    assert_eq!(h.ensemble.status(1).unwrap().sessions, 1);
    let watches = async || http.get("/api/v1/status").await.ok()["watches"].as_u64().unwrap();
    eventually("the edit's watches to be removed", async || (watches().await == 0).then_some(())).await;

    // The view of an unknown service starts at index 1, and its watch shows that the reader has arrived.
    let blocking = format!("{ORDERS}&index=1");
    let (reply, ()) = tokio::join!(http.get(&blocking), async {
        eventually("the reader to block", async || (watches().await > 0).then_some(())).await;
        h.ensemble.stop(3).await.unwrap();
    });

    assert_eq!(reply.code(), "unavailable", "{}", reply.text);
    h.ensemble.agreed().await.unwrap();
    assert_eq!(h.ensemble.status(1).unwrap().sessions, 0);
}
