//! How a wait ends: a busy lock or an unavailable ensemble, and callers that stop polling.

use std::{pin::pin, time::Duration};

use futures_util::{FutureExt, poll};
use quorate::Client;
use quorate_recipes::{Election, Error, Keys, LockError, Locks, RwLock, Semaphore, lock_all};
use quorate_sidecar::testing::free_port;

use super::support::{client, distant_client, entries, eventually, in_time, patient_ensemble};

const ROUND_TRIP: Duration = Duration::from_millis(60);
const SHORT: Duration = Duration::from_millis(1);

fn locks(client: &Client) -> Locks {
    Locks::new(client, "/locks/deadlines").unwrap()
}

/// Requests one of each recipe, and returns its guard.
async fn try_each(client: &Client, wait: Duration) -> [Result<Option<Box<dyn Send>>, Error>; 5] {
    fn boxed<G: Send + 'static>(result: Result<Option<G>, Error>) -> Result<Option<Box<dyn Send>>, Error> {
        Ok(result?.map(|guard| Box::new(guard) as Box<dyn Send>))
    }
    let [a, b, c] = ["a", "b", "c"].map(|key| locks(client).mutex(key));
    let election = Election::builder(client, "/election").build().unwrap();
    [
        boxed(a.lock().try_for(wait).await),
        boxed(lock_all([&b, &c]).try_for(wait).await),
        boxed(RwLock::new(client, "/rw").unwrap().write().try_for(wait).await),
        boxed(Semaphore::new(client, "/permits", 1).unwrap().acquire(1).try_for(wait).await),
        boxed(election.enter().try_for(wait).await),
    ]
}

#[quorate_testkit::test]
async fn wait_that_is_shorter_than_a_round_trip_is_decided_by_the_ensemble() {
    let ensemble = patient_ensemble(1).await;
    let (client, _link, _proxy) = distant_client(&ensemble, ROUND_TRIP).await;

    let _guards = try_each(&client, SHORT).await.map(|free| free.unwrap().expect("it is free"));

    for wait in [Duration::ZERO, SHORT] {
        assert!(try_each(&client, wait).await.into_iter().all(|held| held.unwrap().is_none()), "{wait:?}");
        let locks = locks(&client).wait(wait);
        for keys in [Keys::from("a"), Keys::all(["0", "c"])] {
            let result = locks.run(keys, async |_| Ok(())).await;
            assert!(matches!(result, Err(LockError::Busy { .. })), "{result:?}");
        }
        locks.run("free", async |_| anyhow::Ok(())).await.unwrap();
    }
    let strict = locks(&client).mutex("strict").lock().timeout(SHORT).await;
    assert!(matches!(strict, Err(Error::Timeout { after: SHORT, .. })), "{strict:?}");
}

#[quorate_testkit::test]
async fn wait_without_a_reply_is_an_error() {
    let down = Client::builder(format!("http://127.0.0.1:{}", free_port())).build().unwrap();
    for result in try_each(&down, SHORT).await {
        assert!(matches!(result, Err(Error::Client(quorate::Error::Timeout { op: "try_for", after: SHORT, .. }))));
    }

    let ensemble = patient_ensemble(1).await;
    let (client, link, _proxy) = distant_client(&ensemble, Duration::ZERO).await;
    link.change(|faults| faults.is_cut = true);
    let result = in_time(locks(&client).mutex("a").lock().try_for(SHORT)).await;
    assert!(matches!(result, Err(Error::Client(quorate::Error::Timeout { .. }))), "{result:?}");
    link.change(|faults| faults.is_cut = false);
}

#[quorate_testkit::test]
async fn wait_that_is_not_polled_leaves_the_queue_and_then_takes_only_a_free_lock() {
    let ensemble = patient_ensemble(1).await;
    let other = client(&ensemble).await;
    let (client, _link, _proxy) = distant_client(&ensemble, ROUND_TRIP).await;
    let ours = locks(&client).wait(Duration::from_secs(1));
    let run = |keys| ours.run(keys, async |_| anyhow::Ok(())).map(|result| result.is_ok()).boxed();
    let guard = |key| ours.mutex(key).lock().timeout(Duration::from_secs(1)).into_future();
    let calls = [
        ("free", run(Keys::from("free")), true),
        ("taken", run(Keys::from("taken")), false),
        ("two", run(Keys::all(["one", "two"])), true),
        ("guard", guard("guard").map(|result| result.is_ok()).boxed(), true),
    ];

    futures_util::future::join_all(calls.map(async |(key, call, is_released)| {
        let mutex = locks(&other).mutex(key);
        let mut call = pin!(call);
        assert!(poll!(&mut call).is_pending());
        eventually("the grant", async || entries(&other, mutex.path()).await.len() == 1).await;

        let next = in_time(mutex.lock().into_future()).await.unwrap();

        if is_released {
            next.release().await.unwrap();
            in_time(client.janitor().idle()).await;
        }
        assert_eq!(in_time(call).await, is_released, "{key}");
    }))
    .await;
}
