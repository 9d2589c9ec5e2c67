//! The limits that follow from the memory limit, and the report of who causes load.

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use hyper::Method;
use quorate::Client;
use quorate_sidecar::testing::TestEnsemble;
use quorate_testkit::lock_id;
use quorate_testkit::timeouts;
use serde_json::json;
use tokio::{io::AsyncWriteExt as _, net::TcpStream};

use crate::harness::{Harness, Http, Reply, eventually};

/// The limits at 32 MiB.
const CONNECTIONS: usize = 102;
const BLOCKING_QUERIES: usize = 76;
const WAITING_REQUESTS: usize = 82;
const WAITING_RENEWALS: usize = 89;

async fn start() -> Harness {
    // With one more listener, a limit of 1,024 open files would allow fewer connections than these tests need.
    let builder = timeouts::ensemble(1).memory_limit(32 << 20).settings(|settings| settings.zookeeper.address = None);
    Harness::with(builder, |_, _| {}).await
}

#[track_caller]
fn assert_limit(reply: &Reply, cause: &str) {
    assert!(reply.status == 429 && reply.text.contains(cause), "{} {:.300}", reply.status, reply.text);
    assert_eq!(reply.headers["retry-after"], "1");
    assert_eq!(reply.headers["connection"], "close");
}

#[quorate_testkit::test]
async fn waiting_requests_and_idle_connections_leave_space_for_renewals() {
    let h = start().await;
    let http = h.http(1);
    let acquire = |id: usize| {
        let body = json!({ "id": lock_id(id), "path": "/lock", "ttl_ms": 60_000, "wait_ms": 60_000 });
        http.post("/api/v1/locks/acquire", body)
    };
    acquire(0).await.ok();
    let query = format!("/api/v1/config?at=a&index={}", http.get("/api/v1/config?at=a").await.ok()["index"]);

    let mut queries: FuturesUnordered<_> = (0..=BLOCKING_QUERIES).map(|_| http.get(&query)).collect();
    assert_limit(&queries.next().await.unwrap(), "76 waiting requests");
    let mut waiters: FuturesUnordered<_> = (BLOCKING_QUERIES..=WAITING_REQUESTS).map(acquire).collect();
    assert_limit(&waiters.next().await.unwrap(), "82 waiting requests");
    for path in ["/v1/catalog/services", "/v1/health/state/any"] {
        let current = http.get(&format!("{path}?index=0")).await;
        let index = current.headers["x-consul-index"].to_str().unwrap();
        assert_limit(&http.get(&format!("{path}?index={index}")).await, "waiting requests");
    }
    let mut idle = Vec::new();
    for _ in WAITING_REQUESTS..=CONNECTIONS {
        let mut connection = http.connect().await.unwrap();
        http.send_on(&mut connection, Method::GET, "/api/v1/services", "").await.unwrap().ok();
        idle.push(connection);
    }

    acquire(0).await.ok();
    http.post("/api/v1/locks/renew", json!({ "id": lock_id("0"), "wait_ms": 60_000 })).await.ok();
    assert_eq!(http.post("/api/v1/locks/release", json!({ "id": lock_id("0") })).await.ok()["held"], true);
    waiters.next().await.unwrap().ok();
    drop(queries);
    let short = format!("{query}&wait_ms=1");
    eventually("a query to be admitted", async || (http.get(&short).await.status == 200).then_some(())).await;
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn locks_are_refused_once_their_renewals_need_all_connections() {
    let h = start().await;
    let http = h.http(1);
    let acquire = |id: usize| {
        let body = json!({ "id": lock_id(id), "path": format!("/{id}"), "ttl_ms": 60_000 });
        http.post("/api/v1/locks/acquire", body)
    };
    let renew =
        |id: usize, wait_ms: u64| http.post("/api/v1/locks/renew", json!({ "id": lock_id(id), "wait_ms": wait_ms }));
    // Renewals that do not wait need no connection of their own.
    for id in 0..CONNECTIONS {
        acquire(id).await.ok();
        renew(id, 0).await.ok();
    }

    for id in 0..CONNECTIONS {
        let reply = renew(id, 1).await;
        assert_eq!(reply.status, 200);
        assert_eq!(reply.headers.contains_key("connection"), id >= WAITING_RENEWALS, "{id}");
    }

    assert_limit(&acquire(CONNECTIONS).await, "89 waiting requests");
    assert_eq!(acquire(0).await.code(), "id_in_use");
    assert!(!renew(0, 1).await.headers.contains_key("connection"));
    http.post("/api/v1/locks/release", json!({ "id": lock_id("0") })).await.ok();
    eventually("a free connection", async || (acquire(CONNECTIONS).await.status == 200).then_some(())).await;

    renew(CONNECTIONS, 1).await.ok();
    assert_limit(&acquire(CONNECTIONS + 1).await, "waiting requests");
    renew(CONNECTIONS, 0).await.ok();
    acquire(CONNECTIONS + 1).await.ok();
}

#[quorate_testkit::test]
async fn oversized_view_is_rejected_until_its_data_is_deleted() {
    let h = start().await;
    let client = h.client().await;
    let http = h.http(1);

    for (node, route) in [("/config/a/x", "/api/v1/config"), ("/services/a/x", "/api/v1/instances")] {
        let path = format!("{route}?at=a");
        client.set(node, "x".repeat(700_000)).or_create().await.unwrap();
        assert_limit(&http.get(&path).await, "for one view");
        http.get(&format!("{route}?at=b")).await.ok();

        client.delete(node).await.unwrap();
        eventually("the view to open", async || (http.get(&path).await.status == 200).then_some(())).await;
    }

    client.set("/config/a/x", "x".repeat(700_000)).or_create().await.unwrap();
    let is_rejected = async || (http.get("/api/v1/config?at=a").await.status == 429).then_some(());
    eventually("the open view to be dropped", is_rejected).await;
}

#[quorate_testkit::test]
async fn area_that_fails_to_load_is_a_problem_in_the_overview() {
    let h = start().await;
    h.client().await.set("/services/a/x", "x".repeat(700_000)).or_create().await.unwrap();

    let overview = h.http(1).get("/api/v1/overview").await.ok();

    let problem = overview["problems"].as_array().unwrap().iter().find(|problem| problem["area"] == "services");
    assert!(problem.is_some_and(|problem| problem["what"].as_str().unwrap().contains("for one view")), "{overview}");
    assert_eq!(overview["unchecked"][0]["area"], "services");
}

#[quorate_testkit::test]
async fn response_that_escaping_makes_too_large_can_be_read_in_pages() {
    let h = start().await;
    let client = h.client().await;
    let http = h.http(1);
    for key in ["x", "y"] {
        client.set(&format!("/config/a/{key}"), "\u{1}".repeat(50_000)).or_create().await.unwrap();
    }

    assert_limit(&http.get("/api/v1/config?at=a").await, "the response exceeds");

    assert_eq!(http.get("/api/v1/config?at=a&limit=1").await.ok()["next"], "x");
}

#[quorate_testkit::test]
async fn unfinished_upload_blocks_large_responses_but_not_locks() {
    let h = start().await;
    let client = h.client().await;
    let http = h.http(1);
    let address = h.address(1, "http");
    client.set("/config/a/x", "x".repeat(20_000)).or_create().await.unwrap();
    let read = async |status: u16| Some(http.get("/api/v1/config?at=a").await).filter(|reply| reply.status == status);

    let mut upload = TcpStream::connect(address).await.unwrap();
    let headers = format!("host: {address}\r\ncontent-type: application/json\r\ncontent-length: 600000");
    upload.write_all(format!("POST /api/v1/config HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes()).await.unwrap();

    assert_limit(&eventually("a rejection", async || read(429).await).await, "512 KiB of data in flight");
    http.post("/api/v1/locks/acquire", json!({ "id": lock_id("a"), "path": "/lock" })).await.ok();
    drop(upload);
    eventually("the memory to be released", async || read(200).await).await;
}

#[quorate_testkit::test]
async fn full_tree_rejects_edits_with_429_and_still_grants_locks() {
    let h = start().await;
    let client = h.client().await;
    let http = h.http(1);
    let value = "x".repeat(200_000);
    for n in 0..40 {
        // The last of these are rejected.
        _ = client.create(&format!("/n{n}")).data(value.clone()).await;
    }

    let edit = json!({ "application": "a", "changes": [{ "key": "k", "value": value }] });
    assert_limit(&http.post("/api/v1/config", edit).await, "the tree is full");

    http.post("/api/v1/locks/acquire", json!({ "id": lock_id("a"), "path": "/lock" })).await.ok();
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn load_covers_all_servers_and_names_those_that_do_not_respond() {
    // Four observers do not fit on three members, so at least one is behind a relay.
    let builder = TestEnsemble::builder().members(3).observers(4).feed_max(1).tick(timeouts::TICK);
    let mut h = Harness::with(builder, |_, _| {}).await;
    let mut clients = Vec::new();
    for server in 1..=7 {
        clients.push(Client::builder(h.ensemble.endpoint(server)).client_name("app").connect().await.unwrap());
    }
    let member = h.http(1);
    let observer = h.http(4);
    let load = async |http: &Http| {
        let body = http.get("/api/v1/usage/load?limit=100").await.ok();
        let rows = body["sessions"].as_array().unwrap().iter().filter(|row| row["client_name"] == "app");
        let servers: Vec<_> = rows.map(|row| row["member"].as_u64().unwrap()).collect();
        (servers, body["incomplete"].to_string())
    };

    eventually("all servers to be measured", async || {
        let (servers, incomplete) = load(&member).await;
        (servers.len() == 7 && servers.contains(&255) && incomplete == "[]").then_some(())
    })
    .await;
    assert!(load(&observer).await.1.contains("connect to a member"));

    h.ensemble.stop(3).await.unwrap();

    assert!(load(&member).await.1.contains("cannot measure member 3"));
}

#[quorate_testkit::test]
async fn view_at_the_watch_limit_is_refused_with_that_limit() {
    let h = start().await;
    let mut client = h.client().await;
    let mut watches = Vec::new();
    // Ever shorter paths use up the rest of the limit.
    for length in [3000, 300, 5] {
        let mut is_new_session = false;
        loop {
            let mut watch = client.watch(&format!("/{:0length$}", watches.len())).data();
            if watch.next().await.unwrap().is_ok() {
                watches.push((client.clone(), watch));
                is_new_session = false;
            } else if is_new_session {
                break;
            } else {
                // A part of the limit is reserved for sessions with few watches.
                client = h.client().await;
                is_new_session = true;
            }
        }
    }

    for view in ["config?at=orders", "config/contexts?at=orders", "instances?at=orders", "services"] {
        assert_limit(&h.http(1).get(&format!("/api/v1/{view}")).await, "watch limit");
    }
}
