//! The semaphore.

use std::{
    future::pending,
    ops::Deref,
    sync::atomic::{AtomicUsize, Ordering},
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use quorate_recipes::{Election, Error, Hold, LockError, LostReason, Mutex, RwLock, Semaphore, lock::WaitEvent};
use tokio::{sync::oneshot, time::sleep};

use super::support::{PATIENCE, Waiter, assert_queue_is_empty, children, client, expire, in_time, patient_ensemble};

const PATH: &str = "/locks/exports";
const LEASES: &str = "/locks/exports/leases";

#[quorate_testkit::test]
async fn a_large_request_gets_all_its_permits_before_a_later_small_one() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let semaphore = Semaphore::new(&client, PATH, 3).unwrap();
    let first = semaphore.acquire(1).await.unwrap();
    let second = semaphore.acquire(1).await.unwrap();

    let mut large = Waiter::of(semaphore.acquire(3)).await;
    assert!(semaphore.try_acquire(1).await.unwrap().is_none(), "the free permit is the waiter's");
    let small = Waiter::of(semaphore.acquire(1)).await;
    second.release().await.unwrap();
    in_time(large.events.recv()).await.unwrap();
    assert!(!large.task.is_finished() && !small.task.is_finished());

    first.release().await.unwrap();
    let (large, _) = large.granted().await;
    assert!(!small.task.is_finished());
    let token = large.token();
    large.release().await.unwrap();
    assert!(small.granted().await.0.token() > token);
    assert_queue_is_empty(&client, LEASES).await;
    assert_queue_is_empty(&client, "/locks/exports/locks").await;
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn concurrent_requests_never_exceed_the_limit_or_deadlock() {
    let ensemble = patient_ensemble(3).await;
    let in_use = AtomicUsize::new(0);
    let work = async |count: usize| {
        let client = client(&ensemble).await;
        let semaphore = Semaphore::new(&client, PATH, 4).unwrap();
        for _ in 0..10 {
            let guard = semaphore.acquire(count).await.unwrap();
            assert!(in_use.fetch_add(count, Ordering::SeqCst) + count <= 4);
            guard.verify().await.unwrap();
            in_use.fetch_sub(count, Ordering::SeqCst);
        }
    };

    in_time(join_all([1, 1, 2, 3, 3].map(work))).await;
}

#[quorate_testkit::test]
async fn concurrent_attempts_get_exactly_the_free_permits() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let semaphore = Semaphore::new(&client, PATH, 3).unwrap();

    let attempts = in_time(join_all((0..8).map(|_| semaphore.try_acquire(1)))).await;

    assert_eq!(attempts.iter().filter(|attempt| matches!(attempt, Ok(Some(_)))).count(), 3);
    assert_eq!(children(&client, LEASES).await.len(), 3);
}

#[quorate_testkit::test]
async fn losing_any_permit_loses_all_of_them() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let guard = Semaphore::new(&client, PATH, 3).unwrap().acquire(3).await.unwrap();

    client.delete(&format!("{LEASES}/{}", children(&client, LEASES).await[1])).await.unwrap();

    assert_eq!(in_time(guard.lost()).await, LostReason::NodeDeleted);
    super::support::eventually("the others are deleted", async || children(&client, LEASES).await.is_empty()).await;
}

#[quorate_testkit::test]
async fn fenced_writes_and_verify_check_every_permit() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    client.create("/result").data("old").await.unwrap();
    let semaphore = Semaphore::new(&client, PATH, 3).unwrap();

    for is_write in [true, false] {
        let guard = semaphore.acquire(3).await.unwrap();
        let last = format!("{LEASES}/{}", children(&client, LEASES).await.iter().max().unwrap());
        assert_ne!(last, guard.path());

        // The session orders the two requests, so the check is sent before any notification can arrive.
        let check = async {
            if is_write { guard.fenced().set("/result", "new").await.map(drop) } else { guard.verify().await }
        };
        let (deleted, checked) = tokio::join!(biased; client.delete(&last).into_future(), check);

        deleted.unwrap();
        assert!(matches!(checked, Err(Error::Lost { reason: LostReason::NodeDeleted, .. })), "{checked:?}");
        assert_eq!(client.get("/result").await.unwrap().data, "old");
    }
}

#[quorate_testkit::test]
async fn a_waiter_outlasts_its_session_and_a_timeout_leaves_no_permit() {
    let ensemble = patient_ensemble(1).await;
    let one = client(&ensemble).await;
    let other = client(&ensemble).await;
    let held = Semaphore::new(&one, PATH, 2).unwrap().acquire(1).await.unwrap();
    let semaphore = Semaphore::new(&other, PATH, 2).unwrap();
    let late = semaphore.acquire(2).timeout(Duration::from_millis(50)).await;
    assert!(matches!(late, Err(Error::Timeout { path, .. }) if path == PATH));
    in_time(other.janitor().idle()).await;
    assert_eq!(children(&one, LEASES).await.len(), 1);

    let mut waiter = Waiter::of(semaphore.acquire(2)).await;
    expire(&ensemble, &other).await;
    while !matches!(in_time(waiter.events.recv()).await.unwrap(), WaitEvent::Requeued { .. }) {}
    held.release().await.unwrap();

    waiter.granted().await.0.verify().await.unwrap();
}

