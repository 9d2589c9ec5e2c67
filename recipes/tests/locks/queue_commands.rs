//! A lock takes one write to join its queue and one to leave it.

use futures_util::future::try_join_all;
use quorate::Client;
use quorate_recipes::{LockError, Locks, Mutex};
use quorate_sidecar::testing::TestEnsemble;

use super::support::{PATIENCE, assert_queue_is_empty, client, in_time, patient_ensemble, zxid};

/// Returns the number of writes during `work`, including the releases that it leaves to the background.
async fn writes(ensemble: &TestEnsemble, client: &Client, work: impl Future<Output = ()>) -> u64 {
    let before = zxid(ensemble);
    in_time(work).await;
    in_time(client.janitor().idle()).await;
    zxid(ensemble) - before
}

async fn lock_and_release(client: &Client, path: &str) {
    Mutex::new(client, path).unwrap().lock().await.unwrap().release().await.unwrap();
}

#[quorate_testkit::test]
async fn lock_with_missing_ancestors_takes_two_writes() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let mutex = |root| Mutex::new(&client, format!("/{root}/shop/orders")).unwrap();

    let released = writes(&ensemble, &client, lock_and_release(&client, "/released/shop/orders")).await;
    let dropped = writes(&ensemble, &client, async { drop(mutex("dropped").lock().await.unwrap()) }).await;
    let tried = writes(&ensemble, &client, async { drop(mutex("tried").try_lock().await.unwrap().unwrap()) }).await;

    assert_eq!([released, dropped, tried], [2; 3]);
    for root in ["released", "dropped", "tried"] {
        assert_queue_is_empty(&client, &format!("/{root}/shop/orders")).await;
    }
}

#[quorate_testkit::test]
async fn burst_takes_two_writes_per_request_whether_or_not_its_root_exists() {
    const REQUESTS: u64 = 200;
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    client.create("/existing/shop/orders").parents().await.unwrap();

    for root in ["/existing/shop/orders", "/missing/shop/orders"] {
        let locks = Locks::new(&client, root).unwrap().wait(PATIENCE).run_within(PATIENCE);
        let requests = (0..REQUESTS).map(|key| locks.run(key, |_| async { Ok::<_, LockError>(()) }));
        let burst = async { drop(try_join_all(requests).await.unwrap()) };

        assert_eq!(writes(&ensemble, &client, burst).await, 2 * REQUESTS, "{root}");
    }
}

#[quorate_testkit::test]
async fn lock_works_with_more_missing_ancestors_than_the_server_creates() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let path = "/deep".repeat(12);

    let guard = Mutex::new(&client, &path).unwrap().try_lock().await.unwrap().unwrap();
    assert!(Mutex::new(&client, &path).unwrap().try_lock().await.unwrap().is_none());
    guard.release().await.unwrap();

    assert_queue_is_empty(&client, &path).await;
}

#[quorate_testkit::test]
async fn try_lock_after_a_dropped_guard_finds_the_lock_free() {
    let ensemble = patient_ensemble(1).await;
    let mutex = Mutex::new(&client(&ensemble).await, "/lock").unwrap();

    for round in 0..50 {
        assert!(mutex.try_lock().await.unwrap().is_some(), "round {round}");
    }
}
