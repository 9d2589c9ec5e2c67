//! Cancel safety: a future that is dropped at any await point leaves no node behind.

use std::{
    future::{Future, poll_fn},
    pin::pin,
    task::Poll,
};

use quorate::Client;
use quorate_recipes::{Election, Mutex, RwLock, Semaphore, lock::Lock, lock_all};
use quorate_sidecar::testing::TestEnsemble;
use tokio::{runtime::Handle, sync::mpsc};

use super::support::{assert_queue_is_empty, builder, children, client, entries, in_time, patient_ensemble};

const PATH: &str = "/locks/dropped";

/// Polls a future at most `times` times and drops it. Returns its output if it completed.
pub(crate) async fn polled_at_most<T>(times: usize, future: impl Future<Output = T>) -> Option<T> {
    let mut future = pin!(future);
    let mut polls = 0;
    poll_fn(move |cx| {
        if polls == times {
            return Poll::Ready(None);
        }
        polls += 1;
        match future.as_mut().poll(cx) {
            Poll::Ready(value) => Poll::Ready(Some(value)),
            Poll::Pending if polls == times => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
        }
    })
    .await
}

/// Connects a client that runs on the test's thread, so that every round trip is an await point. With the default
/// threads, a reply can arrive during the poll that sent its request.
async fn same_thread_client(ensemble: &TestEnsemble) -> Client {
    builder(ensemble).runtime(Handle::current()).connect().await.unwrap()
}

#[quorate_testkit::test]
async fn a_lock_that_is_dropped_at_any_await_point_leaves_no_node() {
    let ensemble = patient_ensemble(1).await;
    let client = same_thread_client(&ensemble).await;
    let mutex = Mutex::new(&client, PATH).unwrap();

    for times in 0.. {
        let granted = in_time(polled_at_most(times, mutex.lock().into_future())).await;
        let is_granted = granted.is_some();
        drop(granted);
        assert_queue_is_empty(&client, PATH).await;
        if is_granted {
            assert!(times > 1, "expected more than {times} await points");
            break;
        }
    }
}

#[quorate_testkit::test]
async fn a_waiter_that_is_dropped_at_any_await_point_leaves_no_node() {
    let ensemble = patient_ensemble(1).await;
    let holder = client(&ensemble).await;
    let waiter = client(&ensemble).await;
    let guard = Mutex::new(&holder, PATH).unwrap().lock().await.unwrap();
    let mutex = Mutex::new(&waiter, PATH).unwrap();

    for times in 0.. {
        let (tell, mut told) = mpsc::channel(64);
        let lock = mutex.lock().on_event(move |event| tell.try_send(event).unwrap());
        let at_rest = async {
            told.recv().await.unwrap();
            // The session answers in order, so the waiter's requests have completed when this sync returns.
            waiter.sync(PATH).await.unwrap();
        };
        let is_at_rest = tokio::select! {
            biased;
            granted = polled_at_most(times, lock.into_future()) => {
                assert!(granted.is_none(), "another client holds the lock");
                false
            }
            () = at_rest => true,
        };
        in_time(waiter.janitor().idle()).await;
        assert_eq!(entries(&holder, PATH).await.len(), 1, "dropped after {times} polls");
        if is_at_rest {
            assert!(times > 1, "expected more than {times} await points");
            break;
        }
    }
    assert!(guard.is_held());
}

#[quorate_testkit::test]
async fn try_lock_dropped_at_any_await_point_leaves_no_node() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let mutex = Mutex::new(&client, PATH).unwrap();

    for times in 0.. {
        let tried = in_time(polled_at_most(times, mutex.try_lock())).await;
        let is_granted = tried.is_some();
        drop(tried);
        assert_queue_is_empty(&client, PATH).await;
        if is_granted {
            break;
        }
    }
}

#[quorate_testkit::test]
async fn release_dropped_at_any_await_point_still_releases() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let mutex = Mutex::new(&client, PATH).unwrap();

    for times in 0.. {
        let guard = in_time(mutex.lock().into_future()).await.unwrap();
        let released = in_time(polled_at_most(times, guard.release())).await;
        assert_queue_is_empty(&client, PATH).await;
        if let Some(released) = released {
            released.unwrap();
            break;
        }
    }
}

