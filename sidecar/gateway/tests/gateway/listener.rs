//! Invalid requests, limits, and protection against cross-site requests.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use hyper::Method;
use quorate_sidecar::testing::TestEnsemble;
use quorate_testkit::lock_id;
use serde_json::json;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use crate::harness::{Harness, eventually};

#[quorate_testkit::test]
async fn invalid_input_names_its_field_and_changes_nothing() {
    let h = Harness::start(1).await;
    let http = h.http(1);

    for (query, field) in [
        ("instances", "at"),
        ("instances?at=", "at"),
        ("instances?at=../config", "at"),
        ("instances?at=a&at=b", "at"),
        ("instances?at=a&colour=red", "colour"),
        ("instances?at=a&index=-1", "index"),
        ("instances?at=a&all=maybe", "all"),
        ("services?limit=0", "limit"),
        ("config?at=a&profile=a,b,c,d,e,f,g,h,i,j,k,l,m,n,o,p,q", "profile"),
        ("sessions?after=x", "after"),
    ] {
        let reply = http.get(&format!("/api/v1/{query}")).await;
        assert_eq!((reply.status, reply.code(), &reply.json["field"]), (400, "invalid", &json!(field)), "{query}");
    }
    assert_eq!(http.get("/api/v1/instances?at=a%00b").await.code(), "invalid");

    let change = json!({ "key": "a", "value": "1" });
    for (body, field) in [
        (json!({ "changes": [change] }), "application"),
        (json!({ "application": "a", "changes": [change], "colour": 1 }), "colour"),
        (json!({ "application": "a", "changes": [] }), "changes"),
        (json!({ "application": "a", "changes": [change, change] }), "changes[1].key"),
        (json!({ "application": "a", "changes": [change, { "key": "b" }] }), "changes[1].value"),
        (json!({ "application": "a", "changes": [{ "key": "a", "value": 1 }] }), "changes[0].value"),
        (json!({ "application": "a", "changes": [["a", null, "1"]] }), "changes[0]"),
    ] {
        let reply = http.post("/api/v1/config", body).await;
        assert_eq!((reply.status, &reply.json["field"]), (400, &json!(field)), "{}", reply.text);
    }
    let valid = json!({ "application": "a", "changes": [change] }).to_string();
    for body in [String::new(), "{".into(), "[]".into(), format!("{valid} x")] {
        assert_eq!(http.send(Method::POST, "/api/v1/config", body).await.code(), "invalid");
    }
    let form = http.header("content-type", "text/plain").send(Method::POST, "/api/v1/config", valid).await;
    assert_eq!((form.status, form.code()), (415, "not_json"));
    assert_eq!(http.get("/api/v1/nothing").await.code(), "not_found");
    let deleted = http.send(Method::DELETE, "/api/v1/config", "").await;
    assert_eq!((deleted.status, deleted.headers["allow"].to_str().unwrap()), (405, "GET,HEAD,POST"));

    assert!(h.client().await.exists("/config").await.unwrap().is_none());
}

#[quorate_testkit::test]
async fn cross_site_browser_requests_are_rejected() {
    let builder =
        TestEnsemble::builder().members(1).settings(|settings| settings.tls.names = vec!["sidecar.example".into()]);
    let h = Harness::with(builder, |_, _| {}).await;
    let http = h.http(1);
    let url = h.url(1);
    let browser = http.header("accept-language", "en");

    for (client, status) in [
        (browser.clone(), 200),
        (browser.header("origin", &url), 200),
        (browser.header("origin", "http://other.example"), 403),
        (browser.header("origin", "null"), 403),
        // DNS rebinding: another site's name resolves to this machine.
        (browser.header("host", "other.example").header("origin", "http://other.example"), 403),
        (http.header("host", "other.example"), 403),
        (http.header("host", "sidecar.example"), 200),
        (browser.header("host", "sidecar.example").header("origin", "http://sidecar.example"), 200),
        (http.header("host", "quorate.prod.svc:7601"), 200),
    ] {
        let reply = client.get("/api/v1/services").await;
        assert_eq!(reply.status, status, "{client:?}");
        assert_eq!(reply.headers["cache-control"], "no-store");
        assert!(!reply.headers.contains_key("access-control-allow-origin"));
    }
    let rejected = http.header("host", "other.example:7601").get("/api/v1/services").await;
    assert!(rejected.text.contains("add the name to this server's --tls-names"), "{}", rejected.text);
}

#[quorate_testkit::test]
async fn every_operation_of_the_openapi_document_has_a_route() {
    let h = Harness::start(1).await;
    let http = h.http(1);

    let document = http.get("/api/v1/openapi.json").await.ok();

    for (path, operations) in document["paths"].as_object().unwrap() {
        for method in operations.as_object().unwrap().keys() {
            let reply = http.send(method.to_uppercase().parse().unwrap(), path, "").await;
            assert!(reply.status != 405 && !reply.text.contains("unknown path"), "{method} {path}: {}", reply.text);
            assert!(operations[method]["responses"].get(reply.status.to_string()).is_some(), "{method} {path}");
        }
    }
}

