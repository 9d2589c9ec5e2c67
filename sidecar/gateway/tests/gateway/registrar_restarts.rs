//! Healthy instances stay in discovery, and dead ones stay out, through restarts, rotations and edits.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use quorate::Client;
use quorate_recipes::discovery::Discovery;
use quorate_testkit::timeouts;
use serde_json::{Value, json};
use tokio::{
    net::TcpSocket,
    time::{Instant, sleep},
};

use crate::{
    checks::Mock,
    consul_agent::{check_states, checks_become, put},
    harness::{Harness, Http, eventually},
    registrar::{REGISTER, builder, disappears, node, orders, status_becomes, with},
};

pub(crate) const OBSERVER: u8 = 2;

pub(crate) const SHORT_SESSION: Duration = Duration::from_secs(4);

/// Starts a member and an observer, and connects a client to the member.
pub(crate) async fn start() -> (Harness, Client) {
    start_with(|_, _| {}).await
}

/// Like [`start`], for a test that waits until a session of the gateway has expired.
pub(crate) async fn start_with_short_sessions() -> (Harness, Client) {
    start_with(|_, settings| settings.session_timeout = Some(SHORT_SESSION)).await
}

pub(crate) async fn start_with(change: fn(u8, &mut quorate_gateway::Settings)) -> (Harness, Client) {
    let h = Harness::with(builder(1).observers(1), change).await;
    let client = Client::builder(h.ensemble.endpoint(1)).connect().await.unwrap();
    (h, client)
}

async fn restart(h: &mut Harness) {
    h.ensemble.restart(OBSERVER).await.unwrap();
    h.ensemble.ready().await.unwrap();
}

async fn with_token(h: &Harness, client: &Client, name: &str) -> Http {
    h.http(OBSERVER).token(&client.admin().issue_token(name).await.unwrap())
}

/// The file of a sidecar's only registration, and its contents.
fn stored(h: &Harness, sidecar: u8) -> (PathBuf, Value) {
    let files = fs::read_dir(h.ensemble.settings(sidecar).storage.data_dir.join("registrations")).unwrap();
    let path = files.map(|file| file.unwrap().path()).find(|path| path.extension() == Some("json".as_ref())).unwrap();
    let record = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    (path, record)
}

/// Waits until the observer has stored that its only instance is passing, or that it is failing.
async fn stores(h: &Harness, is_passing: bool) {
    let matches = |health: &Value| if is_passing { health == "passing" } else { health["failing"].is_string() };
    eventually("the stored status", async || matches(&stored(h, OBSERVER).1["health"]).then_some(())).await;
}

fn probed(mock: &Mock, path: &str) -> Value {
    orders(json!([{ "http": path, "port": mock.address.port(), "interval_ms": 1000 }]))
}

#[quorate_testkit::test]
async fn registering_again_after_the_loss_of_the_directory_leaves_no_gap() {
    let (mut h, client) = start().await;
    let mock = Mock::start("200 OK", None).await;
    h.http(OBSERVER).post(REGISTER, probed(&mock, "/")).await.ok();
    status_becomes(&h.http(1), "orders", "UP").await;
    let before = node(&client).await.unwrap();

    h.ensemble.kill(OBSERVER);
    h.ensemble.wipe(OBSERVER).unwrap();
    restart(&mut h).await;

    let other_port = with(probed(&mock, "/"), "port", json!(8081));
    assert_eq!(h.http(OBSERVER).post(REGISTER, other_port).await.code(), "conflict");
    assert_eq!(h.http(OBSERVER).post(REGISTER, probed(&mock, "/")).await.ok()["status"], "UP");
    assert_ne!(node(&client).await.unwrap().ephemeral_owner, before.ephemeral_owner);
}

