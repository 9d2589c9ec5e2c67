//! A service under the security guide's rule for one team, next to another team.

use std::{env, fs, path::PathBuf, process::ExitCode, time::Duration};

use axum::routing::get;
use quorate::{Acl, Client, Permissions};
use quorate_recipes::{
    Config, Discovery, Election, Instance, Mutex, Registry, discovery::Status, job::JobControl, task::describe,
};
use quorate_sidecar::{Audited, Running, Sidecar, testing::TestEnsemble};
use quorate_starter::{Boot, Hold, Result, Service, Starter};
use quorate_testkit::{
    process::{self, Process},
    timeouts,
    wait::eventually,
};
use tempfile::TempDir;

const GUIDE: &str = include_str!("../../../docs/operations/security.md");
/// The name of the first team's application is a prefix of the second's.
const OTHER_RULES: &str = "
[rival]
who = ['token:rival']
application = 'web-shop'
profiles = ['prod']
[root]
who = ['token:root']
write = ['/']
ensemble = ['access']
";
const DECLARATIONS: [&str; 6] = ["migration", "lock", "leader", "partition", "job", "task"];

/// Leaves evidence that a declaration has run.
async fn mark(client: Client, what: &str) -> Result<()> {
    client.set(&format!("/web/seen/{what}"), "").or_create().await?;
    Ok(())
}

async fn mark_and_hold(client: Client, what: &str, hold: &Hold) -> Result<()> {
    mark(client, what).await?;
    hold.cancellation().cancelled().await;
    Ok(())
}

async fn wiring(boot: Boot) -> Result<Service<Client>> {
    let client = boot.client().clone();
    let size = boot.config().live::<u32>("size").await?;
    let callers = (boot.http(["payments"]).await?, boot.grpc("payments").await?);
    let forwarded = boot.forwarding().await?.route(get(async move || format!("{size:?} {callers:?}")));
    let locks = boot.locks("orders")?;
    let locked = client.clone();
    locks.run(42, |_| mark(locked, "lock")).await?;
    Ok(boot
        .service(client)
        .route("/", forwarded)
        .check("database", async |_| Result::<()>::Ok(()))
        .migration("schema", async |client, _| mark(client, "migration").await)
        .leader("relay", async |client, hold| mark_and_hold(client, "leader", &hold).await)
        .partitions("shards", 0..4, async |client, hold| mark_and_hold(client, "partition", &hold).await)
        .job("report", async |client, _| mark(client, "job").await)
        // It fails, so that the replica reports it.
        .task("consume", async |client, _| mark(client, "task").await.and(Result::<()>::Err("no broker".into())))
        .on_shutdown("flush", async |_| Result::<()>::Ok(())))
}

#[test]
#[ignore = "run as a child process by another test"]
fn child_entry_point() -> ExitCode {
    Starter::new()
        .set("spring.application.name", "web")
        .set("server.address", "127.0.0.1")
        .set("server.port", 0)
        .set("management.server.port", 0)
        .set("quorate.session-timeout", format!("{}s", timeouts::SESSION.as_secs()))
        .set("quorate.drain", "0s")
        .set("quorate.jobs.report.every", "1s")
        .telemetry()
        .main(wiring)
}

/// A member with an audit log and the guide's policy.
struct Teams {
    member: Running,
    ensemble: TestEnsemble,
    directory: TempDir,
    root: Client,
}

impl Teams {
    async fn start(mode: &str) -> Self {
        let directory = TempDir::new().unwrap();
        fs::write(directory.path().join("application.yml"), "spring.config.import: \"zookeeper:\"").unwrap();
        let mut ensemble = timeouts::ensemble(1).start().await.unwrap();
        ensemble.stop(1).await.unwrap();
        let mut settings = ensemble.settings(1).clone();
        settings.audit.what = Some(Audited::Access);
        settings.audit.file = Some(Self::audit_file(&directory));
        let member = Sidecar::start(settings).await.unwrap();
        member.ready().await;

        let admin = Client::builder(ensemble.endpoints()).connect().await.unwrap().admin();
        let token = admin.issue_token("root").await.unwrap();
        let root = Client::builder(ensemble.endpoints()).token(token).connect().await.unwrap();
        let mut blocks = GUIDE.split("```toml\n").skip(1).filter_map(|rest| rest.split("```").next());
        let policy = blocks.find(|block| block.contains("[web]")).unwrap().replacen("trial", mode, 1);
        root.admin().set_access(&(policy + OTHER_RULES), None).await.unwrap();
        root.set("/config/application/size", "1").or_create().await.unwrap();
        Self { member, ensemble, directory, root }
    }

    fn audit_file(directory: &TempDir) -> PathBuf {
        directory.path().join("audit")
    }

    async fn rival(&self) -> Client {
        let token = self.root.admin().issue_token("rival").await.unwrap();
        Client::builder(self.ensemble.endpoints()).token(token).explain_denials(true).connect().await.unwrap()
    }

    /// Starts one replica without a profile and one with `prod`, and waits until every declaration has run.
    async fn start_replicas(&self) -> [Process; 2] {
        let token = self.root.admin().issue_token("web").await.unwrap();
        let replicas = [None, Some("prod")].map(|profile| {
            let mut command = process::ignored_test(env::current_exe().unwrap(), "teams::child_entry_point");
            command
                .current_dir(self.directory.path())
                .env("QUORATE_ENDPOINT", self.ensemble.endpoint(1))
                .env("QUORATE_TOKEN", &token)
                .env("RUST_LOG", "off")
                .envs(profile.map(|profile| ("SPRING_PROFILES_ACTIVE", profile)));
            process::start_uncaptured(&mut command)
        });
        self.has_children("/web/seen", DECLARATIONS.len()).await;
        for reports in ["/services/web", "/config-status/web", "/tasks-status/web"] {
            self.has_children(reports, replicas.len()).await;
        }
        replicas
    }

