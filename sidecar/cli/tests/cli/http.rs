//! The HTTP port of `quorate serve`.

use std::{
    convert::Infallible,
    fs,
    io::{self, Write as _},
    net::{TcpListener, TcpStream, UdpSocket},
    path::Path,
    process::Command,
    time::Duration,
};

use quorate_integration::admin;
use quorate_recipes::{CancellationToken, Instance, Job, Registry, job::JobControl};
use quorate_testkit::lock_id;
use quorate_testkit::{
    peers,
    wait::{PATIENCE, try_eventually},
};
use quorate_tls::authority::{Authority, Request};
use serde_json::{Value, json};

use crate::{
    init::{initialize, initialize_with_tls},
    process::{eventually_blocking, free_port, quorate, run, start},
    timeouts,
};

fn serve(dir: &Path, flags: &[&str]) -> Command {
    let peer = format!("127.0.0.1:{}", free_port());
    let mut command = timeouts::server(["serve", "--id=1", "--data-dir=data", "--peer-addr", &peer]);
    command.args(["--client-addr=127.0.0.1:0", "--admin-addr=127.0.0.1:0", &format!("--ensemble=1={peer}")]);
    command.args(flags).current_dir(dir);
    command
}

#[test]
#[ignore = "second tier: needs curl"]
fn the_http_port_authenticates_by_certificate_or_token() {
    peers::find(peers::OPENSSL);
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new("Acme").unwrap();
    let request = Request { name: "ops".into(), hosts: Vec::new(), member: None, lasts: Duration::from_secs(3_600) };
    let issued = authority.issue(&request).unwrap();
    fs::write(dir.path().join("authority.pem"), authority.to_pem()).unwrap();
    fs::write(dir.path().join("ca.pem"), authority.certificate_pem()).unwrap();
    fs::write(dir.path().join("ops.pem"), issued.certificate_pem() + &issued.key_pem()).unwrap();
    let flags = ["--http-addr=127.0.0.1:0", "--tls-authority=authority.pem", "--operators=x509:CN=ops"];
    let mut member = start(&mut serve(dir.path(), &flags));
    let client = member.err("client door: ");
    let admin = member.err("admin door: https://");
    let address = member.err("http door: https://");
    initialize_with_tls(&mut member, dir.path());
    let endpoint = format!("https://{}", client.split(' ').next().unwrap());
    let operator = ["--endpoint", &endpoint, "--tls-ca=ca.pem", "--tls-cert=ops.pem", "--tls-key=ops.pem"];
    let token = run(quorate(["access", "token", "web"]).args(operator).current_dir(&dir));
    assert_eq!(token.code, Some(0), "{token:?}");

    let status = |path: &str, credential: &[&str]| {
        let mut curl = Command::new("curl");
        curl.args(["-q", "-sS", "--noproxy", "*", "--cacert", "ca.pem", "-o", "response", "-w", "%{http_code}"]);
        run(curl.args(credential).arg(format!("https://{address}/api/v1/{path}")).current_dir(&dir)).out
    };
    for (credential, expected) in [
        (&[][..], ["401", "401"]),
        (&["--oauth2-bearer", "qrt_unknown"], ["401", "401"]),
        (&["--oauth2-bearer", token.out.trim()], ["200", "403"]),
        (&["--cert", "ops.pem"], ["200", "200"]),
    ] {
        assert_eq!(["services", "sessions"].map(|path| status(path, credential)), expected, "{credential:?}");
    }
    let mut curl = Command::new("curl");
    curl.args(["-q", "-sS", "--noproxy", "*", "--oauth2-bearer", token.out.trim()]);
    let metrics = run(curl.arg(format!("http://{admin}/metrics"))).out;
    for line in ["quorate_http_responses_total{status=\"401\"} 4", "quorate_gateway_clients 2"] {
        assert!(metrics.contains(line), "{metrics}");
    }
}

