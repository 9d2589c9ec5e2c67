//! Replaces every process of `ledger` and `teller` under load. Run it with `.ci/slow postgres`.
//!
//! It drops the example's tables in the database of DATABASE_URL.

#![cfg(feature = "postgres")]

use std::{
    collections::BTreeSet,
    env, fs,
    path::Path,
    process::Command,
    sync::{Arc, Mutex},
    time::Duration,
};

use quorate::Client;
use quorate_recipes::{CancellationToken, Discovery, discovery::LeastBusy, task::describe};
use quorate_sidecar::testing::TestEnsemble;
use quorate_starter::{HttpClient, Starter};
use quorate_testkit::{
    cargo::example_with_features,
    process::Process,
    wait::{PATIENCE, eventually, soon},
};
use quorate_tls::authority::{Authority, Request};
use reqwest::StatusCode;
use tempfile::{NamedTempFile, TempDir};
use tokio::task::JoinSet;
use tokio_postgres::NoTls;

const LEDGERS: usize = 3;
const TELLERS: usize = 2;
const CALLERS: usize = 8;
/// How many requests complete before each replacement, and after the last one.
const REQUESTS_PER_STEP: usize = 200;

#[tokio::test(flavor = "multi_thread")]
async fn rolling_restart_loses_no_request_and_no_record() {
    let database = empty_database().await;
    let ensemble = TestEnsemble::builder().members(1).tick(Duration::from_secs(2)).start().await.unwrap();
    let deployment = Deployment::new(ensemble.endpoint(1));
    let mut ledgers = start_ledgers_together(&deployment, &database).await;
    let mut tellers: Vec<_> = (0..TELLERS).map(|_| deployment.start("teller")).collect();
    for teller in &tellers {
        teller.ready().await;
    }
    assert_requires_tls_and_token(&deployment, &ledgers[0]).await;
    let client = Client::builder(ensemble.endpoints()).connect().await.unwrap();
    let load = Load::start(&client).await;

    let mut logs = Vec::new();
    for (name, replicas) in [("ledger", &mut ledgers), ("teller", &mut tellers)] {
        for replica in replicas {
            load.progress().await;
            logs.push(replica.stop().await);
            *replica = deployment.start(name);
            replica.ready().await;
        }
    }
    load.progress().await;
    let Outcomes { acknowledged, failures } = load.stop().await;
    for ledger in &mut ledgers {
        logs.push(ledger.stop().await);
    }

    assert_eq!(failures, Vec::<String>::new());
    let rows = database.query("SELECT id FROM ledger_records", &[]).await.unwrap();
    let stored: BTreeSet<String> = rows.iter().map(|row| row.get(0)).collect();
    println!("{} records were acknowledged, and {} are stored", acknowledged.len(), stored.len());
    assert_eq!(acknowledged.difference(&stored).count(), 0, "acknowledged records are missing");
    assert_eq!(stored.len(), acknowledged.len());
    assert_eq!(count(&database, "ledger_versions").await, 1);
    let log = logs.concat();
    assert_eq!(log.matches("upgrading the schema").count(), 1);
    assert_eq!(log.matches("migration has finished").count(), 2 * LEDGERS);
    assert_eq!(log.matches("all records are written").count(), 2 * LEDGERS);
    assert!(!log.contains("records=0"), "a replica received no request");
    assert!(!log.contains("has left records"), "the task stopped before the requests");
}

async fn connect() -> tokio_postgres::Client {
    let url = env::var("DATABASE_URL").expect("DATABASE_URL is not set; run `.ci/slow postgres`");
    let (client, connection) = tokio_postgres::connect(&url, NoTls).await.unwrap();
    tokio::spawn(async move { connection.await.unwrap() });
    client
}

async fn empty_database() -> tokio_postgres::Client {
    let database = connect().await;
    database.batch_execute("DROP TABLE IF EXISTS ledger_records, ledger_versions").await.unwrap();
    database
}

