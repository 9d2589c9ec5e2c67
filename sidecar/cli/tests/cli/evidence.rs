//! What `check` reports about an incident, and what the logs and reports say afterwards.

use std::{
    io::{Read as _, Write as _},
    net::{TcpListener, TcpStream},
    time::Duration,
};

use quorate_recipes::{HolderInfo, Mutex, RwLock, Semaphore};
use quorate_testkit::certificates::{DAY, TestCa};
use quorate_testkit::lock_id;
use serde_json::{Value, json};

use crate::{
    init::{initialize, initialize_with_tls},
    members::Members,
    process::{eventually_blocking, free_port, http_get, quorate, run, start},
    serve::serve_alone,
    timeouts,
};

/// Allows a lock that is not renewed to expire after 5 s. That still outlasts a pause of the host.
const SHORT_TTL: &str = "--session-timeout-min-ms=5000";

fn post(address: &str, route: &str, body: &Value) {
    let mut socket = TcpStream::connect(address).unwrap();
    let body = body.to_string();
    let head = format!("host: {address}\r\ncontent-type: application/json\r\ncontent-length: {}", body.len());
    write!(socket, "POST /api/v1/{route} HTTP/1.1\r\n{head}\r\nconnection: close\r\n\r\n{body}").unwrap();
    let mut response = String::new();
    socket.read_to_string(&mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
}

#[test]
#[ignore = "second tier: long"]
fn a_transfer_and_a_dead_leader_are_explained_and_the_dead_member_is_a_fault() {
    let mut members = Members::started();
    let leader =
        |members: &Members| (1..=3).find(|id| members.metric(*id, "quorate_is_leader").as_deref() == Some("1"));
    let first = eventually_blocking("a leader", || leader(&members));
    let second = first % 3 + 1;
    let follower = members.endpoint(second % 3 + 1);

    let transferred =
        run(&mut quorate(["member", "transfer-leadership", &second.to_string(), "--endpoint", &follower]));

    assert_eq!(transferred.out.trim(), format!("member {second} is the leader"), "{transferred:?}");
    let line = format!(r#""message":"the leader changed","leader":"{second}","previous":"{first}""#);
    members.running[usize::from(second) - 1].as_mut().unwrap().logged(&line);
    assert!(run(&mut members.status(second)).err.contains("it transferred its leadership"));
    eventually_blocking("a healthy ensemble", || (run(&mut members.check(first)).code == Some(0)).then_some(()));

    members.kill(second);

    let change = format!("replaced member {second} in term");
    let status = eventually_blocking("the change is shown", || {
        Some(run(&mut members.status(first)).err).filter(|notes| notes.contains(&change))
    });
    assert!(status.lines().any(|line| line.contains(&change) && line.ends_with("down or unreachable")), "{status}");
    let checked = eventually_blocking("the member is down", || {
        Some(run(&mut members.check(first)))
            .filter(|checked| checked.out.contains(&format!("FAULT: member {second} at")))
    });
    assert_eq!(checked.code, Some(5));

    members.start(second);
    members.running[usize::from(second) - 1].as_mut().unwrap().err("ready");

    let checked = run(&mut members.check(second));
    assert!(!checked.out.contains(" is down"), "the others' outdated view was reported: {checked:?}");
}

#[test]
#[ignore = "second tier: long"]
fn http_losses_are_logged_and_retired_services_are_summarized_and_pruned() {
    let dir = tempfile::tempdir().unwrap();
    let [client, admin, http] = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
    let listeners: [&str; 6] = ["--client-addr", &client, "--admin-addr", &admin, "--http-addr", &http];
    let mut member = start(serve_alone(dir.path()).arg(SHORT_TTL).args(listeners));
    initialize(&mut member);
    let command = |line: &str| run(quorate(line.split(' ')).args(["--endpoint", &format!("http://{client}")]));

    let holder = json!({ "name": "billing", "host": "web-7" });
    post(
        &http,
        "locks/acquire",
        &json!({ "id": lock_id("a"), "path": "/locks/close", "ttl_ms": 1000, "holder": holder }),
    );
    for number in 0..13 {
        let service = format!("preview-{number}");
        post(
            &http,
            "services/register",
            &json!({ "service": service, "id": "a", "address": "127.0.0.1", "port": 80, "checks": [] }),
        );
        post(&http, "services/status", &json!({ "service": service, "id": "a", "status": "OUT_OF_SERVICE" }));
        if number > 0 {
            post(&http, "services/deregister", &json!({ "service": service, "id": "a" }));
        }
    }

    let checked = command("check").out;
    assert!(
        checked.matches("no healthy instance").count() == 10 && checked.contains("3 more about services"),
        "{checked}"
    );
    assert!(command("service show preview-0 -o json").out.contains("\"since_ms\": 1"));
    assert_eq!(command("service prune").err.trim(), "nothing to prune");
    // An instance that is down for maintenance, next to a running one.
    assert_eq!(command("create /services-overrides/preview-0/b OUT_OF_SERVICE").code, Some(0));
    let planned = command("service prune --older-than 0s --dry-run").out;
    assert_eq!(planned.lines().count(), 12, "{planned}");
    assert_eq!(command("service prune --older-than 0s preview-1").out.lines().count(), 3);
    assert_eq!(command("service prune --older-than 0s").out.lines().count(), 11);
    assert_eq!(command("get /services-overrides/preview-2/a").out.trim(), "OUT_OF_SERVICE");
    assert_eq!(command("ls /services").out.trim(), "preview-0");
    assert_eq!(
        command("service prune --older-than 0s preview-0").out.trim(),
        "deleted /services-overrides/preview-0/b"
    );
    assert_eq!(command("get /services-overrides/preview-0/a").out.trim(), "OUT_OF_SERVICE");

    member.logged(r#""holder":"billing","host":"web-7","from":"127.0.0.1","reason":"expired""#);
    assert!(http_get(&admin, "/metrics").unwrap().1.contains("quorate_http_locks_lost_total{reason=\"expired\"} 1"));

    // A health endpoint that writes its body after its header.
    let endpoint = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = endpoint.local_addr().unwrap().port();
    let checks = json!([{ "http": "/health" }]);
    post(
        &http,
        "services/register",
        &json!({ "service": "slow", "id": "a", "address": "127.0.0.1", "port": port, "checks": checks }),
    );
    let (mut probe, _) = endpoint.accept().unwrap();
    assert!(probe.read(&mut [0; 1024]).unwrap() > 0);
    probe.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n").unwrap();
    probe.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
    assert!(probe.read(&mut [0]).is_err(), "the probe closed its connection before the body");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_server_names_and_counts_holders_that_are_evicted_or_expired() {
    let dir = tempfile::tempdir().unwrap();
    let [client, admin] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
    let mut member = start(serve_alone(dir.path()).args(["--client-addr", &client, "--admin-addr", &admin]));
    initialize(&mut member);
    let endpoint = format!("http://{client}");
    let command = |line: String| run(quorate(line.split(' ')).args(["--endpoint", &endpoint])).code;
    let client = timeouts::client([&endpoint]).connect().await.unwrap();
    let other = timeouts::client([&endpoint]).connect().await.unwrap();
    let _first_reader = RwLock::new(&other, "/locks/read").unwrap().read().await.unwrap();
    let _second_reader = RwLock::new(&client, "/locks/read").unwrap().read().await.unwrap();
    let permits = Semaphore::new(&client, "/locks/permits", 2).unwrap();
    let evicted_permit = permits.acquire(1).await.unwrap();
    let _expired_permit = permits.acquire(1).await.unwrap();
    let mut holder = HolderInfo::current().service("billing");
    holder.host = Some("web-7".into());
    let evicted = Mutex::new(&client, "/locks/a").unwrap().lock().data(&holder).await.unwrap();
    let expired = Mutex::new(&client, "/locks/b").unwrap().lock().data(&holder).await.unwrap();

    assert_eq!(command(format!("locks evict /locks/a --token {}", evicted.token())), Some(0));
    assert_eq!(command(format!("locks evict /locks/permits --token {}", evicted_permit.token())), Some(0));
    assert_eq!(command(format!("session expire {}", expired.session().id())), Some(0));

    member.logged(&format!(r#""contender":"/locks/a token={} service=billing host=web-7"#, evicted.token()));
    member.logged(&format!("/locks/b token={} service=billing host=web-7", expired.token()));
    let metrics = http_get(&admin, "/metrics").unwrap().1;
    for series in ["\nquorate_locks_evicted_total 2\n", "\nquorate_locks_expired_total 3\n"] {
        assert!(metrics.contains(series), "{metrics}");
    }
}

#[test]
fn an_http_holder_is_still_named_after_its_sidecar_has_restarted() {
    let dir = tempfile::tempdir().unwrap();
    let http = format!("127.0.0.1:{}", free_port());
    let mut serve = serve_alone(dir.path());
    let mut member = start(serve.args(["--http-addr", &http, SHORT_TTL]));
    initialize(&mut member);
    let holder = json!({ "name": "billing", "host": "web-7" });
    post(
        &http,
        "locks/acquire",
        &json!({ "id": lock_id("a"), "path": "/locks/close", "ttl_ms": 5000, "holder": holder }),
    );

    member.kill();

    start(&mut serve).logged(r#""holder":"billing","host":"web-7","from":"127.0.0.1","reason":"expired""#);
}

#[test]
#[ignore = "second tier: long"]
fn certificates_and_the_observer_of_a_client_are_named() {
    let dir = tempfile::tempdir().unwrap();
    let here = |line: &str| {
        let mut command = quorate(line.split(' '));
        command.current_dir(dir.path());
        command
    };
    TestCa::create(dir.path()).issue("billing", DAY * 365, DAY * 3);
    for line in ["init --dir other", "issue operator", "issue edge --observer --days 3"] {
        assert_eq!(run(&mut here(&format!("tls {line}"))).code, Some(0), "{line}");
    }
    assert_eq!(run(&mut here("tls issue stranger --authority other/authority.pem")).code, Some(0));
    let tls = |name: &str| format!("--tls-ca ca.pem --tls-cert {name}.pem --tls-key {name}-key.pem");
    let [client, feed, local] = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
    let mut serve = serve_alone(&dir.path().join("1"));
    serve.args(["--client-addr", &client, "--admin-addr=127.0.0.1:0", "--feed-addr", &feed, "--tls-authority"]);
    let mut member = start(serve.arg(dir.path().join("authority.pem")));
    initialize_with_tls(&mut member, dir.path());
    let flags = format!("--join {feed} --data-dir 2 --client-addr {local} --admin-addr 127.0.0.1:0 {}", tls("edge"));
    let mut observer = start(&mut here(&format!("serve {flags}")));
    observer.err("ready");
    let at_member = |name, line: &str| here(&format!("{line} --endpoint https://{client} {}", tls(name)));
    let _billing = start(&mut at_member("billing", "create -e /billing"));
    let token = run(&mut at_member("operator", "access token local")).out;
    let at_observer = |line: &str| {
        let mut command = here(&format!("{line} --endpoint http://{local}"));
        command.env("QUORATE_TOKEN", token.trim());
        command
    };
    eventually_blocking("the observer has the token", || run(&mut at_observer("ls /")).code == Some(0));
    let _local = start(&mut at_observer("create -e /local"));
    let report = |line, parts: &[&str]| {
        let is_complete = |out: &String| parts.iter().all(|part| out.contains(part));
        eventually_blocking(line, || Some(run(&mut at_member("operator", line)).out).filter(is_complete));
    };

    report("check", &["certificate CN=billing of a connected client expires", &local, "expires in 2 days"]);
    report("session list", &[&local]);
    report("top --interval 100ms", &[&local]);
    run(&mut at_member("stranger", "status"));
    member.logged("CN=stranger");

    // The warnings of an observer can name its clients.
    let policy = "mode = 'on'\n[billing]\nwho = ['x509:CN=billing']\nensemble = ['members']\n";
    std::fs::write(dir.path().join("policy.toml"), policy).unwrap();
    assert_eq!(run(&mut at_member("operator", "access apply policy.toml")).code, Some(0));
    let limited = run(&mut at_member("billing", "check")).out;
    assert!(limited.contains(&local) && !limited.contains("expires"), "{limited}");
}
