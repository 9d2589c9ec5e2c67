//! Runs a service in a child process, which has its own subscriber, environment and runtime.

use std::{env, fs, io, process::ExitCode};

use quorate_sidecar::testing::{TestEnsemble, free_port};
use quorate_starter::{
    Boot, HttpClient, Locks, Problem, Result, Service, Starter,
    axum::{extract::State, routing::get},
    recipes::calls::Grpc,
};
use quorate_testkit::{process, timeouts, wait::eventually};
use rustix::process::{Resource, Rlimit, setrlimit};
use tempfile::NamedTempFile;
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

pub(super) async fn ensemble() -> TestEnsemble {
    timeouts::ensemble(1).start().await.unwrap()
}

pub(super) struct Process {
    child: process::Process,
    log: NamedTempFile,
    port: u16,
    pub(super) management_port: u16,
}

impl Process {
    pub(super) fn spawn(ensemble: &TestEnsemble, name: &str, variables: &[(&str, &str)]) -> Self {
        let log = NamedTempFile::new().unwrap();
        let port = free_port();
        let management_port = free_port();
        let mut command = process::ignored_test(env::current_exe().unwrap(), "management::process::child_entry_point");
        command
            .envs([("CHILD_SERVICE", name), ("SPRING_APPLICATION_NAME", name), ("TOKIO_WORKER_THREADS", "1")])
            .env("QUORATE_ENDPOINT", ensemble.endpoint(1))
            .env("SERVER_PORT", port.to_string())
            .env("MANAGEMENT_SERVER_PORT", management_port.to_string())
            .envs(variables.iter().copied())
            .stderr(log.reopen().unwrap());
        Self { child: process::start_uncaptured(&mut command), log, port, management_port }
    }

    pub(super) fn url(&self, path: &str) -> String {
        format!("http://127.0.0.1:{}{path}", self.port)
    }

    pub(super) async fn probe(&self, path: &str) -> (u16, String) {
        super::get(format!("http://127.0.0.1:{}{path}", self.management_port)).await
    }

    pub(super) async fn ready(&self) {
        eventually("readiness", async || self.probe("/readyz").await.0 == 200).await;
    }

    /// Lets [`block`] return.
    pub(super) fn resume(&mut self) {
        self.child.close_stdin();
    }

    /// Shuts the service down gracefully, and returns its log.
    pub(super) async fn stop(self) -> String {
        self.child.terminate().unwrap();
        self.exit(true).await
    }

    /// Waits for the exit, and returns the log.
    pub(super) async fn exit(mut self, is_success: bool) -> String {
        self.resume();
        let status = self.child.exited().await;
        assert_eq!(status.success(), is_success, "{status}");
        fs::read_to_string(self.log.path()).unwrap()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The test harness shows this if the test fails.
        eprintln!("{}", fs::read_to_string(self.log.path()).unwrap_or_default());
    }
}

#[test]
#[ignore = "run as a child process by another test"]
fn child_entry_point() -> ExitCode {
    let name = env::var("CHILD_SERVICE").expect("this runs only as the child process of a test");
    if let Ok(limit) = env::var("CHILD_OPEN_FILES") {
        let limit = Some(limit.parse().unwrap());
        setrlimit(Resource::Nofile, Rlimit { current: limit, maximum: limit }).unwrap();
    }
    let starter = Starter::new()
        .set("server.address", "127.0.0.1")
        .set("management.server.address", "127.0.0.1")
        .set("quorate.session-timeout", format!("{}s", timeouts::SESSION.as_secs()))
        .set("quorate.drain", "0s")
        .telemetry();
    match name.as_str() {
        "stock" => starter.main(stock),
        _ => starter.set("quorate.locks.orders.wait", "30s").set("quorate.calls.stock.wait", "30s").main(orders),
    }
}

async fn stock(boot: Boot) -> Result<Service<()>> {
    if env::var_os("CHILD_PAUSES").is_some() {
        block().await;
    }
    let service = boot.service(()).grpc(tonic_health::server::health_reporter().1);
    Ok(service.route("/items/{id}", get(|| async {})).route("/block", get(block)).route("/fail", get(fail)))
}

async fn block() {
    io::read_to_string(io::stdin()).unwrap();
}

async fn fail() -> Result<(), Problem> {
    tracing::debug!(target: "loud_crate", "loud line");
    tracing::warn!(target: "quiet", "quiet line");
    Err(anyhow::anyhow!("inner").context("outer").into())
}

type Orders = (Locks, HttpClient, Grpc);

async fn orders(boot: Boot) -> Result<Service<Orders>> {
    let state = (boot.locks("orders")?, boot.http(["stock"]).await?, boot.grpc("stock").await?);
    Ok(boot.service(state).route("/orders/{id}", get(pay)).route("/outside", get(call_outside)))
}

async fn call_outside(State((_, http, _)): State<Orders>, url: String) -> Result<(), Problem> {
    http.get(url).send().await?.error_for_status()?;
    Ok(())
}

async fn pay(State((locks, http, grpc)): State<Orders>) -> Result<(), Problem> {
    locks.run("7", move |_| reserve(http, grpc)).await
}

async fn reserve(http: HttpClient, grpc: Grpc) -> Result<(), Problem> {
    http.get("http://stock/items/7").send().await?.error_for_status()?;
    HealthClient::new(grpc).check(HealthCheckRequest::default()).await?;
    Ok(())
}
