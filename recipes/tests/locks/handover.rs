//! Within a session, a mutex passes to the next waiter without a commit. These tests pause the member to prevent one.

use std::{pin::Pin, time::Duration};

use futures_util::{FutureExt, poll};
use quorate::{Client, LostReason};
use quorate_recipes::{Error, HoldState, LockGuard, Locks, Mutex, RwLock};
use quorate_sidecar::testing::TestEnsemble;
use tokio::sync::oneshot;

use super::support::{
    PATIENCE, Waiter, assert_queue_is_empty, children, client, entries, eventually, in_time, patient_ensemble, reaches,
};

const PATH: &str = "/locks/key";

type Request = Pin<Box<dyn Future<Output = quorate_recipes::Result<LockGuard>> + Send>>;

async fn hold(client: &Client) -> LockGuard {
    in_time(Mutex::new(client, PATH).unwrap().lock().into_future()).await.unwrap()
}

/// Returns a request that is waiting in the queue. A handover completes it at its next poll.
async fn queued(client: &Client) -> Request {
    let (tell, told) = oneshot::channel();
    let tell = parking_lot::Mutex::new(Some(tell));
    let lock = Mutex::new(client, PATH).unwrap().lock().on_event(move |_| _ = tell.lock().take().map(|it| it.send(())));
    let mut request: Request = Box::pin(lock.into_future());
    tokio::select! {
        biased;
        result = &mut request => panic!("the request did not wait: {result:?}"),
        _ = in_time(told) => request,
    }
}

/// Starts a release without waiting for its confirmation.
fn start_release(guard: LockGuard) {
    let mut release = Box::pin(guard.release());
    if (&mut release).now_or_never().is_none() {
        tokio::spawn(release);
    }
}

async fn setup() -> (TestEnsemble, Client) {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    (ensemble, client)
}

#[quorate_testkit::test]
async fn waiters_of_one_session_get_the_lock_in_order_without_a_commit() {
    let (mut ensemble, client) = setup().await;
    let mut guard = hold(&client).await;
    let mut waiters = vec![queued(&client).await, queued(&client).await, queued(&client).await];
    ensemble.pause(1).await.unwrap();

    while !waiters.is_empty() {
        let token = guard.token();
        start_release(guard);
        guard = waiters.remove(0).now_or_never().expect("the next waiter is granted").unwrap();

        assert!(guard.token() > token);
        assert!(waiters.iter_mut().all(|later| later.now_or_never().is_none()));
    }

    ensemble.resume(1).unwrap();
    in_time(guard.verify()).await.unwrap();
    assert_eq!(entries(&client, PATH).await.len(), 1);
    guard.release().await.unwrap();
    assert_queue_is_empty(&client, PATH).await;
}

#[quorate_testkit::test]
async fn run_hands_over_only_after_work_that_returned_ok() {
    for ending in ["ok", "error", "panic", "timeout"] {
        let (mut ensemble, client) = setup().await;
        let limit = if ending == "timeout" { Duration::from_secs(1) } else { PATIENCE };
        let locks = Locks::new(&client, "/locks").unwrap().wait(PATIENCE).run_within(limit);
        let first = hold(&client).await;
        let (finish, finished) = oneshot::channel();
        let (start, started) = oneshot::channel();
        let mut run = locks.run("key", move |_| async move {
            start.send(()).unwrap();
            finished.await?;
            match ending {
                "ok" => Ok(()),
                "error" => anyhow::bail!("rejected"),
                "panic" => panic!("expected"),
                _ => std::future::pending().await,
            }
        });
        let mut waiter = None;
        let prepare = async {
            eventually("the run is queued", async || entries(&client, PATH).await.len() == 2).await;
            waiter = Some(queued(&client).await);
            first.release().await.unwrap();
            started.await.unwrap();
            ensemble.pause(1).await.unwrap();
            finish.send(()).unwrap();
        };
        let (result, ()) = in_time(async { tokio::join!(&mut run, prepare) }).await;
        let mut waiter = waiter.unwrap();

        assert_eq!(result.is_ok(), ending == "ok");
        let early = (&mut waiter).now_or_never();
        assert_eq!(early.is_some(), ending == "ok", "{ending}");
        ensemble.resume(1).unwrap();
        if early.is_none() {
            drop(in_time(waiter).await.unwrap());
        }
    }
}

#[quorate_testkit::test]
async fn dropped_guard_does_not_hand_over() {
    let (mut ensemble, client) = setup().await;
    let guard = hold(&client).await;
    let mut waiter = queued(&client).await;
    ensemble.pause(1).await.unwrap();

    drop(guard);

    assert!(poll!(&mut waiter).is_pending());
    ensemble.resume(1).unwrap();
    drop(in_time(waiter).await.unwrap());
}

#[quorate_testkit::test]
async fn waiter_does_not_overtake_another_session() {
    let (ensemble, ours) = setup().await;
    let guard = hold(&ours).await;
    let other = Waiter::queued(&client(&ensemble).await, PATH).await;
    let mut waiter = queued(&ours).await;

    guard.release().await.unwrap();

    let (between, _) = other.granted().await;
    assert!(poll!(&mut waiter).is_pending());
    between.release().await.unwrap();
    drop(in_time(waiter).await.unwrap());
}