async fn count(database: &tokio_postgres::Client, rows: &str) -> i64 {
    database.query_one(&format!("SELECT count(*) FROM {rows}"), &[]).await.unwrap().get(0)
}

/// Blocks the first migration until all replicas have reached theirs, so that they contend for the lock in every run.
async fn start_ledgers_together(deployment: &Deployment, database: &tokio_postgres::Client) -> Vec<Replica> {
    const BLOCKED: &str = "pg_locks WHERE NOT granted";
    let blocker = connect().await;
    blocker.batch_execute("BEGIN; CREATE TABLE ledger_versions ()").await.unwrap();
    let ledgers: Vec<_> = (0..LEDGERS).map(|_| deployment.start("ledger")).collect();
    for ledger in &ledgers {
        ledger.logged("waiting for the lock of a migration").await;
    }
    eventually("a migration to start", async || count(database, BLOCKED).await > 0).await;
    for ledger in &ledgers {
        assert!(!ledger.is_ready().await);
    }
    assert_eq!(count(database, BLOCKED).await, 1);
    blocker.batch_execute("ROLLBACK").await.unwrap();
    for ledger in &ledgers {
        ledger.ready().await;
    }
    ledgers
}

async fn assert_requires_tls_and_token(deployment: &Deployment, ledger: &Replica) {
    let address = ledger.address("service is listening").await;
    let ca = fs::read(deployment.directory.path().join("tls/ca.crt")).unwrap();
    let http = http().tls_certs_only([reqwest::Certificate::from_pem(&ca).unwrap()]).build().unwrap();
    let request = |scheme: &str| http.post(format!("{scheme}://{address}/records")).body("rejected");
    assert_eq!(request("https").send().await.unwrap().status(), StatusCode::UNAUTHORIZED);
    assert_eq!(request("https").bearer_auth("wrong").send().await.unwrap().status(), StatusCode::UNAUTHORIZED);
    assert!(request("http").send().await.is_err());
}

fn http() -> reqwest::ClientBuilder {
    // This installs the provider of rustls that reqwest needs.
    drop(Starter::new());
    reqwest::Client::builder().no_proxy().timeout(PATIENCE)
}

/// The working directory of all processes, with the example's settings files and new certificates.
struct Deployment {
    directory: TempDir,
    endpoint: String,
}

impl Deployment {
    fn new(endpoint: String) -> Self {
        let directory = TempDir::new().unwrap();
        for name in ["ledger", "teller"] {
            let program = example_with_features(name, "quorate-examples/postgres").unwrap();
            std::os::unix::fs::symlink(program, directory.path().join(name)).unwrap();
            let file = format!("{name}.yml");
            let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("ledger").join(&file);
            fs::copy(source, directory.path().join(file)).unwrap();
        }
        let ca = Authority::new("Example").unwrap();
        let hosts = vec!["127.0.0.1".into()];
        let request = Request { name: "ledger".into(), hosts, member: None, lasts: Duration::from_secs(3600) };
        let issued = ca.issue(&request).unwrap();
        let tls = directory.path().join("tls");
        fs::create_dir(&tls).unwrap();
        fs::write(tls.join("ca.crt"), ca.certificate_pem()).unwrap();
        fs::write(tls.join("ledger.crt"), issued.certificate_pem()).unwrap();
        fs::write(tls.join("ledger.key"), issued.key_pem()).unwrap();
        Self { directory, endpoint }
    }

    fn start(&self, name: &str) -> Replica {
        let mut command = Command::new(self.directory.path().join(name));
        command
            .current_dir(&self.directory)
            .env_clear()
            .env("DATABASE_URL", env::var("DATABASE_URL").unwrap())
            .env("LEDGER_TOKEN", "secret")
            // Only the shutdown writes the queue, so every record depends on the order of its phases.
            .env("LEDGER_FLUSH_INTERVAL", "1h")
            .env("QUORATE_ENDPOINT", &self.endpoint)
            .env("QUORATE_DRAIN", "2s")
            .env("SERVER_PORT", "0");
        let log = NamedTempFile::new().unwrap();
        Replica { process: Process::start(command, log.path()).unwrap(), log }
    }
}