    async fn has_children(&self, path: &str, count: usize) {
        let has =
            async || self.root.exists(path).await.unwrap().is_some_and(|stat| stat.num_children as usize >= count);
        eventually(path, has).await;
    }

    /// Returns the paths of the first team's nodes.
    async fn nodes_of_web(&self) -> Vec<String> {
        let mut found = Vec::new();
        let mut pending = vec![String::new()];
        while let Some(parent) = pending.pop() {
            // The node may have been deleted meanwhile.
            if let Ok(children) = self.root.children(if parent.is_empty() { "/" } else { &parent }).await {
                pending.extend(children.names.iter().map(|name| format!("{parent}/{name}")));
                found.push(parent);
            }
        }
        found.retain(|path| path.split(['/', ',']).any(|name| name == "web"));
        found
    }

    /// Stops everything gracefully, and returns the audit log's lines about requests without a grant.
    async fn stop(self, replicas: [Process; 2]) -> Vec<String> {
        for mut replica in replicas {
            replica.terminate().unwrap();
            assert!(replica.exited().await.success());
        }
        self.member.shutdown_with_all().await;
        let log = fs::read_to_string(Self::audit_file(&self.directory)).unwrap();
        assert!(log.contains("token:web"), "{log}");
        log.lines().filter(|line| line.contains("no_auth") || line.contains("not_granted")).map(Into::into).collect()
    }
}

#[quorate_testkit::test(real_time = "starts a child process")]
#[ignore = "second tier: long"]
async fn a_service_with_every_declaration_causes_no_denial() {
    for mode in ["trial", "on"] {
        let teams = Teams::start(mode).await;
        let replicas = teams.start_replicas().await;

        // Both changes make the replicas write.
        let id = teams.root.children("/services/web").await.unwrap().names.remove(0);
        Registry::spring(&teams.root).set_status("web", &id, Status::OutOfService).await.unwrap();
        teams.root.set("/config/web/size", "many").or_create().await.unwrap();
        let view = Discovery::spring(&teams.root).service("web").watch().await.unwrap();
        eventually("the override", async || view.all().iter().any(|it| it.effective_status() == Status::OutOfService))
            .await;
        eventually("the rejection", async || {
            let reports = quorate_recipes::config::replica_reports(&teams.root, "/config", None).await.unwrap();
            reports.iter().filter(|report| !report.rejected.is_empty()).count() == 2
        })
        .await;

        assert_eq!(teams.stop(replicas).await, [""; 0], "{mode}");
    }
}

#[track_caller]
fn assert_denied<T, E: std::error::Error + Send + Sync + 'static>(what: &str, result: Result<T, E>) {
    let error = describe(result.err().unwrap_or_else(|| panic!("the rival may use {what}")));
    assert!(error.contains("the access policy does not grant token:rival"), "{what}: {error}");
}

#[quorate_testkit::test(real_time = "starts a child process")]
#[ignore = "second tier: long"]
async fn another_team_can_neither_read_nor_change_nor_block_a_service() {
    let teams = Teams::start("on").await;
    let rival = teams.rival().await;
    // Before the service starts, a shared parent that is ephemeral or has an ACL would block it.
    for parent in ["/services", "/locks", "/jobs", "/config-status", "/tasks-status", "/config.quorate-history"] {
        assert_denied(parent, rival.create(parent).ephemeral().await);
        assert_denied(parent, rival.create(parent).acl([Acl::creator(Permissions::ALL)]).await);
    }
    for path in ["/web", "/config/web", "/config/application,prod", "/config/application/size"] {
        assert_denied(path, rival.create(path).await);
    }
    let replicas = teams.start_replicas().await;
    let settings = Config::spring(&teams.root).application("web").profiles(["prod"]).await.unwrap();
    settings.edit().profile("prod").set("size", "2").commit().await.unwrap();

    let nodes = teams.nodes_of_web().await;
    assert!(nodes.len() > 30, "{nodes:?}");
    for path in &nodes {
        assert_denied(path, rival.exists(path).await);
        assert_denied(path, rival.get(path).await);
        assert_denied(path, rival.children(path).await);
        assert_denied(path, rival.set(path, "taken").await);
        assert_denied(path, rival.delete(path).await);
        assert_denied(path, rival.create(&format!("{path}/taken")).await);
    }
    let lock = Mutex::new(&rival, "/locks/web/orders/42").unwrap();
    assert_denied("a lock", lock.lock().await);
    assert_denied("an election", Election::builder(&rival, "/web/relay").build().unwrap().campaign().await);
    // A denied registration is retried until this limit.
    let registry = Registry::spring(&rival).within(Duration::from_secs(3));
    assert_denied("an instance", registry.register(Instance::builder("web").address("127.0.0.1").port(1)).await);
    let id = teams.root.children("/services/web").await.unwrap().names.remove(0);
    assert_denied("an override", registry.set_status("web", &id, Status::OutOfService).await);
    assert_denied("a job", JobControl::new(&rival, "/jobs/web/report").unwrap().pause().await);
    assert_denied("discovery", Discovery::spring(&rival).service("web").watch().await);
    assert_denied("settings", Config::spring(&rival).application("web").await);
    assert!(rival.admin().ephemerals(Default::default()).await.unwrap().is_empty());

    let denials = teams.stop(replicas).await;
    assert!(denials.len() > nodes.len() && denials.iter().all(|line| line.contains("token:rival")), "{denials:#?}");
}