#[quorate_testkit::test]
async fn counts_that_can_never_be_granted_are_rejected() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    assert!(Semaphore::new(&client, PATH, 0).is_err() && Semaphore::new(&client, "exports", 1).is_err());

    for (limit, count) in [(3, 0), (3, 4), (usize::MAX, 1001)] {
        let error = Semaphore::new(&client, PATH, limit).unwrap().acquire(count).await.unwrap_err();
        assert!(error.to_string().contains(&format!("cannot acquire {count} permits of {PATH}")), "{error}");
    }
}

#[quorate_testkit::test]
async fn waiters_report_consecutive_positions() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let semaphore = Semaphore::new(&client, PATH, 1).unwrap();
    let _held = semaphore.acquire(1).await.unwrap();

    let mut waiters = Vec::new();
    for expected in 1..=3 {
        let (report, position) = tokio::sync::watch::channel(0);
        waiters.push(Waiter::of(semaphore.acquire(1).on_position(move |at| _ = report.send_replace(at))).await);
        assert_eq!(*position.borrow(), expected);
    }
}

#[quorate_testkit::test]
async fn run_keeps_its_permits_until_the_work_of_a_dropped_caller_has_finished() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let semaphore = Semaphore::new(&client, PATH, 3).unwrap().wait(Duration::from_millis(200));
    let (start, started) = oneshot::channel();
    let (finish, finished) = oneshot::channel();
    let caller = tokio::spawn(semaphore.run(2, async |_permits| {
        start.send(()).unwrap();
        anyhow::Ok(finished.await?)
    }));
    in_time(started).await.unwrap();

    caller.abort();
    sleep(Duration::from_secs(1)).await;

    for semaphore in [semaphore.clone(), semaphore.clone().wait(Duration::ZERO)] {
        let full: LockError = semaphore.run(2, async |_| Ok(())).await.unwrap_err();
        assert!(matches!(full, LockError::Full { limit: 3, .. }) && full.is_retryable(), "{full:?}");
        semaphore.run(1, async |_| anyhow::Ok(())).await.unwrap();
    }
    finish.send(()).expect("the work is still running");
    semaphore.wait(PATIENCE).run(3, async |_| anyhow::Ok(())).await.unwrap();
    assert_queue_is_empty(&client, LEASES).await;
}

#[quorate_testkit::test]
async fn permits_of_interrupted_work_are_released_after_the_delay() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let delay = Duration::from_secs(2);
    let semaphore = Semaphore::new(&client, PATH, 1).unwrap().run_within(Duration::from_millis(10));
    let began = Instant::now();

    let interrupted = semaphore.clone().release_delay(delay).run(1, |_| pending::<Result<(), LockError>>()).await;

    assert!(matches!(interrupted, Err(LockError::Interrupted { .. })), "{interrupted:?}");
    let _next = in_time(semaphore.acquire(1).into_future()).await.unwrap();
    assert!(began.elapsed() >= delay);
}

#[quorate_testkit::test]
async fn run_rejects_more_permits_than_the_limit() {
    let ensemble = patient_ensemble(1).await;
    let semaphore = Semaphore::new(&client(&ensemble).await, PATH, 2).unwrap();

    let result = semaphore.run(3, async |_| Ok(())).await;

    assert!(matches!(result, Err(LockError::Rejected { .. })), "{result:?}");
}

#[quorate_testkit::test]
async fn semaphore_and_other_recipes_at_one_path_hold_together_in_either_order() {
    let ensemble = patient_ensemble(1).await;
    let other = client(&ensemble).await;
    let semaphore = Semaphore::new(&client(&ensemble).await, PATH, 1).unwrap();
    let mutex = Mutex::new(&other, PATH).unwrap();
    let rw_lock = RwLock::new(&other, PATH).unwrap();
    let election = Election::builder(&other, PATH).build().unwrap();

    assert_holds_next_to(&semaphore, async || mutex.lock().await.unwrap()).await;
    assert_holds_next_to(&semaphore, async || rw_lock.read().await.unwrap()).await;
    assert_holds_next_to(&semaphore, async || rw_lock.write().await.unwrap()).await;
    assert_holds_next_to(&semaphore, async || election.campaign().await.unwrap()).await;
}

/// Acquires the other recipe before the only permit, and then again after it.
async fn assert_holds_next_to<G: Deref<Target = Hold>>(semaphore: &Semaphore, acquire: impl AsyncFn() -> G) {
    let earlier = in_time(acquire()).await;
    let permit = semaphore.try_acquire(1).await.unwrap().expect("the other holder takes no permit");
    earlier.verify().await.unwrap();
    drop(earlier);

    let later = in_time(acquire()).await;
    later.verify().await.unwrap();
    permit.verify().await.unwrap();
    assert!(semaphore.try_acquire(1).await.unwrap().is_none());
    permit.release().await.unwrap();
}
