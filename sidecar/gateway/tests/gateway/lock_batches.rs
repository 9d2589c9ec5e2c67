//! Many locks in shared requests.

use std::time::{Duration, Instant};

use quorate_testkit::{lock_id, timeouts};
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use crate::{
    harness::{Harness, Http, eventually},
    locks::{PATH, acquire, deadline, post, queue_has, start},
};

fn request(id: impl ToString, path: &str) -> Value {
    json!({"id": lock_id(id), "path": path, "ttl_ms": 60_000, "wait_ms": u64::MAX})
}

async fn batch(http: &Http, mut body: Value) -> Value {
    body["channel"] = "c".into();
    post(http, "batch", body).await.ok()
}

fn wait_for_results(http: &Http, mut body: Value) -> JoinHandle<Value> {
    let http = http.clone();
    body["wait_ms"] = 60_000.into();
    tokio::spawn(async move { batch(&http, body).await })
}

/// Sends a batch, and then empty ones until `list` has had `count` results.
async fn collect(http: &Http, mut body: Value, list: &str, count: usize) -> Vec<Value> {
    let mut results = Vec::new();
    while results.len() < count {
        let reply = wait_for_results(http, body).await.unwrap();
        results.extend(reply[list].as_array().unwrap().iter().cloned());
        body = json!({});
    }
    results
}

#[quorate_testkit::test]
async fn batches_and_single_routes_share_their_holds() {
    let harness = start(1).await;
    let http = harness.http(1);
    let requests: Vec<_> = (0..20).map(|n| request(n, &format!("/locks/{n}"))).collect();
    let ids: Vec<_> = (0..20).map(lock_id).collect();

    let leases = collect(&http, json!({"acquire": requests}), "acquired", 20).await;

    for lease in &leases {
        assert_eq!(post(&http, "renew", json!({"id": lease["id"]})).await.ok()["token"], lease["token"]);
    }
    assert_eq!(post(&http, "release", json!({"id": ids[0]})).await.ok()["held"], true);
    let renewal = batch(&http, json!({"renew": ids})).await;
    assert_eq!(renewal["renewed"].as_array().unwrap().len(), 19);
    assert_eq!(renewal["failed"][0]["error"]["reason"], "released");
    let releases = collect(&http, json!({"release": ids[1..]}), "released", 19).await;
    assert!(releases.iter().all(|release| release["held"] == true), "{releases:?}");
}

#[quorate_testkit::test]
async fn waiter_delays_no_grant_renewal_or_loss_in_its_channel() {
    let harness = start(1).await;
    let client = harness.client().await;
    let http = harness.http(1);
    acquire(&http, "other", 0).await.ok();

    let both = json!({"acquire": [request("waiter", PATH), request("free", "/locks/free")]});
    let granted = collect(&http, both, "acquired", 1).await;
    assert_eq!(granted[0]["id"], lock_id("free"));
    queue_has(&client, 2).await;
    let renewal = wait_for_results(&http, json!({"renew": [lock_id("free")]})).await.unwrap();
    assert_eq!(renewal["renewed"][0]["token"], granted[0]["token"]);

    let waiting = collect(&http, json!({}), "failed", 1);
    let eviction = post(&http, "evict", json!({"path": "/locks/free", "token": granted[0]["token"]}));
    let (losses, _) = tokio::join!(waiting, eviction);
    let loss = &losses[0];
    assert_eq!((&loss["operation"], &loss["error"]["reason"]), (&json!("renew"), &json!("evicted")));

    let next = collect(&http, json!({"release": [lock_id("other")]}), "acquired", 1).await;
    assert_eq!(next[0]["id"], lock_id("waiter"));
}

#[quorate_testkit::test]
async fn next_request_takes_over_and_the_deadline_counts_from_it() {
    let harness = start(1).await;
    let client = harness.client().await;
    let http = harness.http(1);
    acquire(&http, "other", 0).await.ok();
    wait_for_results(&http, json!({"acquire": [request("waiter", PATH)]})).await.unwrap();
    queue_has(&client, 2).await;
    let first = wait_for_results(&http, json!({}));
    // A deadline that counted from the first request would be this much too late.
    tokio::time::sleep(Duration::from_secs(3)).await;

    let sent = Instant::now();
    let second = wait_for_results(&http, json!({}));
    let first = first.await.unwrap();
    post(&http, "release", json!({"id": lock_id("other")})).await.ok();
    let second = second.await.unwrap();

    assert_eq!((&first["acquired"], &first["generation"]), (&json!([]), &second["generation"]));
    assert!(deadline(sent, &second["acquired"][0]) < Instant::now() + Duration::from_secs(10));
}

