//! Holders and observers whose server refuses further watches.

use std::time::Duration;

use futures_util::{StreamExt, future::join_all};
use quorate::{Client, CreateMode, DataEvent, Error, LostReason, RetryPolicy, WatchStream};
use quorate_recipes::{Config, Election, Mutex, config::ConfigError, election::LeaderEvent};
use quorate_sidecar::testing::TestEnsemble;
use quorate_testkit::timeouts;

use super::support::{client, in_time};

async fn small_ensemble() -> TestEnsemble {
    timeouts::ensemble(1).memory_limit(32 << 20).start().await.unwrap()
}

/// Sets watches on ever shorter paths, until the server refuses each length.
async fn exhaust_watches(client: &Client) -> Vec<WatchStream<DataEvent>> {
    let mut watches = Vec::new();
    for length in [3000, 300, 5] {
        loop {
            let first = watches.len();
            let mut batch: Vec<_> =
                (first..first + 16).map(|n| client.watch(&format!("/{n:0length$}")).data()).collect();
            let results = join_all(batch.iter_mut().map(StreamExt::next)).await;
            watches.extend(batch);
            if let Some(error) = results.into_iter().flatten().find_map(Result::err) {
                assert!(matches!(error, Error::Busy { .. }), "{error}");
                break;
            }
        }
    }
    watches
}

#[quorate_testkit::test]
async fn holder_notices_evictions_revocations_and_incompatible_contenders() {
    // At this level, some contenders ignore a holder.
    let builder = timeouts::ensemble(1).memory_limit(32 << 20);
    let ensemble = builder.settings(|settings| settings.ensemble.initial_feature_level = 9).start().await.unwrap();
    let holder = client(&ensemble).await;
    let other = client(&ensemble).await;
    let _watches = exhaust_watches(&holder).await;
    let lock = async |path| Mutex::new(&holder, path).unwrap().lock().await.unwrap();
    let evicted = lock("/evicted").await;
    let revoked = lock("/revoked").await;
    let ignored = lock("/ignored").await;

    other.delete(evicted.path()).await.unwrap();
    other.set(revoked.path(), "__REVOKE__").await.unwrap();
    other.create("/ignored/latch-").mode(CreateMode::EphemeralSequential).await.unwrap();

    assert_eq!(in_time(evicted.lost()).await, LostReason::NodeDeleted);
    in_time(revoked.revocation_requested()).await;
    assert_eq!(in_time(ignored.lost()).await, LostReason::Disregarded);
}

#[quorate_testkit::test]
async fn observer_follows_the_leader() {
    let ensemble = small_ensemble().await;
    let observer = client(&ensemble).await;
    let other = client(&ensemble).await;
    let _watches = exhaust_watches(&observer).await;
    let mut events = Election::builder(&observer, "/leader").build().unwrap().observe();
    let mut next = async || in_time(events.next()).await.unwrap().unwrap();
    assert_eq!(next().await, LeaderEvent::NoLeader);

    let leadership = Election::builder(&other, "/leader").id("a").build().unwrap().campaign().await.unwrap();
    assert_eq!(next().await, LeaderEvent::Leader { id: "a".into(), token: leadership.token() });

    leadership.resign().await.unwrap();
    assert_eq!(next().await, LeaderEvent::NoLeader);
}

#[quorate_testkit::test]
async fn view_that_runs_out_of_time_reports_the_watch_limit() {
    let ensemble = timeouts::ensemble(1).memory_limit(32 << 20).start().await.unwrap();
    // With such short delays, the time runs out between two attempts of the view.
    let delay = Duration::from_millis(1);
    let policy = RetryPolicy::builder().initial(delay).max(delay).max_elapsed(Duration::from_secs(10));
    let reader = Client::builder(ensemble.endpoints()).retry(policy.build().unwrap()).connect().await.unwrap();
    let _watches = exhaust_watches(&reader).await;

    let error = Config::spring(&reader).application("orders").await.unwrap_err();

    assert!(matches!(&error, ConfigError::Client(error) if matches!(**error, Error::Busy { .. })), "{error}");
}
