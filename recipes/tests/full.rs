//! Recipes that run in the background resume when the ensemble has space again.
//!
//! A node above the size limit gets the same error as data in a full tree. A full disk is retryable, like a full reserve.

use std::time::Duration;

use quorate::{Client, RetryPolicy};
use quorate_recipes::{CancellationToken, Instance, Job, Partitions, Registry, Result, discovery::HealthStatus};
use quorate_sidecar::testing::TestEnsemble;
use quorate_testkit::{
    timeouts,
    wait::{PATIENCE, eventually, soon},
};

use crate::logs;

/// One such value fits in a node, but two do not.
const LARGE: usize = 600_000;

async fn start() -> (TestEnsemble, Client) {
    logs::capture();
    let ensemble = TestEnsemble::builder().members(1).tick(timeouts::TICK).start().await.unwrap();
    let client = Client::builder(ensemble.endpoints()).session_timeout(PATIENCE).retry(RetryPolicy::never());
    (ensemble, client.connect().await.unwrap())
}

async fn fill_disk(ensemble: &TestEnsemble, client: &Client) {
    ensemble.fill_disk(1).unwrap();
    let is_full = async || matches!(client.create("/probe").await, Err(quorate::Error::DiskFull));
    eventually("writes are rejected", is_full).await;
}

/// Frees space once the recipe at `path` has been rejected, and waits until it succeeds.
async fn resumes(path: &str, recipe: impl Future<Output = Result<()>>, free_space: impl Future<Output = ()>) {
    let operator = async {
        eventually("the rejection is logged", async || logs::count(&[path, "retrying"]) > 0).await;
        free_space.await;
    };
    tokio::join!(async { soon("the recipe to resume", recipe).await.unwrap() }, operator);
}

async fn run_job_once(client: &Client, path: &str) -> Result<()> {
    let job = Job::builder(client, path).every(Duration::from_millis(100)).build()?;
    let done = CancellationToken::new();
    let run = job.run(done.clone(), |_| {
        done.cancel();
        async { Ok::<(), String>(()) }
    });
    run.await
}

#[quorate_testkit::test]
async fn a_new_job_waits_for_space_for_its_node() {
    let (ensemble, client) = start().await;
    let path = "/jobs/full-new";
    fill_disk(&ensemble, &client).await;

    resumes(path, run_job_once(&client, path), async { ensemble.clear_disk(1).unwrap() }).await;
}

#[quorate_testkit::test]
async fn a_job_resumes_when_its_record_fits() {
    let (_ensemble, client) = start().await;
    let path = "/jobs/full-record";
    // The history repeats the name of the replica.
    let record = serde_json::json!({ "v": 1, "due": "2020-01-01T00:00:00Z", "token": 7, "by": "x".repeat(LARGE) });
    client.create(path).data(record.to_string()).parents().await.unwrap();

    resumes(path, run_job_once(&client, path), async { _ = client.set(path, "{}").await.unwrap() }).await;
}

#[quorate_testkit::test]
async fn partitions_resume_when_the_assignment_fits() {
    let (_ensemble, client) = start().await;
    let path = "/full-partitions";
    for name in ["a", "b"] {
        let member = serde_json::json!({ "v": 1, "partitions": [name.repeat(LARGE)] });
        client.create(&format!("{path}/members/{name}")).data(member.to_string()).parents().await.unwrap();
    }
    let partitions = Partitions::new(&client, path, ["own"]).unwrap();
    let done = CancellationToken::new();
    let run = partitions.try_run(done.clone(), |_| {
        done.cancel();
        async { anyhow::Ok(()) }
    });

    resumes(path, run, async { client.delete(&format!("{path}/members/a")).await.unwrap() }).await;
}

#[quorate_testkit::test]
async fn a_rejected_change_of_health_is_written_later() {
    let (ensemble, client) = start().await;
    let instance = Instance::builder("full").id("a").address("127.0.0.1").port(8001);
    let registration = Registry::spring(&client).register(instance).await.unwrap();
    fill_disk(&ensemble, &client).await;

    registration.set_health(HealthStatus::Failing { reason: "database".into() });
    eventually("the update is rejected", async || registration.error().is_some()).await;
    ensemble.clear_disk(1).unwrap();

    eventually("the instance is down", async || {
        String::from_utf8_lossy(&client.get(registration.path()).await.unwrap().data).contains("DOWN")
    })
    .await;
}

#[quorate_testkit::test]
async fn a_mutex_is_released_on_a_full_disk() {
    let (ensemble, client) = start().await;
    let guard = quorate_recipes::Mutex::new(&client, "/lock").unwrap().lock().await.unwrap();
    fill_disk(&ensemble, &client).await;

    guard.release().await.unwrap();
}
