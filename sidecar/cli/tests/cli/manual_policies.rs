//! Applies each access policy that the manual prints to a member with TLS, and acts under its rules.
//!
//! The `teams` tests of the starter and the gateway run whole services under the security guide's rule for a team.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::{TcpStream, UdpSocket},
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::{Value, json};
use tempfile::TempDir;
use toml::Table;

use crate::{
    init::initialize_with_tls,
    process::{Finished, PATIENCE, Process, eventually_blocking, free_port, quorate, run, start},
    serve::serve_alone,
    timeouts,
};

const OPERATOR: &str = "x509:CN=operator";
/// The exit code of a denied command.
const DENIED: i32 = 9;

#[test]
fn every_printed_policy_is_accepted_and_grants_what_it_lists() {
    let member = Member::start();
    let pages = pages();
    let policies = pages.iter().flat_map(|page| policies(page).into_iter().map(move |policy| (page, policy)));
    let mut rules = 0;

    for (page, policy) in policies {
        println!("{}:\n{policy}", page.display());
        member.enforce(&policy);
        for rule in policy.parse::<Table>().unwrap().values().filter_map(toml::Value::as_table) {
            for who in strings(rule, "who").filter(|who| Member::can_act_as(who)) {
                check_rule(&member, who, rule);
                rules += 1;
            }
        }
    }

    assert!(rules >= 7, "only {rules} rules were found");
}

fn check_rule(member: &Member, who: &str, rule: &Table) {
    let child = |path: &str| format!("{}/probe-", path.trim_end_matches('/'));
    for path in strings(rule, "read") {
        let node = member.ok(OPERATOR, &format!("create -p -s {} data", child(path)));
        assert_eq!(member.ok(who, &format!("get {node}")), "data");
    }
    for path in strings(rule, "write") {
        member.ok(who, &format!("create -p -s {}", child(path)));
    }
    if let Some(application) = rule.get("application").and_then(toml::Value::as_str) {
        member.ok(who, &format!("lock {application}/probe -- true"));
    }
    if !strings(rule, "ensemble").any(|permission| permission == "access") {
        member.denied(who, "access token intruder");
    }
}

#[test]
fn every_permission_that_the_text_recommends_allows_its_command() {
    let member = Member::start();
    let text: String = pages().iter().map(|page| fs::read_to_string(page).unwrap()).collect();
    let spans = text.split("`ensemble = [\"").skip(1);
    let mut permissions: Vec<_> =
        spans.filter_map(|rest| Some(rest.split_once('`')?.0.trim_end_matches("\"]"))).collect();
    permissions.sort_unstable();
    permissions.dedup();
    assert!(permissions.contains(&"backup"), "{permissions:?}");
    let who = "token:account";

    for permission in permissions {
        member.apply("mode = \"off\"");
        let command = match permission {
            "backup" => "snapshot save backup".to_owned(),
            "sessions" => "session list".to_owned(),
            "members" => "observer list".to_owned(),
            "expire" => format!("session expire {}", member.hold_lock("token:holder").session),
            other => panic!("add the command that {other:?} allows"),
        };
        member.apply("mode = \"on\"");
        member.denied(who, &command);

        member.apply(&format!("mode = \"on\"\n[account]\nwho = [\"{who}\"]\nensemble = [\"{permission}\"]"));

        member.ok(who, &command);
        member.denied(who, "ls /");
    }
}

#[test]
fn the_local_rule_admits_programs_without_credentials() {
    let member = Member::start();
    member.denied("local", "create /report");

    member.apply(&policy_with("security.md", "local"));

    member.ok("local", "create /report");
    member.denied("local", "session list");
}

#[test]
fn the_team_rule_covers_only_its_own_application() {
    let member = Member::start();
    member.ok(OPERATOR, "create -p /services/payments");
    member.enforce(&policy_with("security.md", "web"));

    for who in ["x509:CN=web", "token:web"] {
        member.ok(who, "config set web --profile prod size=1");
        member.ok(who, "ls /services/payments");
        member.denied(who, "config set application size=1");
        member.denied(who, "create /services/payments/forged");
    }
}

