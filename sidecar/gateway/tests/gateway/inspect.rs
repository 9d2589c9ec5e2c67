//! The routes that report on locks, jobs, sessions and settings.

use std::time::Duration;

use quorate::{CreateMode, EphemeralFilter};
use quorate_recipes::{CancellationToken, Config, Election, Job, Mutex};
use quorate_sidecar::testing::TestEnsemble;
use quorate_testkit::timeouts;
use serde_json::{Value, json};

use crate::harness::{Harness, Http, eventually};

async fn start() -> Harness {
    Harness::with(timeouts::ensemble(1), |_, _| {}).await
}

async fn get(http: &Http, route: &str) -> Value {
    http.get(&format!("/api/v1/{route}")).await.ok()
}

/// Follows a route with blocking reads until its response satisfies `is_expected`.
async fn follow(http: &Http, route: &str, is_expected: impl Fn(&Value) -> bool) -> Value {
    let mut index = 0;
    eventually(route, async || {
        let body = get(http, &format!("{route}&index={index}&wait_ms=5000")).await;
        index = body["index"].as_u64().unwrap();
        is_expected(&body).then_some(body)
    })
    .await
}

#[quorate_testkit::test]
async fn a_blocking_read_of_an_election_follows_its_leader() {
    let h = start().await;
    let http = h.http(1);
    let client = h.client().await;
    let route = "locks?at=/dispatch";
    assert_eq!(get(&http, route).await["locks"], json!([]));

    for id in ["first", "second"] {
        let election = Election::builder(&client, "/dispatch").id(id).build().unwrap();
        let leadership = election.campaign().await.unwrap();
        let body = follow(&http, route, |body| body["locks"][0]["queue"][0]["name"] == id).await;
        assert_eq!(body["locks"][0]["kind"], "election");
        assert_eq!(body["locks"][0]["queue"][0]["token"], leadership.token().get());
        leadership.resign().await.unwrap();
    }

    follow(&http, route, |body| body["total"] == 0).await;
    for bad in ["locks?at=dispatch", "locks?at=/a//b", "jobs?at=", "session?at=7", "locks?limit=0", "overview?x=1"] {
        assert_eq!(http.get(&format!("/api/v1/{bad}")).await.code(), "invalid", "{bad}");
    }
}

#[quorate_testkit::test]
async fn lists_are_filtered_and_paged_and_follow_an_expired_session() {
    let h = start().await;
    let http = h.http(1);
    let client = h.client().await;
    let mut guards = Vec::new();
    for name in ["a", "b", "Export"] {
        guards.push(Mutex::new(&client, format!("/locks/{name}")).unwrap().lock().await.unwrap());
    }
    let id = client.session().unwrap().id().to_string();

    let first = get(&http, "locks?limit=2").await;
    let second = get(&http, &format!("locks?limit=2&after={}", first["next"].as_str().unwrap())).await;

    assert_eq!(
        (&first["total"], &second["locks"][0]["path"], &second["next"]),
        (&json!(3), &json!("/locks/b"), &Value::Null)
    );
    assert_eq!(get(&http, "locks?q=s/EXP").await["total"], 1);
    let sessions = get(&http, &format!("sessions/details?q={id}")).await;
    assert_eq!(
        (&sessions["sessions"][0]["held"], &sessions["sessions"][0]["address"]),
        (&json!(3), &json!("127.0.0.1"))
    );
    assert_eq!(get(&http, &format!("session?at={id}")).await["locks"][1]["token"], guards[0].token().get());

    http.post("/api/v1/sessions/expire", json!({ "id": id })).await.ok();

    follow(&http, "locks?q=", |body| body["total"] == 0).await;
    follow(&http, &format!("session?at={id}"), |body| body["session"].is_null()).await;
    assert_eq!(http.post("/api/v1/sessions/expire", json!({ "id": id })).await.code(), "not_found");
}

