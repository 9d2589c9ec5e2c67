//! Reads and edits of settings.

use quorate::{Acl, Permissions};
use serde_json::{Value, json};

use crate::harness::Harness;

const CONFIG: &str = "/api/v1/config";

fn edit(changes: Value) -> Value {
    json!({ "application": "orders", "changes": changes })
}

#[quorate_testkit::test]
async fn effective_settings_name_their_origin_and_follow_changes() {
    let h = Harness::start(1).await;
    let client = h.client().await;
    let http = h.http(1);
    for (path, value) in [
        ("application/db/host", "shared"),
        ("orders/db/url", "${db.host}:${PATH}"),
        ("orders/size", "10"),
        ("orders,prod/size", "50"),
    ] {
        client.set(&format!("/config/{path}"), value).or_create().await.unwrap();
    }

    let body = http.get("/api/v1/config?at=orders&profile=prod").await.ok();

    // The sidecar's environment variables are not disclosed.
    let error = "its placeholder ${PATH} has no value; set it, or write `\\${PATH}` for that literal text";
    let expected = json!([
        { "key": "db.host", "value": "shared", "raw": "shared", "from": "/config/application/db/host" },
        { "key": "db.url", "value": null, "raw": "${db.host}:${PATH}", "from": "/config/orders/db/url", "error": error },
        { "key": "size", "value": "50", "raw": "50", "from": "/config/orders,prod/size" },
    ]);
    assert_eq!(body["settings"], expected);
    let page = http.get("/api/v1/config?at=orders&after=db.url").await.ok();
    assert_eq!((&page["settings"][0]["value"], &page["next"]), (&json!("10"), &Value::Null));

    let blocking = format!("/api/v1/config?at=orders&profile=prod&index={}", body["index"]);
    let change = json!({ "application": "orders", "profile": "prod", "changes": [{ "key": "size", "value": "60" }] });
    let (changed, edited) = tokio::join!(http.get(&blocking), http.post(CONFIG, change));
    assert_eq!(changed.ok()["settings"][2]["value"], "60");
    assert_eq!(changed.ok()["revision"], edited.ok()["revision"]);
}

#[quorate_testkit::test]
async fn masked_response_does_not_quote_a_placeholder_inside_a_secret() {
    let h = Harness::start(1).await;
    let client = h.client().await;
    for (key, value) in [("db.password", "a${hunter2}b"), ("dsn", "${db.password}")] {
        client.set(&format!("/config/orders/{key}"), value).or_create().await.unwrap();
    }

    let body = h.http(1).get("/api/v1/config?at=orders&reveal=false").await.ok();

    assert!(body["settings"][1]["error"].as_str().unwrap().contains("db.password"), "{body}");
    assert!(!body.to_string().contains("hunter2"), "{body}");
}

#[quorate_testkit::test]
async fn hidden_node_has_no_value_instead_of_that_of_a_lower_context() {
    let h = Harness::start(1).await;
    let client = h.client().await;
    for (path, value) in [("application/db.url", "shared"), ("orders/db/url", "own")] {
        client.set(&format!("/config/{path}"), value).or_create().await.unwrap();
    }
    let settings = async || h.http(1).get("/api/v1/config?at=orders").await.ok()["settings"].clone();

    client.set_acl("/config/orders/db", [Acl::world(Permissions::ADMIN)]).await.unwrap();

    let hidden = settings().await;
    assert_eq!((&hidden[0]["key"], &hidden[0]["hidden"]), (&json!("db"), &json!(true)));
    assert_eq!((&hidden[1]["key"], &hidden[1]["value"]), (&json!("db.url"), &Value::Null));
    assert!(hidden[1]["error"].as_str().unwrap().contains("/config/orders/db"), "{hidden}");
    client.set_acl("/config/orders/db", [Acl::world(Permissions::ALL)]).await.unwrap();
    assert_eq!(settings().await[0]["value"], "own");
}

#[quorate_testkit::test]
async fn error_of_a_masked_setting_does_not_quote_it() {
    let h = Harness::start(1).await;
    h.client().await.set("/config/orders/password", "a${hunter2}b").or_create().await.unwrap();

    let reply = h.http(1).get("/api/v1/config?at=orders&reveal=false").await;

    assert!(reply.ok()["settings"][0]["error"].is_string() && !reply.text.contains("hunter2"), "{}", reply.text);
}

#[quorate_testkit::test]
async fn an_edit_that_readers_would_not_see_is_rejected() {
    let h = Harness::start(1).await;
    for body in [
        json!({ "application": "orders", "profile": "prod,eu", "changes": [{ "key": "a", "value": "1" }] }),
        edit(json!([{ "key": "a ", "value": "1" }])),
        edit(json!([{ "key": "codes.-1", "value": "failed" }, { "key": "codes.1", "value": "done" }])),
    ] {
        assert_eq!(h.http(1).post(CONFIG, body.clone()).await.status, 400, "{body}");
    }
}

#[quorate_testkit::test]
async fn an_edit_applies_all_changes_or_none_and_can_be_repeated() {
    let h = Harness::start(1).await;
    let client = h.client().await;
    let http = h.http(1);
    let stored =
        async |key: &str| client.get(&format!("/config/orders/{key}")).opt().await.unwrap().map(|node| node.data);
    let first =
        edit(json!([{ "key": "a", "before": null, "value": "1" }, { "key": "b", "before": null, "value": "2" }]));

    let revision = http.post(CONFIG, first.clone()).await.ok();
    assert_eq!(http.post(CONFIG, first).await.ok(), revision);

    let late = edit(json!([{ "key": "a", "before": "1", "value": "5" }, { "key": "b", "before": "0", "value": null }]));
    let conflict = http.post(CONFIG, late).await;
    assert_eq!((conflict.status, conflict.code()), (409, "conflict"));
    assert_eq!(conflict.json["current"], json!([{ "key": "a", "value": "1" }, { "key": "b", "value": "2" }]));
    assert_eq!((stored("a").await, stored("b").await), (Some("1".into()), Some("2".into())));

    http.post(CONFIG, edit(json!([{ "key": "a", "value": "5" }, { "key": "b", "before": "2", "value": null }])))
        .await
        .ok();
    assert_eq!((stored("a").await, stored("b").await), (Some("5".into()), None));

    let without_effect = http.post(CONFIG, edit(json!([{ "key": "misspelled", "value": null }]))).await.ok();
    assert!(without_effect["warnings"][0].as_str().unwrap().contains("misspelled"), "{without_effect}");
}

#[quorate_testkit::test]
async fn edit_starts_from_what_other_clients_have_written_since_the_previous_one() {
    let h = Harness::start(3).await;
    let client = h.client().await;
    let http = h.http(1);

    // Enough to be kept between edits.
    let many: Vec<_> = (0..150).map(|n| json!({"key": format!("key{n}"), "value": "1"})).collect();
    http.post("/api/v1/config", json!({"application": "orders", "changes": many})).await.ok();

    for round in 0..10 {
        client.set("/config/orders/size", format!("other {round}")).or_create().await.unwrap();
        http.post("/api/v1/config", json!({"application": "orders", "changes": [{"key": "size", "value": "mine"}]}))
            .await
            .ok();
        assert_eq!(client.get("/config/orders/size").linearizable().await.unwrap().data, "mine");
    }
}