#[test]
fn the_oncall_rule_disables_instances_and_expires_sessions() {
    let member = Member::start();
    member.enforce(&policy_with("security.md", "oncall"));
    member.register("token:web");
    let held = member.hold_lock("token:web");
    let ann = "x509:CN=ann";

    member.ok(ann, "service disable web web-1");
    member.wait_for_status("OUT_OF_SERVICE");
    member.ok(ann, "get /services-overrides/web/web-1");
    member.ok(ann, "service enable web web-1");
    member.wait_for_status("UP");
    member.ok(ann, "locks show /locks/web/a");
    member.ok(ann, &format!("session show {}", held.session));
    member.ok(ann, &format!("session expire {}", held.session));
    member.ok(ann, "member transfer-leadership 1");

    member.denied(ann, "config set web size=1");
    member.denied(ann, "snapshot save backup");
}

#[test]
fn the_console_has_one_token_for_viewing_and_one_for_actions() {
    let member = Member::start();
    member.register("token:editor");
    let held = member.hold_lock("token:editor");
    member.ok(OPERATOR, "config set web size=1");
    member.enforce(&policy_with("console.md", "viewers"));

    for who in ["token:viewer", "token:editor"] {
        for page in [
            "overview",
            "instances?at=web",
            "locks",
            "jobs",
            "config/keys?at=web",
            "config/history?at=web",
            "nodes?at=/config/web/size",
            "sessions/details",
            "usage/load",
            "usage/space",
        ] {
            let (status, body) = member.request(who, &format!("GET /api/v1/{page}"), "");
            assert_eq!(status, 200, "{who}, {page}: {body}");
        }
    }
    let act = |route: &str, action: Value| {
        let (status, body) = member.post("token:viewer", route, &action);
        assert_eq!(status, 403, "{route}: {body}");
        let (status, body) = member.post("token:editor", route, &action);
        assert_eq!(status, 200, "{route}: {body}");
        body
    };
    act("services/status", json!({ "service": "web", "id": "web-1", "status": "OUT_OF_SERVICE" }));
    let edit = act("config", json!({ "application": "web", "changes": [{ "key": "size", "value": "2" }] }));
    act("config/rollback", json!({ "application": "web", "mode": "undo", "revision": edit["revision"] }));
    act("locks/evict", json!({ "path": "/locks/web/a", "token": held.token }));
    act("sessions/expire", json!({ "id": held.session }));

    member.denied("token:editor", "snapshot save backup");
}

#[test]
fn the_gateway_rule_covers_dns_and_one_service_file() {
    let member = Member::start();
    member.enforce(&policy_with("security.md", "gateway"));
    let services = member.dir.path().join("services");
    fs::create_dir(&services).unwrap();
    for service in ["postgres", "redis"] {
        let file = format!("service = '{service}'\naddress = '127.0.0.1'\nport = 5432\nchecks = []\n");
        fs::write(services.join(format!("{service}.toml")), file).unwrap();
    }
    let dns = format!("127.0.0.1:{}", free_port());
    let token = member.token_file("gateway");

    let member = member.restart(&["--dns-addr", &dns, "--services-dir", "services", "--gateway-token-file", &token]);

    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    let query = b"\0\x01\0\0\0\x01\0\0\0\0\0\0\x08postgres\x07service\x07quorate\x08internal\0\0\x01\0\x01";
    eventually_blocking("the address in DNS", || {
        let mut response = [0; 512];
        socket.send_to(query, &dns).unwrap();
        let length = socket.recv(&mut response).unwrap();
        response[..length].ends_with(&[127, 0, 0, 1])
    });
    eventually_blocking("the denial of the other file", || {
        let report = member.run(OPERATOR, "check").out;
        report.lines().any(|line| line.contains("failed to maintain instance") && line.contains("redis"))
    });
    assert_eq!(member.run(OPERATOR, "service show redis").code, Some(3));
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// The Markdown files that users read.
fn pages() -> Vec<PathBuf> {
    let mut pages = ["README.md", "SECURITY.md", "CHANGELOG.md"].map(|file| root().join(file)).to_vec();
    let mut directories = vec![root().join("docs"), root().join("deploy")];
    while let Some(directory) = directories.pop() {
        for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
            if path.is_dir() {
                directories.push(path);
            } else if path.extension().is_some_and(|extension| extension == "md") {
                pages.push(path);
            }
        }
    }
    pages.sort();
    pages
}