#[test]
fn unsafe_or_unreadable_gateway_settings_fail_the_check_and_the_start() {
    let dir = tempfile::tempdir().unwrap();

    run(&mut serve(dir.path(), &["--http-addr=0.0.0.0:0"])).refused(2, "--http-addr 0.0.0.0:0 is reachable");
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let dns = format!("--dns-addr={}", taken.local_addr().unwrap());
    for (flag, message) in [
        ("--gateway-token-file=missing", "failed to read --gateway-token-file missing"),
        ("--services-dir=missing", "--services-dir missing"),
        (&dns, "--dns-addr"),
    ] {
        let mut serve = serve(dir.path(), &["--http-addr=127.0.0.1:0", flag]);
        run(quorate(["check"]).args(serve.get_args()).current_dir(dir.path())).refused(2, message);
        run(&mut serve).refused(2, message);
        // Each command has its own peer address.
        _ = fs::remove_dir_all(dir.path().join("data"));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "second tier: long"]
async fn operator_actions_are_audited_once_from_http_and_the_command_line() {
    let dir = tempfile::tempdir().unwrap();
    let address = format!("127.0.0.1:{}", free_port());
    let mut member =
        start(&mut serve(dir.path(), &["--http-addr", &address, "--audit=access", "--audit-file=audit.log"]));
    let endpoint = format!("http://{}", member.err("client door: ").split(' ').next().unwrap());
    initialize(&mut member);
    let post = async |route: &str, body| {
        admin::post(address.parse().unwrap(), &format!("/api/v1/{route}"), &body).await.unwrap().1
    };
    let exits = |code, line: &str| {
        let output = run(quorate(line.split(' ')).env("QUORATE_ENDPOINT", &endpoint));
        assert_eq!(output.code, Some(code), "{line}: {output:?}");
    };
    let command = |line: &str| exits(0, line);
    let client = timeouts::client(endpoint.as_str()).connect().await.unwrap();
    let _instance = Registry::spring(&client)
        .register(Instance::builder("orders").id("a").address("127.0.0.1").port(1))
        .await
        .unwrap();
    let job = Job::builder(&client, "/jobs/report").cron("-", "UTC").build().unwrap();
    tokio::spawn(async move { job.run(CancellationToken::new(), |_| async { Ok::<_, Infallible>(()) }).await });
    JobControl::new(&client, "/jobs/report").unwrap().run(PATIENCE).await.unwrap();

    let first = post("locks/acquire", json!({"id": lock_id("a"), "path": "/lock"})).await["token"].clone();
    post("locks/evict", json!({"path": "/lock", "token": first})).await;
    post("services/status", json!({"service": "orders", "id": "a", "status": "OUT_OF_SERVICE"})).await;
    post("config", json!({"application": "orders", "changes": [{"key": "password", "value": "secret"}]})).await;
    let second = post("locks/acquire", json!({"id": lock_id("b"), "path": "/lock"})).await["token"].clone();
    command(&format!("locks evict /lock --token {second}"));
    command("service enable orders a");
    command("config set orders --profile prod password=secret user=app");
    command("job pause report");

    let edit =
        |before, value| json!({"application": "web", "changes": [{"key": "a", "before": before, "value": value}]});
    let revision = post("config", edit(None, "1")).await["revision"].clone();
    post("config", edit(Some("0"), "2")).await;
    command("config set web a=3");
    exits(1, &format!("config rollback web {revision}"));
    post("config/rollback", json!({"application": "web", "mode": "undo", "revision": revision})).await;
    post("locks/evict", json!({"path": "/lock", "token": first})).await;
    exits(3, "service disable orders b");
    // The records of this edit are rejected, and it is repeated without them.
    command("create -p /zookeeper/quota/config.quorate-history/zookeeper_limits countHardLimit=1");
    command("config set web a=4");
    command("job resume report");

    let probe = || async {
        let log = fs::read_to_string(dir.path().join("audit.log"))?;
        anyhow::ensure!(log.contains("resume_job") && log.ends_with('\n'), "{log}");
        Ok(log)
    };
    let log = try_eventually("the last action is recorded", PATIENCE, probe).await.unwrap();
    let lines = log.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let actions = lines.filter(|line| line["op"] != "session").map(|line| {
        assert!(line["times"].is_null(), "{line}");
        let [op, about, result] = ["op", "about", "result"].map(|field| line[field].as_str().unwrap_or("-"));
        format!("{op} {about} {result}").replace(" done", "")
    });
    let expected = [
        "initialize -",
        "run_job /jobs/report",
        &format!("evict_lock /lock {first}"),
        "set_instance_status orders/a OUT_OF_SERVICE",
        "edit_settings orders password",
        &format!("evict_lock /lock {second}"),
        "set_instance_status orders/a UP",
        "edit_settings orders,prod password user",
        "pause_job /jobs/report",
        "edit_settings web a",
        "edit_settings web a failed",
        "edit_settings web a",
        "edit_settings web a failed",
        "edit_settings web a failed",
        &format!("evict_lock /lock {first} failed"),
        "set_instance_status orders/b OUT_OF_SERVICE failed",
        "edit_settings web a",
        "resume_job /jobs/report",
    ];
    assert_eq!(actions.collect::<Vec<_>>(), expected);
    assert!(!log.contains("secret"));
}

#[test]
fn consul_registrations_are_audited_only_if_they_end_maintenance_mode() {
    let dir = tempfile::tempdir().unwrap();
    let address = format!("127.0.0.1:{}", free_port());
    let flags = ["--http-addr", &address, "--audit=access", "--audit-file=audit.log"];
    let mut member = start(&mut serve(dir.path(), &flags));
    initialize(&mut member);
    let put = |route: &str, body: &str| {
        let mut stream = TcpStream::connect(&address).unwrap();
        let head =
            format!("PUT /v1/agent/service/{route} HTTP/1.0\r\nHost: {address}\r\nContent-Length: {}", body.len());
        stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).unwrap();
        let response = io::read_to_string(stream).unwrap();
        assert!(response.starts_with("HTTP/1.0 200"), "{route}: {response}");
    };

    put("register", r#"{"Name": "orders", "ID": "a", "Address": "127.0.0.1", "Port": 1}"#);
    put("deregister/a", "");
    put("register", r#"{"Name": "orders", "ID": "b", "Address": "127.0.0.1", "Port": 2}"#);
    put("maintenance/b?enable=true", "");
    put("deregister/b", "");

    let done = |status: &str| json!([format!("orders/b@127.0.0.1 {status}"), "done"]);
    let actions = eventually_blocking("the end of maintenance mode is recorded", || {
        let log = fs::read_to_string(dir.path().join("audit.log")).ok()?;
        let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let lines = lines.filter(|line| line["op"] == "set_instance_status");
        let actions: Vec<_> = lines.map(|line| json!([line["about"], line["result"]])).collect();
        actions.contains(&done("UP")).then_some(actions)
    });
    assert_eq!(actions, [done("OUT_OF_SERVICE"), done("UP")]);
}

#[test]
fn denied_dns_queries_are_logged_once() {
    let dir = tempfile::tempdir().unwrap();
    let dns = format!("127.0.0.1:{}", free_port());
    let mut member = start(&mut serve(dir.path(), &["--http-addr=127.0.0.1:0", "--dns-addr", &dns]));
    let endpoint = format!("http://{}", member.err("client door: ").split(' ').next().unwrap());
    initialize(&mut member);
    fs::write(dir.path().join("policy"), "mode = 'on'\n[operators]\nwho = ['local']\nensemble = ['access']").unwrap();
    let applied = run(quorate(["access", "apply", "policy", "--endpoint", &endpoint]).current_dir(&dir));
    assert_eq!(applied.out, "the rules hold from now on\n");

    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    let query = b"\0\x01\0\0\0\x01\0\0\0\0\0\0\x03web\x07service\x07quorate\x08internal\0\0\x01\0\x01";
    for _ in 0..3 {
        let mut response = [0; 512];
        socket.send_to(query, &dns).unwrap();
        socket.recv(&mut response).unwrap();
        assert_eq!(response[3] & 0xf, 2, "expected SERVFAIL");
    }

    member.signal(rustix::process::Signal::TERM);
    let log = member.end().err;
    assert_eq!(log.matches("DNS query was denied").count(), 1, "{log}");
}
