//! The history of settings, rollbacks, and the masking of secrets.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};

use crate::{
    harness::{Harness, Http, Reply},
    teams::{start_with_policy, team},
};

async fn set(http: &Http, key: &str, value: &str) -> Value {
    let edit = json!({ "application": "web", "changes": [{ "key": key, "value": value }] });
    http.post("/api/v1/config", edit).await.ok()["revision"].clone()
}

async fn history(http: &Http, parameters: &str) -> Value {
    http.get(&format!("/api/v1/config/history?at=web{parameters}")).await.ok()
}

async fn roll_back(http: &Http, mode: &str, revision: &Value, mut request: Value) -> Reply {
    request["application"] = "web".into();
    request["mode"] = mode.into();
    request["revision"] = revision.clone();
    http.post("/api/v1/config/rollback", request).await
}

fn change(key: &str, before: Option<&str>, after: Option<&str>, masked: bool) -> Value {
    json!([{ "context": "/config/web", "key": key, "before": before, "after": after, "masked": masked }])
}

#[quorate_testkit::test]
async fn the_history_names_the_caller_and_follows_the_access_policy() {
    let h = start_with_policy().await;
    let (client, web) = team(&h, "web").await;
    let (_, rival) = team(&h, "rival").await;
    let first = set(&rival, "size", "1").await;
    let changes = json!([{ "key": "size", "value": "2" }]);
    let edit =
        |message: &str| json!({ "application": "web", "profile": "prod", "message": message, "changes": changes });
    assert_eq!(web.post("/api/v1/config", edit(&"m".repeat(1025))).await.json["field"], "message");
    web.post("/api/v1/config", edit("more")).await.ok();
    client.set("/config/web/size", "3").await.unwrap();

    let page = history(&web, "&limit=2").await;
    let direct = &page["entries"][0];
    let edited = &page["entries"][1];
    assert_eq!((&direct["direct"], &direct["author"]), (&json!(true), &Value::Null));
    assert_eq!(direct["changes"], change("size", Some("1"), Some("3"), false));
    assert_eq!((&edited["author"], &edited["message"]), (&json!("token:web"), &json!("more")));
    assert!(edited["time_ms"].is_u64());
    let last = history(&web, &format!("&after={}", page["next"].as_str().unwrap())).await;
    assert_eq!((&last["entries"][0]["revision"], &last["entries"][0]["author"]), (&first, &json!("token:rival")));
    assert_eq!(last["next"], Value::Null);
    assert_eq!(history(&web, "&profile=prod").await["entries"], json!([edited]));

    roll_back(&web, "undo", &edited["revision"], json!({ "message": "less" })).await.ok();
    let undo = &history(&web, "").await["entries"][0];
    assert_eq!((&undo["author"], &undo["message"]), (&json!("token:web"), &json!("less")));
    assert_eq!(undo["undoes"], edited["revision"]);

    let (_, stranger) = team(&h, "stranger").await;
    assert_eq!(stranger.get("/api/v1/config/history?at=web").await.status, 403);
    assert_eq!(roll_back(&stranger, "undo", &first, json!({ "dry_run": true })).await.status, 403);
    assert_eq!(web.get("/api/v1/config/history?at=web&after=x").await.json["field"], "after");
}

#[quorate_testkit::test]
async fn a_rollback_detects_conflicts_and_can_be_repeated() {
    let h = Harness::start(1).await;
    let client = h.client().await;
    let http = h.http(1);
    let stored = async || client.get("/config/web/size").await.unwrap().data;
    let good = set(&http, "size", "1").await;
    let bad = set(&http, "size", "2").await;
    let latest = set(&http, "size", "3").await;

    let conflict = roll_back(&http, "undo", &bad, json!({})).await;
    assert_eq!((conflict.status, &conflict.json["keys"]), (409, &json!(["size"])));
    let preview = roll_back(&http, "undo", &bad, json!({ "dry_run": true })).await.ok();
    assert_eq!(preview["changes"], change("size", Some("3"), Some("1"), false));
    assert_eq!((&preview["conflicts"], &preview["revision"]), (&json!(["size"]), &latest));
    let outdated = roll_back(&http, "undo", &bad, json!({ "force": true, "if_revision": bad })).await;
    assert_eq!((outdated.status, stored().await), (409, "3".into()));

    let request = json!({ "force": true, "if_revision": latest });
    let applied = roll_back(&http, "undo", &bad, request.clone()).await.ok();
    let repeated = roll_back(&http, "undo", &bad, request).await.ok();
    assert_eq!((&repeated["revision"], &repeated["changes"]), (&applied["revision"], &json!([])));
    assert_eq!(stored().await, "1");

    // A late retry does not revert the edit of another caller.
    let request = json!({ "if_revision": set(&http, "size", "4").await });
    roll_back(&http, "restore", &good, request.clone()).await.ok();
    assert_eq!(stored().await, "1");
    set(&http, "size", "5").await;
    assert_eq!((roll_back(&http, "restore", &good, request).await.status, stored().await), (409, "5".into()));
    assert_eq!(roll_back(&http, "undo", &json!(u64::MAX), json!({})).await.status, 404);
}

#[quorate_testkit::test]
async fn large_values_end_a_page_early() {
    let h = Harness::start(1).await;
    let http = h.http(1);
    for key in ["a", "b", "c"] {
        set(&http, key, &"x".repeat(150 << 10)).await;
    }

    let page = history(&http, "").await;

    assert_eq!((page["entries"].as_array().unwrap().len(), page["next"].is_string()), (2, true));
}

#[quorate_testkit::test]
async fn secrets_are_masked_by_default_only_in_the_history() {
    let h = Harness::start(1).await;
    let client = h.client().await;
    let http = h.http(1);
    set(&http, "login", "app/${db.password}").await;
    let revision = set(&http, "db.password", "hunter2").await;
    let nested = json!({ "application": "shop/web", "changes": [{ "key": "db.password", "value": "hunter2" }] });
    http.post("/api/v1/config", nested).await.ok();
    let records = "/config/shop.quorate-history/web";
    let record = format!("{records}/{}", client.children(records).await.unwrap().names[0]);

    let read = async |route: &str| {
        let body = http.get(&format!("/api/v1/{route}")).await.ok();
        body["data"]
            .as_str()
            .map_or_else(|| body.to_string(), |data| String::from_utf8(STANDARD.decode(data).unwrap()).unwrap())
    };
    for route in
        ["config?at=web", "config/contexts?at=web", "nodes?at=/config/web/db.password", &format!("nodes?at={record}")]
    {
        assert!(read(route).await.contains("hunter2"), "{route}");
        let masked = read(&format!("{route}&reveal=false")).await;
        assert!(masked.contains("******") && !masked.contains("hunter2"), "{masked}");
    }
    assert!(read("config?at=web&reveal=false").await.contains("app/******"));

    for (reveal, shown) in [(false, "******"), (true, "hunter2")] {
        let page = history(&http, if reveal { "&reveal=true" } else { "" }).await;
        assert_eq!(page["entries"][0]["changes"], change("db.password", None, Some(shown), !reveal));
        let request = if reveal { json!({ "dry_run": true, "reveal": true }) } else { json!({ "dry_run": true }) };
        let preview = roll_back(&http, "undo", &revision, request).await.ok();
        assert_eq!(preview["changes"], change("db.password", Some(shown), None, !reveal));
    }
}