/// The code blocks of a page that have a rule. In a block of commands, the policy must be a here-document.
fn policies(page: &Path) -> Vec<String> {
    let has_rule = |text: &&str| text.replace(' ', "").contains("who=[");
    let text = fs::read_to_string(page).unwrap();
    let mut policies = Vec::new();
    for block in text.split("```").skip(1).step_by(2).filter(has_rule) {
        if let Some(policy) = block.strip_prefix("toml") {
            policies.push(policy.to_owned());
            continue;
        }
        let documents = block.split("<<").skip(1).filter_map(|rest| rest.split_once('\n')?.1.split_once("EOF\n"));
        let found: Vec<_> = documents.map(|(document, _)| document).filter(has_rule).map(str::to_owned).collect();
        assert!(!found.is_empty(), "{} has a rule outside a TOML block or a here-document:\n{block}", page.display());
        policies.extend(found);
    }
    policies
}

/// The policy of an operations page that has this rule.
fn policy_with(page: &str, rule: &str) -> String {
    let mut policies = policies(&root().join("docs/operations").join(page)).into_iter();
    let policy = policies.find(|policy| policy.parse::<Table>().unwrap().contains_key(rule));
    policy.unwrap_or_else(|| panic!("{page} has no rule [{rule}]"))
}

fn strings<'a>(rule: &'a Table, key: &str) -> impl Iterator<Item = &'a str> {
    rule.get(key).and_then(toml::Value::as_array).into_iter().flatten().filter_map(toml::Value::as_str)
}

/// A member with the built-in CA. Its methods take the identity of the caller, and create its credential if necessary.
struct Member {
    process: Process,
    serve: Command,
    client: String,
    http: String,
    /// Dropped after the process is killed.
    dir: TempDir,
}

/// The holder of `/locks/web/a`.
struct Held {
    session: String,
    token: Value,
}

