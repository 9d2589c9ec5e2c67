//! The console's files and routes. `.ci/console` tests its pages in a browser.

use quorate::{Acl, Permissions};
use quorate_recipes::{Instance, Mutex, Registry};
use serde_json::{Value, json};

use crate::harness::{Harness, eventually};

#[quorate_testkit::test]
async fn every_file_that_the_console_refers_to_is_served_under_its_policy() {
    let h = Harness::start(1).await;
    // The page must load with a revoked token too, so that the visitor can enter another.
    let http = h.http(1).token("qrt_unknown");
    let directory = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/src/console/static")).unwrap();
    let names = directory.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let names = names.filter(|name| [".js", ".css", ".svg"].iter().any(|extension| name.ends_with(extension)));

    for path in names.map(|name| format!("/console/{name}")).chain(["/".to_owned()]) {
        let reply = http.get(&path).await;
        assert_eq!(reply.status, 200, "{path}");
        assert!(reply.headers["content-security-policy"].to_str().unwrap().starts_with("default-src 'none'"));
    }
}

#[quorate_testkit::test]
async fn a_node_is_returned_with_limited_data_and_only_as_its_acl_allows() {
    let h = Harness::start(1).await;
    let client = h.client().await;
    let http = h.http(1);
    client.create("/large").data(vec![0; 100_000]).await.unwrap();
    client.create("/private").data("secret").acl([Acl::digest(Permissions::ALL, "ann", "password")]).await.unwrap();

    let large = http.get("/api/v1/nodes?at=/large").await.ok();
    assert_eq!(large["data"].as_str().unwrap().len(), 65_536_usize.div_ceil(3) * 4);
    assert_eq!(large["stat"]["data_length"], 100_000);
    assert_eq!(large["acl"][0]["permissions"], json!(["read", "write", "create", "delete", "admin"]));

    let private = http.get("/api/v1/nodes?at=/private").await;
    assert!(private.json["data"].is_null() && private.json["acl"].is_null(), "{}", private.text);
    assert_eq!(http.get("/api/v1/nodes/children?at=/private").await.status, 403);
    assert_eq!(http.get("/api/v1/nodes?at=/missing").await.status, 404);
    assert_eq!(http.get("/api/v1/nodes?at=relative").await.status, 400);
}

#[quorate_testkit::test]
async fn children_are_filtered_and_paged() {
    let h = Harness::start(1).await;
    let client = h.client().await;
    let http = h.http(1);
    for path in ["/p/a1/x", "/p/a2", "/p/a3", "/p/b"] {
        client.create(path).parents().await.unwrap();
    }

    let first = http.get("/api/v1/nodes/children?at=/p&prefix=a&limit=2").await.ok();
    let children = json!([{ "name": "a1", "children": 1 }, { "name": "a2", "children": 0 }]);
    assert_eq!(first, json!({ "children": children, "total": 3, "next": "a2", "partial": false }));
    let second = http.get("/api/v1/nodes/children?at=/p&prefix=a&after=a2").await.ok();
    assert_eq!((&second["children"][0]["name"], &second["next"]), (&json!("a3"), &Value::Null));
}

#[quorate_testkit::test]
async fn search_finds_each_kind_and_puts_exact_matches_first() {
    let h = Harness::start(1).await;
    let client = h.client().await;
    let http = h.http(1);
    let instance = Instance::builder("orders-api").address("127.0.0.1").port(80);
    let _registration = Registry::spring(&client).register(instance).await.unwrap();
    let _guard = Mutex::new(&client, "/locks/orders").unwrap().lock().await.unwrap();
    client.set("/config/orders/size", "1").or_create().await.unwrap();
    let search = async |text: &str| -> Vec<String> {
        let body = http.get(&format!("/api/v1/search?q={text}")).await.ok();
        let describe = |one: &Value| format!("{} {}", one["kind"].as_str().unwrap(), one["at"].as_str().unwrap());
        body["results"].as_array().unwrap().iter().map(describe).collect()
    };

    let found = eventually("three results", async || Some(search("ORDERS").await).filter(|all| all.len() >= 3)).await;
    assert_eq!(found, ["application orders", "service orders-api", "lock /locks/orders"]);
    assert_eq!(search("/config/or").await, ["node /config/orders"]);
    let session = client.session().unwrap().id().to_string();
    assert!(search(&session).await.contains(&format!("session {session}")));
}