#[quorate_testkit::test(real_time = "races the response against a write to the disk")]
async fn a_reported_status_is_stored_before_the_response() {
    let h = Harness::with(timeouts::ensemble(1).observers(1).election_timeout(timeouts::ELECTION), |_, _| {}).await;
    let http = h.http(OBSERVER);
    let web = json!({ "Name": "web", "Address": "127.0.0.1", "Check": { "TTL": "10m" } });
    put(&http, "service/register", web).await.ok();

    for action in ["pass", "fail"].repeat(20) {
        put(&http, &format!("check/{action}/service:web"), Value::Null).await.ok();

        let (_, record) = stored(&h, OBSERVER);
        assert_eq!(record["health"] == "passing", action == "pass", "after {action}: {record}");
    }
}

#[quorate_testkit::test]
async fn registering_again_after_the_loss_of_the_directory_keeps_a_warning() {
    let (mut h, _) = start().await;
    let web = json!({ "Name": "web", "Address": "127.0.0.1", "Check": { "TTL": "10m" } });
    put(&h.http(OBSERVER), "service/register", web.clone()).await.ok();
    put(&h.http(OBSERVER), "check/warn/service:web", Value::Null).await.ok();
    status_becomes(&h.http(1), "web", "UP").await;

    h.ensemble.kill(OBSERVER);
    h.ensemble.wipe(OBSERVER).unwrap();
    restart(&mut h).await;
    put(&h.http(OBSERVER), "service/register", web).await.ok();

    assert_eq!(check_states(&h.http(OBSERVER)).await, "service:web=warning");
}

#[quorate_testkit::test]
async fn maintenance_mode_survives_a_restart_without_the_grant_for_overrides() {
    let (mut h, client) = start().await;
    let admin = client.admin();
    client.create("/services").await.unwrap();
    let token = admin.issue_token("web").await.unwrap();
    let policy = "mode = 'on'\n[operators]\nwho = ['local']\nensemble = ['access']\nread = ['/']\n\
                  [web]\nwho = ['token:web']\nwrite = ['/services/web']\n";
    admin.set_access(policy, None).await.unwrap();
    h.ensemble.agreed().await.unwrap();
    let web = json!({ "Name": "web", "Address": "127.0.0.1" });
    put(&h.http(OBSERVER).token(&token), "service/register", web).await.ok();
    let owner = async || client.exists("/services/web/web@127.0.0.1").await.unwrap().unwrap().ephemeral_owner;

    for enable in [true, false] {
        let route = format!("service/maintenance/web?enable={enable}");
        put(&h.http(OBSERVER).token(&token), &route, Value::Null).await.ok();
        let is_stored = async || (stored(&h, OBSERVER).1["unsaved_override"].is_string() == enable).then_some(());
        eventually("the stored override", is_stored).await;
        let before = owner().await;

        h.ensemble.kill(OBSERVER);
        restart(&mut h).await;

        eventually("a new owner", async || (owner().await != before).then_some(())).await;
        let instance = Discovery::spring(&client).instance("web", "web@127.0.0.1").await.unwrap().unwrap();
        assert_eq!(instance.is_up(), !enable);
        h.ensemble.agreed().await.unwrap();
    }
}