impl Member {
    fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(run(quorate(["tls", "init"]).current_dir(&dir)).code, Some(0));
        let [client, http] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
        let mut serve = serve_alone(&dir.path().join("data"));
        serve.args(["--client-addr", &client, "--http-addr", &http, "--tls-authority", "authority.pem"]);
        let mut process = start(serve.current_dir(&dir));
        initialize_with_tls(&mut process, dir.path());
        Self { process, serve, client, http, dir }
    }

    fn restart(mut self, flags: &[&str]) -> Self {
        self.process.kill();
        self.process = start(self.serve.args(flags));
        self.process.err("ready");
        self
    }

    #[track_caller]
    fn apply(&self, policy: &str) {
        fs::write(self.dir.path().join("policy.toml"), policy).unwrap();
        self.ok(OPERATOR, "access apply policy.toml");
    }

    /// Applies a policy as it is, and then with the mode `on`.
    #[track_caller]
    fn enforce(&self, policy: &str) {
        self.apply(policy);
        let mut table: Table = policy.parse().unwrap();
        table.insert("mode".into(), "on".into());
        self.apply(&table.to_string());
    }

    /// Other identities need an issuer, and neither an operator nor Prometheus is limited by a rule.
    fn can_act_as(who: &str) -> bool {
        let is_supported = who == "local" || who.starts_with("token:") || who.starts_with("x509:CN=");
        is_supported && ![OPERATOR, "x509:CN=prometheus"].contains(&who)
    }

    fn token_file(&self, name: &str) -> String {
        let file = format!("{name}.token");
        if !self.dir.path().join(&file).exists() {
            let token = self.ok(OPERATOR, &format!("access token {name}"));
            fs::write(self.dir.path().join(&file), token).unwrap();
        }
        file
    }

    fn run(&self, who: &str, line: &str) -> Finished {
        let mut command = quorate(line.split(' '));
        let scheme = if who == "local" { "http" } else { "https" };
        command.current_dir(&self.dir).env("QUORATE_ENDPOINT", format!("{scheme}://{}", self.client));
        if let Some(name) = who.strip_prefix("token:") {
            command.env("QUORATE_TLS_CA", "ca.pem").env("QUORATE_TOKEN_FILE", self.token_file(name));
        } else if let Some(name) = who.strip_prefix("x509:CN=") {
            if !self.dir.path().join(format!("{name}.pem")).exists() {
                assert_eq!(run(quorate(["tls", "issue", name]).current_dir(&self.dir)).code, Some(0));
            }
            command.env("QUORATE_TLS_CA", "ca.pem").env("QUORATE_TLS_CERT", format!("{name}.pem"));
            command.env("QUORATE_TLS_KEY", format!("{name}-key.pem"));
        }
        run(&mut command)
    }

    #[track_caller]
    fn ok(&self, who: &str, line: &str) -> String {
        let finished = self.run(who, line);
        assert_eq!(finished.code, Some(0), "{who}: {line}: {}", finished.err);
        finished.out.trim().to_owned()
    }

    #[track_caller]
    fn denied(&self, who: &str, line: &str) {
        let finished = self.run(who, line);
        assert_eq!(finished.code, Some(DENIED), "{who}: {line}: {}", finished.err);
    }

    /// Sends a request such as `GET /api/v1/locks` with a token, and returns the status and the response.
    fn request(&self, who: &str, request: &str, body: &str) -> (u16, Value) {
        let file = self.token_file(who.strip_prefix("token:").unwrap());
        let token = fs::read_to_string(self.dir.path().join(file)).unwrap();
        let head = format!("host: localhost\r\nauthorization: Bearer {token}\r\ncontent-type: application/json");
        let mut socket = TcpStream::connect(&self.http).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        write!(socket, "{request} HTTP/1.0\r\n{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len()).unwrap();
        let mut response = String::new();
        socket.read_to_string(&mut response).unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        (head[9..12].parse().unwrap(), serde_json::from_str(body).unwrap())
    }

    fn post(&self, who: &str, route: &str, body: &Value) -> (u16, Value) {
        self.request(who, &format!("POST /api/v1/{route}"), &body.to_string())
    }

    /// Registers the instance `web-1` of the service `web`.
    fn register(&self, who: &str) {
        let instance = json!({ "service": "web", "id": "web-1", "address": "127.0.0.1", "port": 80, "checks": [] });
        let (status, body) = self.post(who, "services/register", &instance);
        assert_eq!(status, 200, "{body}");
        self.wait_for_status("UP");
    }

    fn wait_for_status(&self, status: &str) {
        eventually_blocking(status, || {
            self.run(OPERATOR, "service show web").out.split_whitespace().any(|word| word == status)
        });
    }

    fn hold_lock(&self, who: &str) -> Held {
        let lock = json!({ "path": "/locks/web/a", "ttl_ms": timeouts::SESSION.as_millis() });
        let (status, lease) = self.post(who, "locks/acquire", &lock);
        assert_eq!(status, 200, "{lease}");
        let shown = self.ok(OPERATOR, "locks show /locks/web/a");
        let session = shown.split_whitespace().find(|word| word.starts_with("0x")).unwrap();
        Held { session: session.to_owned(), token: lease["token"].clone() }
    }
}
