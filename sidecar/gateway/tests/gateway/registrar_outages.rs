//! Registrations while the ensemble has no quorum, and when it returns.

use std::time::Duration;

use quorate::Client;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::{
    consul_agent::put,
    harness::{Harness, eventually},
    registrar::{REGISTER, disappears, node, orders, status_becomes},
    registrar_restarts::{OBSERVER, SHORT_SESSION, start, start_with_short_sessions},
};

async fn lose_quorum(h: &mut Harness) {
    h.ensemble.agreed().await.unwrap();
    h.ensemble.kill(1);
    let http = h.http(OBSERVER);
    eventually("the outage", async || (http.get("/api/v1/status").await.json["ready"] == false).then_some(())).await;
}

fn service(name: &str) -> Value {
    json!({ "Name": name, "Address": "127.0.0.1" })
}

#[quorate_testkit::test]
async fn an_outage_longer_than_the_session_timeout_leaves_no_gap() {
    let (mut h, client) = start_with_short_sessions().await;
    h.http(OBSERVER).post(REGISTER, orders(json!([]))).await.ok();
    let before = node(&client).await.unwrap();

    h.ensemble.kill(1);
    sleep(SHORT_SESSION + Duration::from_secs(1)).await;
    h.ensemble.restart(1).await.unwrap();

    let client = Client::builder(h.ensemble.endpoint(1)).connect().await.unwrap();
    let is_replaced = async || node(&client).await.filter(|now| now.ephemeral_owner != before.ephemeral_owner);
    eventually("a new owner", is_replaced).await;
    // Closing the old session would have deleted its node before the new one existed.
    let sessions = h.http(1).get("/api/v1/sessions").await.text;
    assert!(sessions.contains(&format!("{:x}", before.ephemeral_owner.unwrap().0)), "{sessions}");
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn consul_requests_without_a_quorum_take_effect_when_it_returns() {
    let (mut h, _) = start_with_short_sessions().await;
    for name in ["old", "drained"] {
        put(&h.http(OBSERVER), "service/register", service(name)).await.ok();
    }
    lose_quorum(&mut h).await;

    for (route, body) in [
        ("service/deregister/old", Value::Null),
        ("service/maintenance/drained?enable=true", Value::Null),
        ("service/register", service("new")),
        ("check/register", json!({ "Name": "beat", "ServiceID": "new", "TTL": "10m" })),
        ("check/fail/beat", Value::Null),
    ] {
        put(&h.http(OBSERVER), route, body).await.ok();
    }
    h.ensemble.kill(OBSERVER);
    h.ensemble.restart(1).await.unwrap();
    h.ensemble.restart(OBSERVER).await.unwrap();

    status_becomes(&h.http(1), "new", "DOWN").await;
    status_becomes(&h.http(1), "drained", "OUT_OF_SERVICE").await;
    disappears(&h.http(1), "old").await;
}

#[quorate_testkit::test]
async fn under_a_policy_only_the_owner_can_deregister_without_a_quorum() {
    let (mut h, client) = start().await;
    let admin = client.admin();
    let web = h.http(OBSERVER).token(&admin.issue_token("web").await.unwrap());
    client.create("/services").await.unwrap();
    let policy = "mode = 'on'\n[operators]\nwho = ['local']\nensemble = ['access']\nread = ['/']\n\
                  [web]\nwho = ['token:web']\nwrite = ['/services/web']\n";
    admin.set_access(policy, None).await.unwrap();
    h.ensemble.agreed().await.unwrap();
    put(&web, "service/register", service("web")).await.ok();
    lose_quorum(&mut h).await;

    for http in [&web, &h.http(OBSERVER)] {
        assert_eq!(put(http, "service/register", service("pay")).await.status, 503);
    }
    assert_eq!(put(&h.http(OBSERVER), "service/deregister/web", Value::Null).await.status, 503);
    put(&web, "service/deregister/web", Value::Null).await.ok();

    assert_eq!(web.get("/v1/agent/services").await.ok(), json!({}));
}