#[quorate_testkit::test]
async fn an_edited_check_keeps_the_instance_up_until_it_fails() {
    let h = Harness::start(1).await;
    let mock = Mock::start("200 OK", None).await;
    let http = h.http(1);
    http.post(REGISTER, probed(&mock, "/old")).await.ok();
    status_becomes(&http, "orders", "UP").await;

    assert_eq!(http.post(REGISTER, probed(&mock, "/new")).await.ok()["status"], "UP");

    mock.respond_with("404 Not Found");
    status_becomes(&http, "orders", "DOWN").await;
    assert_eq!(http.post(REGISTER, probed(&mock, "/newer")).await.ok()["status"], "STARTING");
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn an_instance_survives_the_rotation_of_its_token_but_not_the_last_revocation() {
    let (h, client) = start().await;
    let admin = client.admin();
    let old = with_token(&h, &client, "web").await;
    let old_id = admin.access().await.unwrap().tokens[0].id.clone();
    let new = with_token(&h, &client, "web").await;
    h.ensemble.agreed().await.unwrap();
    old.post(REGISTER, orders(json!([{ "ttl_ms": 600_000, "id": "beat" }]))).await.ok();
    let before = node(&client).await.unwrap();
    let view = Discovery::spring(&client).service("orders").watch().await.unwrap();
    let revision = view.revision();

    admin.end_tokens("web", Some(&old_id)).await.unwrap();

    eventually("a new owner", async || (node(&client).await.unwrap().czxid != before.czxid).then_some(())).await;
    put(&new, "check/pass/beat", Value::Null).await.ok();
    assert_eq!((view.revision(), view.instances().len()), (revision, 1));
    admin.end_tokens("web", None).await.unwrap();
    eventually("the removal", async || node(&client).await.is_none().then_some(())).await;
}

#[quorate_testkit::test]
async fn a_restart_keeps_the_state_of_each_check_and_revives_no_expired_ttl() {
    let (mut h, client) = start().await;
    let checks = ["a", "b", "c"].map(|id| json!({ "CheckID": id, "TTL": "10m" }));
    put(&h.http(OBSERVER), "service/register", json!({ "Name": "web", "Address": "127.0.0.1", "Checks": checks }))
        .await
        .ok();
    for route in ["check/pass/a", "check/warn/b"] {
        put(&h.http(OBSERVER), route, Value::Null).await.ok();
    }
    // Its reply follows the storing of the reports.
    put(&h.http(OBSERVER), "check/register", json!({ "Name": "d", "ServiceID": "web", "TTL": "10m" })).await.ok();
    h.http(OBSERVER).post(REGISTER, orders(json!([{ "ttl_ms": 3000 }]))).await.ok();
    let expired = sleep(Duration::from_secs(3));
    let session = node(&client).await.unwrap().ephemeral_owner;

    h.ensemble.kill(OBSERVER);
    h.ensemble.expire_session(session.unwrap().0).await.unwrap();
    expired.await;
    restart(&mut h).await;

    eventually("the instance", async || node(&client).await).await;
    let instance = Discovery::spring(&client).instance("orders", "a").await.unwrap().unwrap();
    assert_eq!((instance.status(), node(&client).await.unwrap().version), (Some("DOWN"), 0));
    checks_become(&h.http(OBSERVER), "a=passing b=warning c=critical d=critical service:a=critical").await;
}

#[quorate_testkit::test]
async fn a_renewed_deadline_survives_a_restart() {
    let (mut h, client) = start().await;
    let definition = orders(json!([{ "ttl_ms": 600_000 }]));
    for _ in 0..2 {
        h.http(OBSERVER).post(REGISTER, definition.clone()).await.ok();
    }
    h.ensemble.kill(OBSERVER);
    h.ensemble.expire_session(node(&client).await.unwrap().ephemeral_owner.unwrap().0).await.unwrap();
    // As if the record had been written long before the renewal.
    let (path, mut record) = stored(&h, OBSERVER);
    record["checks"][0]["expires_ms"] = 1.into();
    fs::write(path, record.to_string()).unwrap();

    restart(&mut h).await;

    let instance =
        eventually("the instance", async || Discovery::spring(&client).instance("orders", "a").await.ok()?);
    assert!(instance.await.is_up());
}

#[quorate_testkit::test]
async fn a_dead_instance_is_removed_when_another_program_registers_its_address() {
    let (h, client) = start().await;
    let web = with_token(&h, &client, "web").await;
    let pay = with_token(&h, &client, "pay").await;
    h.ensemble.agreed().await.unwrap();
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let port = socket.local_addr().unwrap().port();
    let at_port = |service: &str, remove_after_ms: Option<u64>| {
        let check =
            json!({ "tcp": true, "fall": 1, "rise": 1, "interval_ms": 1000, "remove_after_ms": remove_after_ms });
        json!({ "service": service, "address": "127.0.0.1", "port": port, "checks": [check] })
    };
    for (http, service, remove_after_ms) in [(&web, "dead", None), (&web, "kept", Some(0))] {
        http.post(REGISTER, at_port(service, remove_after_ms)).await.ok();
        status_becomes(http, service, "DOWN").await;
    }
    let _listener = socket.listen(128).unwrap();
    status_becomes(&web, "dead", "UP").await;

    pay.post(REGISTER, at_port("pay", None)).await.ok();

    disappears(&web, "dead").await;
    status_becomes(&web, "kept", "UP").await;
}

#[quorate_testkit::test]
async fn an_instance_that_was_unreachable_before_a_restart_is_removed_when_its_address_is_reused() {
    let (mut h, client) = start().await;
    let pay = client.admin().issue_token("pay").await.unwrap();
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let check = json!({ "tcp": true, "fall": 1, "rise": 1 });
    let definition = with(orders(json!([check])), "port", socket.local_addr().unwrap().port().into());
    h.http(OBSERVER).post(REGISTER, definition.clone()).await.ok();
    stores(&h, false).await;

    h.ensemble.kill(OBSERVER);
    let _listener = socket.listen(128).unwrap();
    restart(&mut h).await;
    status_becomes(&h.http(1), "orders", "UP").await;
    h.http(OBSERVER).token(&pay).post(REGISTER, with(definition, "service", json!("pay"))).await.ok();

    disappears(&h.http(1), "orders").await;
}

#[quorate_testkit::test]
async fn a_restart_during_a_recovery_replaces_the_retained_copy_without_a_gap() {
    let (mut h, _) = start().await;
    let mock = Mock::start("200 OK", None).await;
    h.http(OBSERVER).post(REGISTER, probed(&mock, "/")).await.ok();
    status_becomes(&h.http(1), "orders", "UP").await;
    stores(&h, true).await;

    h.ensemble.kill(OBSERVER);
    h.ensemble.recover(1).await.unwrap();
    restart(&mut h).await;

    let client = Client::builder(h.ensemble.endpoint(1)).connect().await.unwrap();
    eventually("the instance", async || node(&client).await).await;
    status_becomes(&h.http(1), "orders", "UP").await;
    assert_eq!(node(&client).await.unwrap().version, 0, "it was created with another status");
}

#[quorate_testkit::test]
async fn a_restarted_sidecar_forgets_a_remote_instance_only_if_it_has_moved() {
    let (mut h, client) = start().await;
    h.http(OBSERVER).post(REGISTER, orders(json!([]))).await.ok();
    let mut before = node(&client).await.unwrap();
    // Without checks, nothing is sent to the caller's address.
    let (path, mut record) = stored(&h, OBSERVER);
    record["origin"]["caller"]["address"] = "192.0.2.7".into();
    // The second restart is like one after a kill that came before the new session was stored.
    for _ in 0..2 {
        h.ensemble.kill(OBSERVER);
        fs::write(&path, record.to_string()).unwrap();
        restart(&mut h).await;
        let owner = eventually("a new owner", async || {
            node(&client).await.expect("no gap").ephemeral_owner.filter(|now| Some(*now) != before.ephemeral_owner)
        })
        .await;
        eventually("the stored session", async || (stored(&h, OBSERVER).1["session"] == owner.0).then_some(())).await;
        before = node(&client).await.unwrap();
    }

    // The node is now that of a later registration, as it is after a move.
    h.ensemble.kill(OBSERVER);
    record["registered_at_ms"] = 1.into();
    fs::write(&path, record.to_string()).unwrap();
    restart(&mut h).await;

    eventually("the removal of the record", async || (!path.exists()).then_some(())).await;
    assert!(node(&client).await.is_none_or(|now| now == before));
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn restarts_that_end_before_the_node_is_replaced_keep_the_instance_listed() {
    let (mut h, client) = start().await;
    h.http(OBSERVER).post(REGISTER, orders(json!([]))).await.ok();
    let before = node(&client).await;
    // This keeps every process from replacing the node.
    let policy = "mode = 'on'\n[operators]\nwho = ['local']\nensemble = ['access']\nread = ['/']\n";
    client.admin().set_access(policy, None).await.unwrap();

    let beyond_the_session_timeout = Instant::now() + Duration::from_secs(14);
    while Instant::now() < beyond_the_session_timeout {
        h.ensemble.kill(OBSERVER);
        restart(&mut h).await;
        sleep(Duration::from_secs(2)).await;
        assert_eq!(node(&client).await, before);
    }
}

#[quorate_testkit::test]
async fn a_repeated_registration_renews_its_ttl_after_a_restart_without_a_quorum() {
    let (mut h, _) = start().await;
    let beat = |passing: bool| orders(json!([{ "ttl_ms": 600_000, "passing": passing }]));
    h.http(OBSERVER).post(REGISTER, beat(false)).await.ok();
    h.ensemble.stop(OBSERVER).await.unwrap();
    h.ensemble.kill(1);
    h.ensemble.restart(OBSERVER).await.unwrap();

    eventually("a renewal", async || (h.http(OBSERVER).post(REGISTER, beat(true)).await.status == 200).then_some(()))
        .await;

    assert_eq!(h.http(OBSERVER).post(REGISTER, with(beat(true), "tags", json!(["new"]))).await.status, 503);
    h.ensemble.kill(OBSERVER);
    h.ensemble.restart(1).await.unwrap();
    restart(&mut h).await;
    status_becomes(&h.http(1), "orders", "UP").await;
}

#[quorate_testkit::test]
async fn a_restart_keeps_the_time_since_which_a_check_has_been_failing() {
    let (mut h, _) = start().await;
    h.http(OBSERVER).post(REGISTER, orders(json!([{ "ttl_ms": 1000 }]))).await.ok();
    stores(&h, false).await;
    h.ensemble.kill(OBSERVER);
    // As if the ten minutes until the removal had passed.
    let (path, mut record) = stored(&h, OBSERVER);
    let since = &mut record["checks"][0]["failing_since_ms"];
    *since = (since.as_u64().unwrap() - 600_000).into();
    fs::write(&path, record.to_string()).unwrap();

    restart(&mut h).await;

    eventually("the removal of the record", async || (!path.exists()).then_some(())).await;
    disappears(&h.http(1), "orders").await;
}

#[quorate_testkit::test]
async fn temporary_files_that_a_crash_left_are_removed() {
    let (mut h, _) = start().await;
    h.ensemble.kill(OBSERVER);
    let data_dir = h.ensemble.settings(OBSERVER).storage.data_dir.clone();
    let names = ["registrations/0a1b.tmp", "registrations/.tmpAb12Cd.tmp", "lock-sessions/.tmpAb12Cd.tmp"];
    let leftovers = names.map(|name| data_dir.join(name));
    for path in &leftovers {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "{").unwrap();
    }

    restart(&mut h).await;

    assert!(leftovers.iter().all(|path| !path.exists()));
}

#[quorate_testkit::test]
async fn registrations_of_version_0_3_0_are_restored() {
    let (mut h, _) = start().await;
    h.ensemble.kill(OBSERVER);
    let directory = h.ensemble.settings(OBSERVER).storage.data_dir.join("registrations");
    fs::create_dir_all(&directory).unwrap();
    let released = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../integration/released/ec4c2d4.registrations");
    for file in fs::read_dir(released).unwrap() {
        let file = file.unwrap();
        fs::copy(file.path(), directory.join(file.file_name())).unwrap();
    }

    restart(&mut h).await;

    let http = h.http(OBSERVER);
    assert_eq!(status_becomes(&http, "orders", "UP").await["tags"], json!(["blue"]));
    assert_eq!(status_becomes(&http, "web", "UP").await["metadata"], json!({ "version": "1" }));
    put(&http, "check/warn/service:web-1", Value::Null).await.ok();
    let without_check = json!({ "Name": "web", "ID": "web-1", "Address": "127.0.0.1", "Port": 8081 });
    put(&http, "service/register", without_check).await.ok();
    assert_eq!(check_states(&http).await, "service:a=passing service:web-1=warning");
}
