//! The reaper deletes the parents that locks leave behind, but never a user's data.

use std::time::Duration;

use quorate::{Client, CreateMode, Error};
use quorate_recipes::{CancellationToken, Counter, Job, Mutex, SharedValue};
use quorate_sidecar::testing::TestEnsemble;
use quorate_testkit::{timeouts, wait::eventually};

use super::support::client;

async fn fast_reaping(members: u8) -> TestEnsemble {
    let builder = TestEnsemble::builder().members(members).tick(timeouts::TICK);
    builder.settings(|settings| settings.ensemble.reap_period = Duration::from_millis(6)).start().await.unwrap()
}

/// Waits until an unused lock is reaped. Each level of its path takes one sweep, and it has more levels than a test
/// has nodes.
async fn wait_for_sweep(client: &Client) {
    let path = "/unused".repeat(70);
    Mutex::new(client, &path).unwrap().lock().await.unwrap().release().await.unwrap();
    eventually("the lock is reaped", async || client.exists("/unused").await.unwrap().is_none()).await;
}

#[quorate_testkit::test]
async fn data_in_an_implicit_parent_survives_but_an_explicit_container_is_reaped() {
    let ensemble = fast_reaping(1).await;
    let client = client(&ensemble).await;
    client.create("/explicit").mode(CreateMode::Container).await.unwrap();
    let mut guards = Vec::new();
    for path in ["/invoices/lock", "/zero", "/orders/42", "/empty", "/ids", "/explicit"] {
        guards.push(Mutex::new(&client, path).unwrap().lock().await.unwrap());
    }
    let invoices = Counter::new(&client, "/invoices").unwrap();
    let order = SharedValue::json::<String>(&client, "/orders/42").unwrap();

    invoices.add(1000).await.unwrap();
    Counter::new(&client, "/zero").unwrap().set(0).await.unwrap();
    order.set(&"paid".into()).await.unwrap();
    client.set("/empty", "").or_create().await.unwrap();
    let first = client.create("/ids/").sequential().await.unwrap();
    client.delete(&first.path).await.unwrap();
    client.set("/explicit", "data").await.unwrap();
    for guard in guards {
        guard.release().await.unwrap();
    }
    wait_for_sweep(&client).await;

    let mut remaining = client.children("/").await.unwrap().names;
    remaining.sort();
    assert_eq!(remaining, ["empty", "ids", "invoices", "orders", "zero", "zookeeper"]);
    assert_eq!(invoices.increment().await.unwrap(), 1001);
    assert_eq!(order.get().await.unwrap().as_deref(), Some("paid"));
    assert!(client.create("/ids/").sequential().await.unwrap().sequence() > first.sequence());
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn write_that_races_with_the_reaper_is_rejected_or_survives() {
    let ensemble = fast_reaping(3).await;
    let client = client(&ensemble).await;
    let write = async |writer: usize| {
        let mut acknowledged = Vec::new();
        for round in 0..30 {
            let path = format!("/{writer}-{round}");
            let child = format!("{path}/child");
            let txn = client.txn().create(&path, "").mode(CreateMode::Parent);
            txn.create(&child, "").delete(&child).commit().await.unwrap();
            match client.set(&path, "data").await {
                Ok(_) => acknowledged.push(path),
                Err(error) => assert!(matches!(error, Error::NoNode { .. }), "{error}"),
            }
        }
        acknowledged
    };

    let (first, second) = tokio::join!(write(1), write(2));
    wait_for_sweep(&client).await;

    for path in [first, second].concat() {
        assert!(client.exists(&path).await.unwrap().is_some(), "{path} was reaped with its data");
    }
}

#[quorate_testkit::test(worker_threads = 2)]
async fn update_of_an_implicit_parent_is_not_lost_to_reaping_and_another_update() {
    let ensemble = fast_reaping(1).await;
    let client = client(&ensemble).await;
    let mut guard = Some(Mutex::new(&client, "/count").unwrap().lock().await.unwrap());
    let value = SharedValue::json::<i64>(&client, "/count").unwrap();

    let updated = value.update(|count| {
        *count += 1;
        let Some(guard) = guard.take() else { return };
        let between_read_and_write = async {
            guard.release().await.unwrap();
            wait_for_sweep(&client).await;
            SharedValue::json::<i64>(&client, "/count").unwrap().update(|count| *count += 1).await.unwrap();
        };
        tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(between_read_and_write));
    });

    assert_eq!(updated.await.unwrap(), 2);
}

#[quorate_testkit::test]
async fn job_keeps_its_record_in_a_container_of_curator() {
    let ensemble = fast_reaping(1).await;
    let client = client(&ensemble).await;
    client.create("/job").mode(CreateMode::Container).await.unwrap();
    let job = Job::builder(&client, "/job").every(Duration::from_millis(50));
    let done = CancellationToken::new();
    let job = job.build().unwrap();

    let work = |_| {
        done.cancel();
        async { anyhow::Ok(()) }
    };
    job.run(done.clone(), work).await.unwrap();
    wait_for_sweep(&client).await;

    assert_eq!(job.history().await.unwrap().len(), 1);
}