#[quorate_testkit::test]
async fn a_client_that_sends_an_oversized_body_to_the_end_receives_the_error() {
    let h = Harness::start(1).await;
    let body = vec![b' '; 16 << 20];

    for (framing, trailer) in [
        (format!("content-length: {}\r\n\r\n", body.len()), ""),
        (format!("transfer-encoding: chunked\r\n\r\n{:x}\r\n", body.len()), "\r\n0\r\n\r\n"),
    ] {
        let head = "POST /api/v1/config HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-type: application/json\r\n";
        let mut socket = TcpStream::connect(h.address(1, "http")).await.unwrap();
        socket.write_all(&[head.as_bytes(), framing.as_bytes(), &body, trailer.as_bytes()].concat()).await.unwrap();
        let mut response = String::new();
        socket.read_to_string(&mut response).await.unwrap();

        assert!(response.starts_with("HTTP/1.1 413") && response.contains("1048576 bytes"), "{response}");
    }
}

#[quorate_testkit::test]
async fn body_may_start_with_a_byte_order_mark() {
    let h = Harness::start(1).await;

    let reply = h.http(1).send(Method::POST, "/api/v1/locks/acquire", "\u{feff}{\"path\": \"/lock\"}").await;

    assert!(reply.ok()["token"].is_u64());
}

#[quorate_testkit::test]
async fn headers_above_64_kib_are_rejected() {
    let h = Harness::start(1).await;
    let head =
        |padding| format!("GET /api/v1/services HTTP/1.1\r\nhost: localhost\r\nx: {}\r\n\r\n", "y".repeat(padding));

    for (bytes, status) in [(65_536, "200"), (65_537, "431"), (100_000, "431")] {
        let mut socket = TcpStream::connect(h.address(1, "http")).await.unwrap();
        socket.write_all(head(bytes - head(0).len()).as_bytes()).await.unwrap();
        let mut response = [0; "HTTP/1.1 200".len()];
        socket.read_exact(&mut response).await.unwrap();

        assert_eq!(String::from_utf8_lossy(&response), format!("HTTP/1.1 {status}"), "{bytes} bytes");
    }
}

#[quorate_testkit::test]
async fn a_connection_beyond_the_limit_is_closed_until_another_one_closes() {
    let builder =
        TestEnsemble::builder().members(1).settings(|settings| settings.listeners.connections_per_address = 1);
    let h = Harness::with(builder, |_, _| {}).await;
    let http = h.http(1);
    let path = "/api/v1/services";
    let mut open = http.connect().await.unwrap();
    http.send_on(&mut open, Method::GET, path, "").await.unwrap().ok();

    http.try_send(Method::GET, path, "").await.unwrap_err();

    http.send_on(&mut open, Method::GET, path, "").await.unwrap().ok();
    drop(open);
    eventually("a free connection slot", async || http.try_send(Method::GET, path, "").await.ok()).await.ok();
}

#[quorate_testkit::test]
#[ignore = "slow: opens a thousand sessions"]
async fn sessions_that_hold_locks_are_not_closed_for_new_ones() {
    let h = Harness::with(TestEnsemble::builder().members(1).tick(Duration::from_secs(30)), |_, _| {}).await;
    let post = async |user: usize, route: &str, body| {
        let http = h.http(1).header("authorization", &format!("Basic dXU6{user:04}"));
        http.post(&format!("/api/v1/locks/{route}"), body).await
    };
    let acquire = async |user| {
        post(user, "acquire", json!({ "id": lock_id("a"), "path": format!("/l{user}"), "ttl_ms": 600_000 })).await
    };
    stream::iter(0..1_024).map(async |user| acquire(user).await.ok()).buffer_unordered(8).count().await;

    let rejected = acquire(1_024).await;

    assert_eq!((rejected.status, rejected.code()), (429, "limit"), "{}", rejected.text);
    assert_eq!(post(0, "release", json!({ "id": lock_id("a") })).await.ok()["held"], true);
    eventually("an idle session to be closed", async || (acquire(1_024).await.status == 200).then_some(())).await;
}

#[quorate_testkit::test]
#[ignore = "slow: opens thousands of sessions and views"]
async fn idle_sessions_and_views_make_space_for_new_ones() {
    let h = Harness::start(1).await;
    let http = &h.http(1);
    let watches = async || http.get("/api/v1/status").await.ok()["watches"].as_u64().unwrap();

    let services = stream::iter(0..4_200).map(async |n| http.get(&format!("/api/v1/instances?at=s{n}")).await.ok());
    services.buffer_unordered(8).count().await;
    eventually("the oldest views to be dropped", async || (4_000..=4_096).contains(&watches().await).then_some(()))
        .await;

    // Any four digits are valid Base64, and each credential is another identity.
    let users = stream::iter(0..1_100)
        .map(async |n| http.header("authorization", &format!("Basic dXU6{n:04}")).get("/api/v1/services").await.ok());
    users.buffer_unordered(8).count().await;
    eventually("the oldest sessions to be closed", async || (watches().await == 1_024).then_some(())).await;
}

#[quorate_testkit::test]
async fn announced_length_is_enough_to_reject_a_body() {
    let h = Harness::start(1).await;
    let mut socket = TcpStream::connect(h.address(1, "http")).await.unwrap();
    let head = "POST /api/v1/config HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\n";

    socket.write_all(format!("{head}content-length: 1048577\r\n\r\n{{").as_bytes()).await.unwrap();

    let mut response = Vec::new();
    while !String::from_utf8_lossy(&response).contains("too_large") {
        assert_ne!(socket.read_buf(&mut response).await.unwrap(), 0, "{}", String::from_utf8_lossy(&response));
    }
    assert!(response.starts_with(b"HTTP/1.1 413"));
}
