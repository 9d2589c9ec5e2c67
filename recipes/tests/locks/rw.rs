//! The read-write lock.

use std::time::Duration;

use quorate_recipes::{Error, LostReason, Mutex, RwLock};

use super::support::{Waiter, assert_queue_is_empty, children, client, expire, in_time, patient_ensemble};

const PATH: &str = "/locks/catalog";

#[quorate_testkit::test]
async fn readers_share_and_a_waiting_writer_blocks_later_readers() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let lock = RwLock::new(&client, PATH).unwrap();
    let first = lock.read().await.unwrap();
    let second = lock.try_read().await.unwrap().unwrap();
    assert!(lock.try_write().await.unwrap().is_none());
    assert!(Mutex::new(&client, PATH).unwrap().try_lock().await.unwrap().is_none());

    let mut writer = Waiter::of(lock.write()).await;
    assert!(lock.try_read().await.unwrap().is_none());
    let late = [Waiter::of(lock.read()).await, Waiter::of(lock.read()).await];

    // The writer's direct predecessor leaves, and it still waits for the first reader.
    second.release().await.unwrap();
    in_time(writer.events.recv()).await.unwrap();
    assert!(!writer.task.is_finished());
    let last_token = first.token();
    first.release().await.unwrap();
    let (writer, _) = writer.granted().await;
    assert!(writer.token() > last_token && late.iter().all(|reader| !reader.task.is_finished()));

    writer.release().await.unwrap();
    let readers = futures_util::future::join_all(late.map(Waiter::granted)).await;
    assert!(readers.iter().all(|(reader, _)| reader.is_held()));
}

#[quorate_testkit::test]
async fn a_downgrade_admits_the_readers_behind_it_but_no_writer() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let lock = RwLock::new(&client, PATH).unwrap();
    let writing = lock.write().await.unwrap();
    let token = writing.token();
    let fenced = writing.fenced();
    let reader = Waiter::of(lock.read()).await;
    let mut writer = Waiter::of(lock.write()).await;

    let reading = writing.downgrade().await.unwrap();

    assert!(reading.path().ends_with("__READ__0000000000__lock__0000000000"), "{}", reading.path());
    assert_eq!(reading.token(), token);
    assert!(matches!(fenced.create("/stale", "").await, Err(Error::Released { .. })));
    reader.granted().await.0.release().await.unwrap();
    in_time(writer.events.recv()).await.unwrap();
    reading.verify().await.unwrap();
    assert!(!writer.task.is_finished());

    reading.release().await.unwrap();
    assert!(writer.granted().await.0.token() > token);
    assert_queue_is_empty(&client, PATH).await;
}

#[quorate_testkit::test]
async fn a_writer_that_has_lost_the_lock_cannot_downgrade() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let lock = RwLock::new(&client, PATH).unwrap();

    let writing = lock.write().await.unwrap();
    client.delete(writing.path()).await.unwrap();
    assert!(matches!(writing.downgrade().await, Err(Error::Lost { reason: LostReason::NodeDeleted, .. })));
    assert_queue_is_empty(&client, PATH).await;

    let writing = lock.write().await.unwrap();
    expire(&ensemble, &client).await;
    assert!(matches!(in_time(writing.downgrade()).await, Err(Error::Lost { .. })));
    assert_queue_is_empty(&client, PATH).await;
}

#[quorate_testkit::test]
async fn a_reader_that_loses_its_session_is_notified_and_frees_the_lock() {
    let ensemble = patient_ensemble(1).await;
    let one = client(&ensemble).await;
    let other = client(&ensemble).await;
    let reading = RwLock::new(&one, PATH).unwrap().read().await.unwrap();
    let lock = RwLock::new(&other, PATH).unwrap();
    assert!(matches!(lock.write().timeout(Duration::from_millis(20)).await, Err(Error::Timeout { .. })));
    let writer = Waiter::of(lock.write()).await;

    expire(&ensemble, &one).await;

    in_time(reading.lost()).await;
    let _writing = writer.granted().await;
    assert_eq!(children(&other, PATH).await.len(), 1);
}
