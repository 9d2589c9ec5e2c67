//! Two teams under an access policy: their rules, their denials, and what one learns about the other.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    process::Command,
};

use quorate_testkit::certificates::{DAY, TestCa};
use quorate_testkit::lock_id;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{
    init::initialize_with_tls,
    process::{Finished, Process, eventually_blocking, free_port, http_get, quorate, run, start},
    serve::serve_alone,
    timeouts,
};

const POLICY: &str = r#"mode = "on"
[zebra]
who = ["token:zebra", "x509:CN=zebra"]
application = "zebra"
[heron]
who = ["token:heron"]
application = "heron"
profiles = ["prod"]
calls = ["payments"]
[oncall]
who = ["token:oncall"]
read = ["/"]
ensemble = ["sessions"]
"#;
const OPENAPI: &str = include_str!("../../../gateway/src/openapi/openapi.json");

/// A member with TLS and [`POLICY`].
struct Teams {
    _member: Process,
    dir: TempDir,
    client: String,
    admin: String,
    http: String,
}

impl Teams {
    fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        TestCa::create(dir.path()).issue("zebra", DAY * 365, DAY * 3);
        assert_eq!(run(quorate(["tls", "issue", "operator"]).current_dir(&dir)).code, Some(0));
        let [client, admin, http] = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
        let services = dir.path().join("services");
        fs::create_dir(&services).unwrap();
        let mut serve = serve_alone(&dir.path().join("1"));
        serve.arg("--services-dir").arg(services);
        serve.args(["--client-addr", &client, "--admin-addr", &admin, "--http-addr", &http, "--tls-authority"]);
        let mut member = start(serve.arg(dir.path().join("authority.pem")));
        initialize_with_tls(&mut member, dir.path());
        let teams = Self { _member: member, dir, client, admin, http };
        teams.apply(POLICY);
        for name in ["zebra", "heron", "oncall"] {
            teams.write(&format!("{name}.token"), teams.ok("operator", &format!("access token {name}")).trim());
        }
        teams
    }

    fn write(&self, file: &str, text: &str) {
        fs::write(self.dir.path().join(file), text).unwrap();
    }

    fn apply(&self, policy: &str) {
        self.write("policy.toml", policy);
        self.ok("operator", "access apply policy.toml");
    }

    /// Authenticates with the certificate of `who` if there is one, and otherwise with its token.
    fn command(&self, who: &str, line: &str) -> Command {
        let mut command = quorate(line.split(' '));
        command.current_dir(&self.dir).env("QUORATE_ENDPOINT", format!("https://{}", self.client));
        command.env("QUORATE_TLS_CA", "ca.pem");
        if self.dir.path().join(format!("{who}.pem")).exists() {
            command.env("QUORATE_TLS_CERT", format!("{who}.pem")).env("QUORATE_TLS_KEY", format!("{who}-key.pem"));
        } else {
            command.env("QUORATE_TOKEN_FILE", format!("{who}.token"));
        }
        command
    }

    fn run(&self, who: &str, line: &str) -> Finished {
        run(&mut self.command(who, line))
    }

    #[track_caller]
    fn ok(&self, who: &str, line: &str) -> String {
        let finished = self.run(who, line);
        assert_eq!(finished.code, Some(0), "{line}: {}", finished.err);
        finished.out
    }

    /// Sends a request such as `GET /metrics` with the token of `who`, and returns the status and the body.
    fn request(&self, who: &str, address: &str, request: &str, body: &Value) -> (u16, String) {
        let token = fs::read_to_string(self.dir.path().join(format!("{who}.token"))).unwrap();
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let head = format!("host: {address}\r\nauthorization: Bearer {token}\r\ncontent-type: application/json");
        let mut socket = TcpStream::connect(address).unwrap();
        write!(socket, "{request} HTTP/1.0\r\n{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len()).unwrap();
        let mut response = String::new();
        socket.read_to_string(&mut response).unwrap();
        (response[9..12].parse().unwrap(), response.split_once("\r\n\r\n").unwrap().1.to_owned())
    }

    fn get(&self, who: &str, route: &str) -> (u16, String) {
        self.request(who, &self.http, &format!("GET {route}"), &Value::Null)
    }

    fn post(&self, who: &str, route: &str, body: &Value) -> (u16, String) {
        self.request(who, &self.http, &format!("POST /api/v1/{route}"), body)
    }

    /// Gives `zebra` settings, a job, an instance, a lock and a connection whose certificate expires soon. Returns the
    /// process that has this connection, and the lock's fencing token.
    fn start_zebra(&self) -> (Process, Value) {
        self.ok("zebra", "config set zebra size=1");
        self.ok("zebra", r#"create -p /jobs/zebra/report {"v":1}"#);
        let instance = json!({ "service": "zebra", "id": "zebra-1", "address": "127.0.0.1", "port": 80, "checks": [] });
        assert_eq!(self.post("zebra", "services/register", &instance).0, 200);
        let lock =
            json!({ "id": lock_id("a"), "path": "/locks/zebra/a", "ttl_ms": 40_000, "holder": { "name": "zebra" } });
        let (_, held) = self.post("zebra", "locks/acquire", &lock);
        let connection = start(&mut self.command("zebra", "create -e /zebra"));
        eventually_blocking("the connection", || self.run("zebra", "stat /zebra").code == Some(0));
        (connection, serde_json::from_str::<Value>(&held).unwrap()["token"].clone())
    }
}

#[test]
fn show_and_can_explain_a_short_rule_which_stays_short() {
    let teams = Teams::start();

    let shown = teams.ok("operator", "access show");
    for line in [
        "[heron.application] write /locks/heron",
        "[heron.application] read /config/application,default",
        "[heron.profiles] write /config/heron,prod",
        "[heron.calls] read /services/payments",
    ] {
        assert!(shown.contains(&format!("\n# implied by {line}\n")), "{shown}");
    }
    teams.apply(&shown);
    assert_eq!(teams.ok("operator", "access show"), shown);
    let stored: Value = serde_json::from_str(&teams.ok("operator", "access show -o json")).unwrap();
    assert_eq!(stored["rules"], POLICY);

    assert_eq!(teams.ok("operator", "access can heron read /services/payments"), "yes, by [heron.calls]\n");
    assert_eq!(teams.ok("operator", "access can heron write /heron/leader"), "yes, by [heron.application]\n");
}

#[test]
fn the_routes_of_the_libraries_cause_no_denial_under_a_short_rule() {
    let teams = Teams::start();
    let instance = json!({ "service": "heron", "id": "a", "address": "127.0.0.1", "port": 80, "checks": [] });
    let ttl_ms = timeouts::SESSION.as_millis();

    for (route, body) in [
        ("services/register", instance),
        ("locks/acquire", json!({ "id": lock_id("a"), "path": "/locks/heron/orders/42", "ttl_ms": ttl_ms })),
        (
            "locks/acquire",
            json!({ "id": lock_id("b"), "path": "/heron/scheduler", "kind": "election", "ttl_ms": ttl_ms }),
        ),
        ("locks/renew", json!({ "id": lock_id("a") })),
    ] {
        let (status, response) = teams.post("heron", route, &body);
        assert_eq!(status, 200, "{route}: {response}");
    }
    for query in
        ["config?at=heron", "config?at=heron&profile=prod", "instances?at=payments", "locks?at=/heron/scheduler"]
    {
        let (status, response) = teams.get("heron", &format!("/api/v1/{query}"));
        assert_eq!(status, 200, "{query}: {response}");
    }
    assert_eq!(teams.post("heron", "locks/release", &json!({ "id": lock_id("a") })).0, 200);
    assert_eq!(teams.post("heron", "services/deregister", &json!({ "service": "heron", "id": "a" })).0, 200);

    let denials = || {
        let metrics = teams.request("heron", &teams.admin, "GET /metrics", &Value::Null).1;
        let count = metrics.lines().find_map(|line| line.strip_prefix("quorate_access_refused_total{mode=\"on\"} "));
        count.unwrap_or("0").to_owned()
    };
    assert_eq!(denials(), "0");
    teams.run("heron", "get /other");
    assert_eq!(denials(), "1");
}

#[test]
fn a_client_may_ask_about_itself_and_nobody_else() {
    let teams = Teams::start();

    for who in ["heron", "token:heron"] {
        assert_eq!(teams.ok("heron", &format!("access can {who} write /locks/heron")), "yes, by [heron.application]\n");
        let no = teams.run("heron", &format!("access can {who} write /services/payments"));
        assert_eq!((no.code, &*no.out), (Some(9), "no\n"));
    }
    // The response does not reveal which rules exist.
    let errors = ["zebra", "token:zebra", "nobody"].map(|who| teams.run("heron", &format!("access can {who} read /")));
    errors[0].refused(9, r#"does not grant token:heron ensemble = ["access"]"#);
    assert!(errors.iter().all(|finished| finished.err == errors[0].err));

    // Nor does it reveal the grants of another identity in the same rule.
    teams.apply(&format!("{POLICY}[both]\nwho = ['token:heron', 'token:zebra']\n"));
    assert_eq!(teams.ok("heron", "access can both write /heron"), "yes, by [heron.application]\n");
}

#[test]
fn a_denial_names_the_identity_the_permission_and_the_path() {
    let teams = Teams::start();
    let denial = |grant: &str| format!("the access policy does not grant token:heron {grant}");

    for (line, grant) in [
        ("lock /locks/shared -- true", r#"write = ["/locks/shared"]"#),
        ("get /other", r#"read = ["/other"]"#),
        ("du /other", r#"read = ["/other"]"#),
        ("service show other", r#"read = ["/services/other"]"#),
        ("config set heron --profile test a=1", r#"read = ["/config/heron,test"#),
        ("config set application a=1", r#"write = ["/config/application"#),
    ] {
        let Finished { code, err, .. } = teams.run("heron", line);
        assert!(code == Some(9) && err.contains(&denial(grant)), "{line}: {err}");
    }
    for ((status, body), grant) in [
        (teams.get("heron", "/api/v1/instances?at=other"), r#"read = ["/services/other"]"#),
        (teams.get("heron", "/api/v1/config/replicas?at=other"), r#"read = ["/config-status/other"]"#),
        (
            teams.post("heron", "locks/acquire", &json!({ "id": lock_id("a"), "path": "/locks/b" })),
            r#"write = ["/locks/b"]"#,
        ),
    ] {
        let error: Value = serde_json::from_str(&body).unwrap();
        assert!(status == 403 && error["error"].as_str().unwrap().contains(&denial(grant)), "{body}");
    }
}

#[test]
fn a_rejected_token_gets_its_own_reason() {
    let teams = Teams::start();

    for (token, reason) in [("qrt_made_up", "the token is unknown or revoked"), ("a.b.c", "JWTs are not enabled")] {
        teams.write("stranger.token", token);
        teams.run("stranger", "ls /").refused(9, &format!("invalid token: {reason}"));
    }
}

#[test]
#[ignore = "second tier: long"]
fn only_those_who_may_list_sessions_learn_the_names_of_clients() {
    let teams = Teams::start();
    let _zebra = teams.start_zebra();
    // The sidecar has no grant for this instance.
    teams.write("services/db.toml", "service = 'zebra-db'\nid = 'a'\naddress = '127.0.0.1'\nport = 1\nchecks = []\n");
    let warnings = ["CN=zebra", "failed to maintain instance"];
    let has_warnings = |text: &str| warnings.iter().all(|warning| text.contains(warning));
    eventually_blocking("the warnings", || has_warnings(&teams.run("oncall", "check").out));
    for address in [&teams.admin, &teams.http] {
        assert!(has_warnings(&teams.request("oncall", address, "GET /api/v1/status", &Value::Null).1));
    }

    let mut outputs = Vec::new();
    for line in [
        "status",
        "check",
        "top --interval 100ms",
        "du /",
        "du /services",
        "ls /services",
        "tree /",
        "locks list",
        "service list",
        "service prune",
        "job list",
        "session list",
        "config show",
        "config show application",
        "config history application",
        "member list",
        "observer list",
        "access show",
    ] {
        for format in ["table", "json"] {
            let Finished { code, out, err } = teams.run("heron", &format!("{line} -o {format}"));
            assert_ne!(code, Some(2), "{line}: {err}");
            outputs.push((line.to_owned(), out + &err));
        }
    }
    let openapi: Value = serde_json::from_str(OPENAPI).unwrap();
    let routes = openapi["paths"].as_object().unwrap().iter().filter(|(_, methods)| methods.get("get").is_some());
    let queries = ["", "?at=/", "?at=/services", "?at=application", "?q=zeb"];
    let routes = routes.flat_map(|(route, _)| queries.map(|query| format!("{route}{query}")));
    let consul =
        ["catalog/services", "catalog/nodes", "health/state/any", "agent/self", "agent/services", "agent/checks"];
    for route in routes.chain(consul.map(|route| format!("/v1/{route}"))) {
        outputs.push((route.clone(), teams.get("heron", &route).1));
    }
    for route in ["/livez?verbose", "/readyz?verbose", "/metrics", "/api/v1/status", "/api/v1/sessions"] {
        outputs.push((route.into(), http_get(&teams.admin, route).unwrap().1));
        outputs.push((route.into(), teams.request("heron", &teams.admin, &format!("GET {route}"), &Value::Null).1));
    }

    for (request, output) in &outputs {
        assert!(!output.contains("zebra"), "{request}: {output}");
    }
    assert!(teams.run("heron", "check").out.contains("some warnings can name clients"));
}

#[test]
#[ignore = "second tier: long"]
fn no_command_or_route_reads_or_changes_the_state_of_another_team() {
    let teams = Teams::start();
    let (_connection, token) = teams.start_zebra();
    teams.write("new.properties", "size=2");
    let sessions: Value = serde_json::from_str(&teams.get("oncall", "/api/v1/sessions").1).unwrap();
    let session = sessions["sessions"][0]["id"].as_str().unwrap();
    let state = || {
        let subtrees = ["/config/zebra", "/jobs/zebra", "/services/zebra", "/locks/zebra", "/zebra"];
        subtrees.map(|path| teams.ok("oncall", &format!("tree {path}")) + &teams.ok("oncall", &format!("stat {path}")))
    };
    let before = state();

    for line in [
        "get /config/zebra/size",
        "set /config/zebra/size 2",
        "create /locks/zebra/a/x",
        "rm -r /jobs/zebra",
        "ls /services/zebra",
        "tree /jobs/zebra",
        "stat /zebra",
        "watch /zebra",
        "du /config/zebra",
        "lock zebra/b -- true",
        "locks show /locks/zebra/a",
        &format!("locks evict /locks/zebra/a --token {token}"),
        "service show zebra",
        "service watch zebra",
        "service disable zebra zebra-1",
        "service enable zebra zebra-1",
        "service prune zebra",
        "job show /jobs/zebra/report",
        "job run /jobs/zebra/report",
        "job pause /jobs/zebra/report",
        "job resume /jobs/zebra/report",
        "job reset /jobs/zebra/report",
        &format!("session show {session}"),
        &format!("session expire {session}"),
        "config show zebra",
        "config get zebra size",
        "config set zebra size=2",
        "config unset zebra size",
        "config diff zebra new.properties",
        "config import zebra new.properties",
        "config export zebra",
        "config history zebra",
        "config rollback zebra",
    ] {
        let Finished { code, out, err } = teams.run("heron", line);
        assert!(code == Some(9) && err.contains("does not grant token:heron"), "{line}: {code:?} {out} {err}");
    }
    for query in [
        "config?at=zebra",
        "config/contexts?at=zebra",
        "config/history?at=zebra",
        "config/replicas?at=zebra",
        "instances?at=zebra",
        "jobs?at=/jobs/zebra/report",
        "locks?at=/locks/zebra/a",
        "nodes?at=/config/zebra/size",
        "nodes/children?at=/config/zebra",
        &format!("session?at={session}"),
        "usage/space?at=/config/zebra",
    ] {
        let (status, body) = teams.get("heron", &format!("/api/v1/{query}"));
        assert!(status == 403 && body.contains("does not grant token:heron"), "{query}: {status} {body}");
    }
    for (route, body) in [
        ("config", json!({ "application": "zebra", "changes": [{ "key": "size", "value": "2" }] })),
        ("config/rollback", json!({ "application": "zebra", "mode": "undo", "revision": 1 })),
        ("locks/acquire", json!({ "id": lock_id("b"), "path": "/locks/zebra/b" })),
        ("locks/evict", json!({ "path": "/locks/zebra/a", "token": token })),
        (
            "services/register",
            json!({ "service": "zebra", "id": "zebra-1", "address": "127.0.0.1", "port": 81, "checks": [] }),
        ),
        ("services/deregister", json!({ "service": "zebra", "id": "zebra-1" })),
        ("services/status", json!({ "service": "zebra", "id": "zebra-1", "status": "OUT_OF_SERVICE" })),
        ("sessions/expire", json!({ "id": session })),
    ] {
        let (status, body) = teams.post("heron", route, &body);
        assert!(status == 403 && body.contains("does not grant token:heron"), "{route}: {status} {body}");
    }
    // A denial is the same whether or not its target exists.
    let deregister = |id| teams.post("heron", "services/deregister", &json!({ "service": "zebra", "id": id })).1;
    assert_eq!(deregister("zebra-1").replace("zebra-1", "zebra-2"), deregister("zebra-2"));
    let check = json!({ "Name": "zebra", "ID": "zebra-3", "Port": 82, "Check": { "CheckID": "up", "TTL": "10m" } });
    let consul = |who, route, body| teams.request(who, &teams.http, &format!("PUT /v1/agent/{route}"), body);
    let unknown = consul("heron", "check/fail/up", &Value::Null);
    assert_eq!(state(), before);
    assert_eq!(consul("zebra", "service/register", &check).0, 200);
    let before = state();
    assert_eq!(consul("heron", "check/fail/up", &Value::Null), unknown);
    consul("heron", "service/deregister/zebra-3", &Value::Null);
    // The ids of locks belong to their callers.
    assert_eq!(teams.post("heron", "locks/acquire", &json!({ "id": lock_id("a"), "path": "/locks/heron/a" })).0, 200);
    assert_eq!(teams.post("heron", "locks/release", &json!({ "id": lock_id("a") })).0, 200);

    assert_eq!(state(), before);
}
