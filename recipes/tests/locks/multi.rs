//! Acquiring several locks together.

use std::time::Duration;

use quorate::Client;
use quorate_recipes::{Error, LostReason, Mutex, lock::WaitEvent, lock_all, try_lock_all};

use super::support::{Waiter, assert_queue_is_empty, client, expire, in_time, patient_ensemble};

fn mutexes(client: &Client) -> [Mutex; 2] {
    ["/locks/a", "/locks/b"].map(|path| Mutex::new(client, path).unwrap())
}

#[tokio::test]
async fn opposite_orders_and_repeated_paths_do_not_deadlock() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let [a, b] = mutexes(&client);
    let transfer = async |from: &Mutex, to: &Mutex| {
        for _ in 0..10 {
            let guard = lock_all([from, to]).await.unwrap();
            assert_eq!(guard.token_of(to), to.holder().await.unwrap().map(|holder| holder.token));
            guard.release().await.unwrap();
        }
    };

    in_time(async { tokio::join!(transfer(&a, &b), transfer(&b, &a), transfer(&a, &a)) }).await;
}

#[tokio::test]
async fn a_request_that_fails_keeps_nothing() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let [a, b] = mutexes(&client);
    let _held = b.lock().await.unwrap();

    assert!(try_lock_all([&a, &b]).await.unwrap().is_none());
    assert!(a.holder().await.unwrap().is_none());
    assert!(matches!(lock_all([&a, &b]).timeout(Duration::from_millis(50)).await, Err(Error::Timeout { .. })));
    assert_queue_is_empty(&client, a.path()).await;

    let elsewhere = Mutex::new(&client.namespace("other").unwrap(), a.path()).unwrap();
    for invalid in [lock_all([]).await, lock_all([&a, &elsewhere]).await] {
        assert!(matches!(invalid, Err(Error::Client(quorate::Error::BadArguments { .. }))), "{invalid:?}");
    }
}

#[tokio::test]
async fn losing_one_lock_ends_the_hold_and_fences_its_writes() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let [a, b] = mutexes(&client);

    for writes in [true, false] {
        let guard = in_time(lock_all([&a, &b]).into_future()).await.unwrap();
        guard.fenced().create(format!("/{writes}"), "").await.unwrap();
        client.delete(&b.holder().await.unwrap().unwrap().path).await.unwrap();

        if writes {
            assert!(matches!(guard.fenced().create("/stale", "").await, Err(Error::Lost { .. })));
        }
        assert_eq!(in_time(guard.lost()).await, LostReason::NodeDeleted);
        assert!(a.holder().await.unwrap().is_some(), "the other lock is kept until the guard is dropped");
        assert!(matches!(guard.release().await, Err(Error::Lost { path, .. }) if path.starts_with(b.path())));
        assert_queue_is_empty(&client, a.path()).await;
    }
}

#[tokio::test]
async fn a_request_starts_over_if_it_loses_a_lock_while_it_waits() {
    let ensemble = patient_ensemble(1).await;
    let one = client(&ensemble).await;
    let other = client(&ensemble).await;
    let held = mutexes(&one)[1].lock().await.unwrap();
    let mut waiter = Waiter::of(lock_all(&mutexes(&other))).await;

    expire(&ensemble, &other).await;
    while !matches!(in_time(waiter.events.recv()).await.unwrap(), WaitEvent::Requeued { .. }) {}
    held.release().await.unwrap();

    waiter.granted().await.0.verify().await.unwrap();
}