#[quorate_testkit::test]
async fn a_campaign_that_is_dropped_at_any_await_point_leaves_no_node() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let election = Election::builder(&client, PATH).id("a").build().unwrap();

    for times in 0.. {
        let granted = in_time(polled_at_most(times, election.campaign())).await;
        let is_granted = granted.is_some();
        drop(granted);
        assert_queue_is_empty(&client, PATH).await;
        assert!(!election.is_leader());
        if is_granted {
            break;
        }
    }
}

/// What happens to a request that is not dropped.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Outcome {
    Granted,
    Waiting,
}

/// Drops the request after each number of polls, until it is granted or has nothing left to do but wait. Each time, the
/// children of `parents` must return to what they were.
async fn drop_at_each_await<G: Send + 'static>(
    client: &Client,
    parents: &[&str],
    expected: Outcome,
    request: impl Fn() -> Lock<G>,
) {
    let nodes = async || {
        in_time(client.janitor().idle()).await;
        futures_util::future::join_all(parents.iter().map(|parent| children(client, parent))).await
    };
    let before = nodes().await;
    for times in 0.. {
        let (sender, mut events) = mpsc::channel(64);
        let request = request().on_event(move |event| sender.try_send(event).unwrap());
        let waiting = async {
            events.recv().await.unwrap();
            client.sync("/").await.unwrap();
        };
        let outcome = tokio::select! {
            biased;
            granted = polled_at_most(times, request.into_future()) => granted.map(Result::unwrap).map(|_| Outcome::Granted),
            () = waiting => Some(Outcome::Waiting),
        };
        assert_eq!(nodes().await, before, "dropped after {times} polls");
        if let Some(outcome) = outcome {
            assert_eq!(outcome, expected);
            return assert!(times > 1, "expected more than {times} await points");
        }
    }
}

#[quorate_testkit::test]
async fn readers_and_writers_that_are_dropped_at_any_await_point_leave_no_node() {
    let ensemble = patient_ensemble(1).await;
    let client = same_thread_client(&ensemble).await;
    let lock = RwLock::new(&client, PATH).unwrap();

    for expected in [Outcome::Granted, Outcome::Waiting] {
        let _guard = if expected == Outcome::Waiting { Some(lock.write().await.unwrap()) } else { None };
        drop_at_each_await(&client, &[PATH], expected, || lock.read()).await;
        drop_at_each_await(&client, &[PATH], expected, || lock.write()).await;
    }
}

#[quorate_testkit::test]
async fn a_downgrade_that_is_dropped_at_any_await_point_leaves_no_node() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let lock = RwLock::new(&client, PATH).unwrap();

    for times in 0.. {
        let writer = lock.write().await.unwrap();
        let is_done = in_time(polled_at_most(times, writer.downgrade())).await.map(Result::unwrap).is_some();
        assert_queue_is_empty(&client, PATH).await;
        if is_done {
            break;
        }
    }
}

#[quorate_testkit::test]
async fn a_request_for_permits_that_is_dropped_at_any_await_point_leaves_no_node() {
    let ensemble = patient_ensemble(1).await;
    let client = same_thread_client(&ensemble).await;
    let semaphore = Semaphore::new(&client, PATH, 3).unwrap();
    let parents = ["/locks/dropped/locks", "/locks/dropped/leases"];

    drop_at_each_await(&client, &parents, Outcome::Granted, || semaphore.acquire(2)).await;
    let _held = semaphore.acquire(2).await.unwrap();
    drop_at_each_await(&client, &parents, Outcome::Waiting, || semaphore.acquire(2)).await;
}

#[quorate_testkit::test]
async fn a_request_for_several_locks_that_is_dropped_at_any_await_point_leaves_no_node() {
    let ensemble = patient_ensemble(1).await;
    let client = same_thread_client(&ensemble).await;
    let paths = ["/locks/a", "/locks/b"];
    let mutexes = paths.map(|path| Mutex::new(&client, path).unwrap());

    drop_at_each_await(&client, &paths, Outcome::Granted, || lock_all(&mutexes)).await;
    let _held = mutexes[1].lock().await.unwrap();
    drop_at_each_await(&client, &paths, Outcome::Waiting, || lock_all(&mutexes)).await;
}