#[quorate_testkit::test]
async fn waiter_leaves_the_queue_after_its_caller_has_disconnected_or_stopped_asking() {
    let harness = start(1).await;
    let client = harness.client().await;
    let http = harness.http(1);
    let _holder = quorate_recipes::Mutex::new(&client, PATH).unwrap().lock().await.unwrap();
    let waiter = |id| json!({"acquire": [{"id": lock_id(id), "path": PATH, "ttl_ms": 1000, "wait_ms": 600_000}]});

    wait_for_results(&http, waiter("disconnects")).await.unwrap();
    let waiting = wait_for_results(&http, json!({}));
    // Longer than an idle channel and the TTL last together.
    tokio::time::sleep(Duration::from_secs(4)).await;
    queue_has(&client, 2).await;
    waiting.abort();
    queue_has(&client, 1).await;

    let before = batch(&http, waiter("stops")).await;
    queue_has(&client, 2).await;
    queue_has(&client, 1).await;
    let after = wait_for_results(&http, json!({})).await.unwrap();
    assert_ne!(after["generation"], before["generation"]);
}

#[quorate_testkit::test]
async fn invalid_batch_has_no_effect() {
    let harness = start(1).await;
    let http = harness.http(1);
    acquire(&http, "holder", 0).await.ok();

    let without_id = json!({"channel": "c", "release": [lock_id("holder")], "acquire": [{"path": "/a"}]});
    assert_eq!(post(&http, "batch", without_id).await.json["field"], "acquire[0].id");
    let too_many = json!({"channel": "c", "release": [lock_id("holder")], "renew": vec!["a"; 256]});
    assert_eq!(post(&http, "batch", too_many).await.code(), "too_large");

    post(&http, "renew", json!({"id": lock_id("holder")})).await.ok();
}

#[quorate_testkit::test]
async fn invalid_value_fails_only_its_own_acquisition() {
    let harness = start(1).await;
    let http = harness.http(1);
    let requests = [json!({"id": "fixed", "path": "/a"}), request("invalid", "/a//b"), request("valid", PATH)];

    let failed = batch(&http, json!({"acquire": requests})).await["failed"].clone();

    assert_eq!([&failed[0]["error"]["field"], &failed[1]["error"]["field"]], ["id", "path"]);
    assert_eq!(collect(&http, json!({}), "acquired", 1).await[0]["id"], lock_id("valid"));
}

#[quorate_testkit::test]
async fn excess_of_a_burst_is_refused_and_all_granted_locks_are_renewed() {
    const HOLDS_MAX: usize = 256;
    let harness = Harness::with(timeouts::ensemble(1).memory_limit(32 << 20), |_, _| {}).await;
    let http = harness.http(1);
    let requests: Vec<_> = (0..HOLDS_MAX + 10).map(|n| request(n, &format!("/locks/{n}"))).collect();
    let ids: Vec<_> = (0..HOLDS_MAX).map(lock_id).collect();

    batch(&http, json!({"acquire": requests[..HOLDS_MAX]})).await;
    let refused = collect(&http, json!({"acquire": requests[HOLDS_MAX..]}), "failed", 10).await;

    assert!(refused.iter().all(|failure| failure["error"]["code"] == "limit"), "{refused:?}");
    eventually("all to be renewed together", async || {
        let renewal = batch(&http, json!({"renew": ids})).await;
        (renewal["renewed"].as_array().unwrap().len() == HOLDS_MAX).then_some(())
    })
    .await;
}

#[quorate_testkit::test]
async fn channels_beyond_the_limit_still_renew_and_release() {
    let harness = Harness::with(timeouts::ensemble(1).memory_limit(32 << 20), |_, _| {}).await;
    let http = harness.http(1);
    acquire(&http, "other", 0).await.ok();
    post(&http, "acquire", request("holder", "/locks/held")).await.ok();
    let repeats = vec![request("waiter", PATH); 256];
    let hog = async |channel| post(&http, "batch", json!({"channel": channel, "acquire": repeats})).await.ok();

    eventually("all slots to be taken", async || {
        hog("a").await;
        (hog("b").await["failed"][0]["error"]["code"] == "limit").then_some(())
    })
    .await;

    assert_eq!(batch(&http, json!({"renew": [lock_id("holder")]})).await["renewed"][0]["id"], lock_id("holder"));
    batch(&http, json!({"release": [lock_id("holder")]})).await;
    assert_eq!(post(&http, "renew", json!({"id": lock_id("holder")})).await.json["reason"], "released");
}