struct Replica {
    process: Process,
    log: NamedTempFile,
}

impl Replica {
    fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    /// Waits for a complete line that contains `text`.
    async fn logged(&self, text: &str) -> String {
        let is_match = |line: &&str| line.contains(text) && line.ends_with('\n');
        eventually(text, async || self.log().split_inclusive('\n').find(is_match).map(str::to_owned)).await
    }

    async fn address(&self, message: &str) -> String {
        self.logged(message).await.rsplit_once("address=").unwrap().1.trim().to_owned()
    }

    async fn is_ready(&self) -> bool {
        let url = format!("http://{}/readyz", self.address("management port is listening").await);
        let http = http().tls_certs_only([]).build().unwrap();
        http.get(url).send().await.unwrap().status().is_success()
    }

    async fn ready(&self) {
        eventually("readiness", async || self.is_ready().await).await;
    }

    /// Shuts the process down gracefully, and returns its log.
    async fn stop(&mut self) -> String {
        self.process.terminate().unwrap();
        let status = eventually("the exit", async || self.process.ended().unwrap()).await;
        assert!(status.success(), "{status}");
        self.log()
    }
}

impl Drop for Replica {
    fn drop(&mut self) {
        // The test harness shows this if the test fails.
        eprintln!("{}", self.log());
    }
}

/// Callers that send deposits without a pause. A POST is not retried after it has reached an instance, so no retry hides
/// a lost request.
struct Load {
    callers: JoinSet<()>,
    outcomes: Arc<Mutex<Outcomes>>,
    stop: CancellationToken,
}

#[derive(Default)]
struct Outcomes {
    acknowledged: BTreeSet<String>,
    failures: Vec<String>,
}

impl Load {
    async fn start(client: &Client) -> Self {
        let view = Discovery::spring(client).service("teller").watch().await.unwrap();
        view.wait_for(TELLERS, PATIENCE).await.unwrap();
        let balancer = view.balancer(LeastBusy::default()).http();
        let http = reqwest_middleware::ClientBuilder::new(http().build().unwrap()).with(balancer).build();
        let mut load = Self { callers: JoinSet::new(), outcomes: Arc::default(), stop: CancellationToken::new() };
        for _ in 0..CALLERS {
            load.callers.spawn(send_deposits(http.clone(), load.outcomes.clone(), load.stop.clone()));
        }
        load
    }

    async fn progress(&self) {
        let target = self.completed() + REQUESTS_PER_STEP;
        eventually("more requests", async || self.completed() >= target).await;
    }

    fn completed(&self) -> usize {
        let outcomes = self.outcomes.lock().unwrap();
        outcomes.acknowledged.len() + outcomes.failures.len()
    }

    async fn stop(self) -> Outcomes {
        self.stop.cancel();
        soon("the last requests", self.callers.join_all()).await;
        std::mem::take(&mut self.outcomes.lock().unwrap())
    }
}

async fn send_deposits(http: HttpClient, outcomes: Arc<Mutex<Outcomes>>, stop: CancellationToken) {
    while !stop.is_cancelled() {
        let id = uuid::Uuid::new_v4().to_string();
        let response = http.post("http://teller/deposits").body(id.clone()).send().await;
        let mut outcomes = outcomes.lock().unwrap();
        match response.map(|response| response.status()) {
            Ok(StatusCode::ACCEPTED) => assert!(outcomes.acknowledged.insert(id)),
            Ok(status) => outcomes.failures.push(status.to_string()),
            Err(error) => outcomes.failures.push(describe(error)),
        }
    }
}