/// The waiter's sequence numbers follow the evicted holder's, because the counter has started again.
#[quorate_testkit::test]
async fn evicted_holder_does_not_wake_a_waiter_of_the_recreated_queue() {
    let (ensemble, ours) = setup().await;
    let other = client(&ensemble).await;
    let evicted = hold(&ours).await;
    for name in children(&other, PATH).await {
        other.delete(&format!("{PATH}/{name}")).await.ok();
    }
    other.delete(PATH).await.ok();
    let holder = hold(&other).await;
    let mut waiter = queued(&ours).await;

    evicted.release().await.unwrap_err();

    assert!(poll!(&mut waiter).is_pending());
    holder.release().await.unwrap();
    drop(in_time(waiter).await.unwrap());
}

#[quorate_testkit::test]
async fn reader_does_not_hand_over_past_another_reader() {
    let (_ensemble, client) = setup().await;
    let lock = RwLock::new(&client, PATH).unwrap();
    let first = lock.read().await.unwrap();
    let second = lock.read().await.unwrap();
    let mut waiter = queued(&client).await;

    second.release().await.unwrap();

    assert!(poll!(&mut waiter).is_pending());
    first.release().await.unwrap();
    drop(in_time(waiter).await.unwrap());
}

#[quorate_testkit::test]
async fn successor_reads_a_write_that_the_holder_did_not_await() {
    let (mut ensemble, client) = setup().await;
    client.create("/value").data("old").await.unwrap();
    let guard = hold(&client).await;
    let waiter = queued(&client).await;
    ensemble.pause(1).await.unwrap();
    let mut write = client.set("/value", "new").into_future();
    assert!(poll!(&mut write).is_pending());

    start_release(guard);
    let _successor = waiter.now_or_never().unwrap().unwrap();
    let mut read = client.get("/value").into_future();
    assert!(poll!(&mut read).is_pending());
    ensemble.resume(1).unwrap();

    assert_eq!(in_time(read).await.unwrap().data, "new");
}

#[quorate_testkit::test]
async fn disconnected_holder_does_not_hand_over() {
    let (mut ensemble, client) = setup().await;
    let guard = hold(&client).await;
    let mut waiter = queued(&client).await;
    ensemble.kill(1);
    reaches(&mut guard.watch_state(), |state| matches!(state, HoldState::Suspended { .. })).await;

    start_release(guard);

    assert!(poll!(&mut waiter).is_pending());
    ensemble.restart(1).await.unwrap();
    drop(in_time(waiter).await.unwrap());
}

#[quorate_testkit::test]
async fn successor_notices_its_eviction_and_cannot_write() {
    let (ensemble, ours) = setup().await;
    let operator = client(&ensemble).await;
    let guard = hold(&ours).await;
    let waiter = queued(&ours).await;
    start_release(guard);
    let successor = waiter.now_or_never().unwrap().unwrap();

    operator.delete(successor.path()).await.unwrap();

    assert!(matches!(successor.fenced().create("/late", "").await, Err(Error::Lost { .. })));
    assert_eq!(in_time(successor.lost()).await, LostReason::NodeDeleted);
}

/// A full disk rejects the holder's last write, and with it the release that follows in the same frame.
#[quorate_testkit::test]
async fn rejected_release_is_retried_and_lets_nobody_past_the_successor() {
    let (ensemble, ours) = setup().await;
    let guard = hold(&ours).await;
    let waiter = queued(&ours).await;
    let other = Waiter::queued(&client(&ensemble).await, PATH).await;
    ensemble.fill_disk(1).unwrap();
    eventually("a full disk", async || matches!(ours.create("/probe").await, Err(quorate::Error::DiskFull))).await;

    let release = ours.pipeline(async { tokio::join!(ours.create("/last").into_future(), guard.release()) });
    let ((_, released), successor) = in_time(async { tokio::join!(release, waiter) }).await;

    assert!(matches!(released, Err(Error::Client(quorate::Error::DiskFull))), "{released:?}");
    let successor = successor.unwrap();
    eventually("the retry", async || entries(&ours, PATH).await.len() == 2).await;
    assert!(successor.is_held() && !other.task.is_finished());
    successor.release().await.unwrap();
    drop(other.granted().await);
}

/// The client sends nothing while its member is down, so both requests are cancelled in the outbox.
#[quorate_testkit::test]
async fn only_a_release_is_sent_after_its_caller_has_cancelled() {
    let mut ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    client.create("/door-lock-1").await.unwrap();
    let guard = hold(&client).await;
    let node = guard.path().to_owned();
    ensemble.kill(1);
    reaches(&mut guard.watch_state(), |state| matches!(state, HoldState::Suspended { .. })).await;

    assert!(client.txn().delete("/door-lock-1").commit().now_or_never().is_none());
    assert!(quorate::internal::leave(&client, &node).now_or_never().is_none());

    ensemble.restart(1).await.unwrap();
    assert!(client.exists("/door-lock-1").linearizable().await.unwrap().is_some());
    assert!(client.exists(&node).await.unwrap().is_none());
}