#[quorate_testkit::test]
async fn the_overview_reports_rejected_settings_and_failing_jobs() {
    let h = start().await;
    let http = h.http(1);
    let client = h.client().await;
    for (path, value) in [("/config/orders,prod/limit", "5"), ("/config/application/limit", "1")] {
        client.create(path).data(value).parents().await.unwrap();
    }
    let config = Config::spring(&client).application("orders").profiles(["prod"]).await.unwrap();
    let _limit = config.live::<u32>("limit").await.unwrap();
    follow(&http, "config/replicas?at=orders", |body| body["replicas"][0]["state"] == "applied").await;

    client.set("/config/orders,prod/limit", "5O").await.unwrap();
    let job = Job::builder(&client, "/jobs/export").every(Duration::from_millis(100)).build().unwrap();
    tokio::spawn(async move { job.run(CancellationToken::new(), |_| async { Err::<(), _>("disk full") }).await });

    let replicas = follow(&http, "config/replicas?at=orders", |body| body["replicas"][0]["state"] == "rejected").await;
    assert!(
        replicas["replicas"][0]["rejected"][0]["reason"].as_str().unwrap().contains("expected a number"),
        "{replicas}"
    );
    follow(&http, "jobs?at=/jobs/export", |body| body["jobs"][0]["state"] == "failing").await;
    follow(&http, "jobs?q=export", |body| body["failing"] == 1).await;
    let overview = get(&http, "overview").await;
    let problems = overview["problems"].as_array().unwrap().iter().filter(|problem| problem["area"] != "ensemble");
    assert_eq!(problems.map(|problem| &problem["at"]).collect::<Vec<_>>(), ["orders", "/jobs/export"]);
    assert_eq!(
        get(&http, "config/applications").await["applications"][1],
        json!({ "name": "orders", "profiles": ["prod"], "replicas": 1, "pending": 0, "rejected": 1, "deviating": 0 })
    );
    assert_eq!(get(&http, "config/keys?at=orders&profile=prod").await["keys"][0]["states"], json!({ "rejected": 1 }));
    let contexts = &get(&http, "config/contexts?at=orders&profile=prod").await["contexts"];
    assert_eq!((&contexts[0]["profile"], &contexts[3]["application"]), (&json!("prod"), &json!("application")));
    assert_eq!(contexts[0]["settings"], json!([{ "key": "limit", "value": "5O", "overridden": false }]));
    assert_eq!(contexts[3]["settings"], json!([{ "key": "limit", "value": "1", "overridden": true }]));
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn the_overview_groups_task_reports_and_follows_their_removal() {
    let h = start().await;
    let http = h.http(1);
    let client = h.client().await;
    client.create("/jobs/listed").data(r#"{"v":1}"#).parents().await.unwrap();
    let shards = ["a", "b", "c", "d"].map(|replica| ("web", "partition", "shards", "failing", replica));
    let others = [
        ("pay", "partition", "shards", "failing", "e"),
        ("web", "job", "/jobs/listed", "failing", "a"),
        ("web", "job", "/jobs/listed", "overdue", "b"),
        ("web", "job", "/jobs/listed", "blocked", "c"),
        ("web", "job", "/unlisted", "failing", "a"),
        ("web", "leader", "relay", "stopped", "a"),
        ("web", "leader", "relay", "running", "b"),
        ("web", "leader", "relay", "invalid", "c"),
    ];
    for (service, kind, name, state, replica) in shards.into_iter().chain(others) {
        let partitions = if kind == "partition" { vec!["7"] } else { Vec::new() };
        let data = json!({ "kind": kind, "name": name, "state": state, "replica": replica, "partitions": partitions });
        let path = format!("/tasks-status/{service}/task-");
        client.create(&path).data(data.to_string()).ephemeral().sequential().parents().await.unwrap();
    }

    assert_eq!(
        task_problems(&http).await,
        [
            "leader task relay of web has stopped permanently on 1 replica: a",
            "job task /jobs/listed of web is blocked on 1 replica: c",
            "partition task shards of pay keeps failing on 1 replica: e; the failing partitions include 7",
            "partition task shards of web keeps failing on 4 replicas: a, b, c, ...; the failing partitions include 7",
            "job task /jobs/listed of web is running past its next due time on 1 replica: b",
            "job task /unlisted of web keeps failing on 1 replica: a",
        ]
    );
    assert_eq!(get(&http, "locks").await["total"], 0);

    _ = client.close(Duration::from_secs(30)).await.unwrap();
    eventually("no reports", async || task_problems(&http).await.is_empty().then_some(())).await;
}

async fn task_problems(http: &Http) -> Vec<Value> {
    let overview = get(http, "overview").await;
    let problems = overview["problems"].as_array().unwrap().iter();
    problems.filter(|problem| problem["area"] == "tasks").map(|problem| problem["what"].clone()).collect()
}

#[quorate_testkit::test]
async fn a_withdrawn_permission_hides_cached_reports() {
    let h = start().await;
    let http = h.http(1);
    let client = h.client().await;
    let _open = Mutex::new(&client, "/locks/open").unwrap().lock().await.unwrap();
    let _other = Mutex::new(&client, "/other").unwrap().lock().await.unwrap();
    let routes = ["locks?at=/other", "jobs", "sessions/details", "config/applications", "config/contexts?at=orders"];
    for route in routes {
        get(&http, route).await;
    }
    let overview = get(&http, "overview").await;
    assert_eq!((&overview["counts"]["locks"], &overview["may_list_sessions"]), (&json!(2), &json!(true)));

    let policy = "mode = \"on\"\n[readers]\nwho = [\"local\"]\nread = [\"/locks\"]\nensemble = [\"access\"]\n";
    client.admin().set_access(policy, None).await.unwrap();

    let overview = eventually("the policy applies", async || {
        Some(get(&http, "overview").await).filter(|overview| overview["counts"]["locks"] == 1)
    });
    let overview = overview.await;
    assert_eq!(overview["unchecked"].as_array().unwrap().len(), 4);
    assert_eq!(overview["may_list_sessions"], false);
    // A denial is not a problem.
    assert!(overview["problems"].as_array().unwrap().iter().all(|problem| problem["area"] == "ensemble"), "{overview}");
    for route in routes {
        assert_eq!(http.get(&format!("/api/v1/{route}")).await.code(), "forbidden", "{route}");
    }
    let id = client.session().unwrap().id().to_string();
    for route in ["/api/v1/usage/load", "/api/v1/usage/space"] {
        assert_eq!(http.get(route).await.code(), "forbidden", "{route}");
    }
    assert!(http.get("/api/v1/usage/load").await.text.contains("measure load request denied"));
    assert_eq!(http.post("/api/v1/sessions/expire", json!({ "id": id })).await.code(), "forbidden");
}

#[quorate_testkit::test]
async fn the_overview_reports_a_lost_quorum_with_the_last_known_locks() {
    let mut h = Harness::with(TestEnsemble::builder().members(3).tick(timeouts::TICK), |_, _| {}).await;
    let http = h.http(1);
    let client = h.client().await;
    let _guard = Mutex::new(&client, "/locks/a").unwrap().lock().await.unwrap();
    h.ensemble.agreed().await.unwrap();

    h.ensemble.kill(2);
    h.ensemble.kill(3);

    let overview = eventually("the fault", async || {
        Some(get(&http, "overview").await)
            .filter(|overview| overview["may_fail"].is_null() && overview["ready"] == false)
    });
    let overview = overview.await;
    assert_eq!((&overview["problems"][0]["kind"], &overview["unchecked"]), (&json!("fault"), &json!([])));
    assert_eq!(get(&http, "locks?at=/locks/a").await["total"], 1);
    assert_eq!(http.post("/api/v1/sessions/expire", json!({ "id": "0x1" })).await.code(), "unavailable");
}

#[quorate_testkit::test]
async fn a_long_list_of_ephemeral_nodes_has_each_node_once() {
    let h = start().await;
    let client = h.client().await;
    let digest = client.admin().ephemerals_digest().await.unwrap();
    client.create("/persistent").await.unwrap();
    assert_eq!(client.admin().ephemerals_digest().await.unwrap(), digest);
    // Several pages, and transactions whose nodes share a zxid across the boundaries.
    let mut expected = Vec::new();
    for batch in 0..7 {
        let paths: Vec<_> = (0..100).map(|nth| format!("/{batch}-{nth:02}")).collect();
        let txn =
            paths.iter().fold(client.txn(), |txn, path| txn.create(path, vec![7; 5_000]).mode(CreateMode::Ephemeral));
        txn.await.unwrap();
        expected.extend(paths);
    }

    let nodes = client.admin().ephemerals(EphemeralFilter::default().data(u32::MAX)).await.unwrap();

    assert!(nodes.iter().all(|node| node.data.len() == 4_096));
    let mut paths: Vec<_> = nodes.into_iter().map(|node| node.path).collect();
    paths.sort();
    assert_eq!(paths, expected);
    assert_ne!(client.admin().ephemerals_digest().await.unwrap(), digest);
    assert_eq!(client.admin().ephemerals(EphemeralFilter::default().sequential()).await.unwrap(), []);
}

#[quorate_testkit::test]
async fn usage_routes_rank_sessions_and_subtrees() {
    let h = start().await;
    let http = h.http(1);
    let _idle = h.client().await;
    let client = h.client().await;
    client.create("/large").ephemeral().await.unwrap();
    client.set("/large", vec![0_u8; 5_000]).await.unwrap();

    let load = get(&http, "usage/load?sort=ephemerals&limit=1").await;
    let space = get(&http, "usage/space").await;

    assert!(load["sessions"][0]["ephemerals"] == 1 && load["sessions"][1].is_null(), "{load}");
    assert!(space["largest"][0]["data_bytes"] == 5_000 && space["tree_bytes"].as_u64() > Some(5_000), "{space}");
    for (bad, status) in [("load?sort=x", 400), ("load?limit=0", 400), ("space?at=x", 400), ("space?at=/x", 404)] {
        assert_eq!(http.get(&format!("/api/v1/usage/{bad}")).await.status, status, "{bad}");
    }
}
