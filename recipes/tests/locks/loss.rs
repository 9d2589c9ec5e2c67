//! Holders and waiters when sessions expire, nodes are deleted, members crash and machines are suspended.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures_util::StreamExt;
use quorate::{LostReason, clock::Clock};
use quorate_recipes::{Error, HoldState, Mutex, lock::WaitEvent};
use quorate_sidecar::testing::TestEnsemble;

use super::support::{
    PATIENCE, Waiter, builder, client, entries, eventually, expire, in_time, member_of, patient_ensemble, reaches,
    reconnected,
};

const PATH: &str = "/locks/lost";

/// Sets a flag on drop.
struct OnDrop(Arc<AtomicBool>);

impl Drop for OnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

#[quorate_testkit::test]
async fn session_expiry_notifies_the_holder_and_passes_the_lock_on() {
    let ensemble = patient_ensemble(3).await;
    let one = client(&ensemble).await;
    let other = client(&ensemble).await;
    let guard = Mutex::new(&one, PATH).unwrap().lock().await.unwrap();
    let cancellation = guard.cancellation();
    let waiter = Waiter::queued(&other, PATH).await;

    expire(&ensemble, &one).await;

    let (next, _) = waiter.granted().await;
    assert!(next.token() > guard.token());
    assert_eq!(in_time(guard.lost()).await, LostReason::SessionExpired);
    assert!(!guard.is_held());
    assert!(cancellation.is_cancelled());
    reaches(&mut guard.watch_state(), |state| state == HoldState::Lost(LostReason::SessionExpired)).await;
    let verified = guard.verify().await;
    assert!(matches!(verified, Err(Error::Lost { reason: LostReason::SessionExpired, .. })));
    // The release reports the loss, and does not affect the new holder.
    let released = guard.release().await;
    assert!(matches!(released, Err(Error::Lost { reason: LostReason::SessionExpired, .. })));
    in_time(one.janitor().idle()).await;
    next.verify().await.unwrap();
}

#[quorate_testkit::test]
async fn stream_of_states_finishes_after_a_loss_while_the_guard_exists() {
    let ensemble = patient_ensemble(1).await;
    let one = client(&ensemble).await;
    let guard = Mutex::new(&one, PATH).unwrap().lock().await.unwrap();
    let mut states = guard.states();
    assert_eq!(in_time(states.next()).await, Some(HoldState::Held));

    one.delete(guard.path()).await.unwrap();

    assert_eq!(in_time(states.collect::<Vec<_>>()).await, [HoldState::Lost(LostReason::NodeDeleted)]);
}

#[quorate_testkit::test]
async fn node_deletion_notifies_the_holder_and_passes_the_lock_on() {
    let ensemble = patient_ensemble(1).await;
    let one = client(&ensemble).await;
    let other = client(&ensemble).await;
    let guard = Mutex::new(&one, PATH).unwrap().lock().await.unwrap();
    let waiter = Waiter::queued(&other, PATH).await;
    guard.verify().await.unwrap();

    other.delete(guard.path()).await.unwrap();

    assert_eq!(in_time(guard.lost()).await, LostReason::NodeDeleted);
    assert!(!guard.is_held());
    let _granted = waiter.granted().await;
}

/// A hold is monitored only after some milliseconds.
#[quorate_testkit::test]
async fn eviction_immediately_after_the_grant_is_reported() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;

    for _ in 0..5 {
        let guard = Mutex::new(&client, PATH).unwrap().lock().await.unwrap();
        client.delete(guard.path()).await.unwrap();

        assert_eq!(in_time(guard.lost()).await, LostReason::NodeDeleted);
    }
}

#[quorate_testkit::test]
async fn closing_the_client_immediately_after_the_grant_is_reported() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let guard = Mutex::new(&client, PATH).unwrap().lock().await.unwrap();

    let drained = client.close(PATIENCE).await.unwrap();

    assert!(drained.is_complete(), "{drained:?}");
    assert_eq!(*guard.watch_state().borrow(), HoldState::Lost(LostReason::ClientClosed));
}

#[quorate_testkit::test]
async fn verify_detects_a_deleted_node_before_the_watch_event() {
    let ensemble = patient_ensemble(3).await;
    let one = client(&ensemble).await;
    let other = client(&ensemble).await;
    let guard = Mutex::new(&one, PATH).unwrap().lock().await.unwrap();

    other.delete(guard.path()).await.unwrap();

    // `verify` must see the deletion on any member, even before the watch event arrives.
    let verified = guard.verify().await;
    assert!(matches!(verified, Err(Error::Lost { reason: LostReason::NodeDeleted, .. })));
    assert!(!guard.is_held());
}

#[quorate_testkit::test]
async fn release_of_a_deleted_node_reports_the_loss() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let guard = Mutex::new(&client, PATH).unwrap().lock().await.unwrap();

    // Pipeline both requests, so that the release is sent before the event of the deletion arrives.
    let path = guard.path().to_owned();
    let deleting = client.clone();
    let delete = async move { deleting.delete(&path).await };
    let (deleted, released) = tokio::join!(delete, guard.release());

    deleted.unwrap();
    assert!(matches!(released, Err(Error::Lost { reason: LostReason::NodeDeleted, .. })), "{released:?}");
}

#[quorate_testkit::test]
async fn scoped_work_is_dropped_when_the_lock_is_lost() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let guard = Mutex::new(&client, PATH).unwrap().lock().await.unwrap();
    let is_dropped = Arc::new(AtomicBool::new(false));
    let on_drop = OnDrop(is_dropped.clone());
    let begun = guard.scope(async { 7 }).await.unwrap();
    assert_eq!(begun, 7);

    let work = async move {
        let _on_drop = on_drop;
        std::future::pending::<()>().await;
    };
    let path = guard.path().to_owned();
    let delete = async { client.delete(&path).await };
    let (ended, deleted) = in_time(async { tokio::join!(guard.scope(work), delete) }).await;

    deleted.unwrap();
    assert!(matches!(ended, Err(Error::Lost { reason: LostReason::NodeDeleted, .. })));
    assert!(is_dropped.load(Ordering::SeqCst));
}

#[quorate_testkit::test]
async fn waiter_requeues_and_reports_it_after_session_expiry() {
    let ensemble = patient_ensemble(1).await;
    let holder = client(&ensemble).await;
    let waiting = client(&ensemble).await;
    let guard = Mutex::new(&holder, PATH).unwrap().lock().await.unwrap();
    let mut waiter = Waiter::queued(&waiting, PATH).await;
    let first_session = waiting.session().unwrap().id();

    expire(&ensemble, &waiting).await;

    let mut requeued = false;
    while let Some(event) = in_time(waiter.events.recv()).await {
        match event {
            WaitEvent::Requeued { reason } => {
                assert_eq!(reason, LostReason::SessionExpired);
                requeued = true;
            }
            WaitEvent::Queued { position } if requeued => {
                assert_eq!(position, 1);
                break;
            }
            _ => {}
        }
    }
    guard.release().await.unwrap();
    let (guard, _) = waiter.granted().await;
    assert_ne!(guard.session().id(), first_session);
    guard.verify().await.unwrap();
}

#[quorate_testkit::test]
async fn waiter_requeues_after_its_node_is_deleted() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let guard = Mutex::new(&client, PATH).unwrap().lock().await.unwrap();
    let mut waiter = Waiter::queued(&client, PATH).await;
    let evicted = entries(&client, PATH).await[1].clone();

    client.delete(&format!("{PATH}/{evicted}")).await.unwrap();

    let told = in_time(waiter.events.recv()).await;
    assert_eq!(told, Some(WaitEvent::Requeued { reason: LostReason::NodeDeleted }));
    let told = in_time(waiter.events.recv()).await;
    assert_eq!(told, Some(WaitEvent::Queued { position: 1 }));
    guard.release().await.unwrap();
    let _granted = waiter.granted().await;
}

#[quorate_testkit::test]
async fn expired_waiter_does_not_let_its_successor_pass_the_holder() {
    let ensemble = patient_ensemble(1).await;
    let holder = client(&ensemble).await;
    let second = client(&ensemble).await;
    let third = client(&ensemble).await;
    let guard = Mutex::new(&holder, PATH).unwrap().lock().await.unwrap();
    let _second = Waiter::queued(&second, PATH).await;
    let mut third = Waiter::queued(&third, PATH).await;

    expire(&ensemble, &second).await;

    let looked_again = in_time(third.events.recv()).await;
    assert_eq!(looked_again, Some(WaitEvent::Queued { position: 1 }));
    assert!(guard.is_held());
    guard.release().await.unwrap();
    let _granted = third.granted().await;
}

#[quorate_testkit::test]
async fn lock_survives_a_crash_of_the_clients_member() {
    let mut ensemble = patient_ensemble(3).await;
    let client = client(&ensemble).await;
    let mutex = Mutex::new(&client, PATH).unwrap();
    let guard = mutex.lock().await.unwrap();
    let mut state = guard.watch_state();
    let token = guard.token();
    let path = guard.path().to_owned();

    // Fail over twice, since the first member may be either the leader or a follower.
    for _ in 0..2 {
        let member = member_of(&ensemble, &client).await;
        let epoch = client.epoch();
        ensemble.kill(member);
        reconnected(&client, epoch).await;
        reaches(&mut state, |state| state == HoldState::Held).await;

        eventually("another member serves the client", async || member_of(&ensemble, &client).await != member).await;
        assert!(guard.is_held());
        in_time(guard.verify()).await.unwrap();
        assert_eq!((guard.token(), guard.path()), (token, path.as_str()));
        ensemble.restart(member).await.unwrap();
        ensemble.ready().await.unwrap();
    }
    assert!(mutex.try_lock().await.unwrap().is_none());
    in_time(guard.release()).await.unwrap();
}

#[quorate_testkit::test]
async fn lock_is_suspended_during_an_outage_and_resumes_with_its_token() {
    let mut ensemble = patient_ensemble(3).await;
    let client = client(&ensemble).await;
    let guard = Mutex::new(&client, PATH).unwrap().lock().await.unwrap();
    let mut state = guard.watch_state();
    let token = guard.token();

    for member in 1..=3 {
        ensemble.kill(member);
    }
    reaches(&mut state, |state| matches!(state, HoldState::Suspended { .. })).await;
    // No other client can acquire the lock before the lease expires, so the guard is still valid.
    assert!(guard.is_held());
    for member in 1..=3 {
        ensemble.restart(member).await.unwrap();
    }
    reaches(&mut state, |state| state == HoldState::Held).await;

    in_time(guard.verify()).await.unwrap();
    assert_eq!(guard.token(), token);
}

#[quorate_testkit::test]
async fn holder_detects_after_reconnecting_that_its_node_was_deleted() {
    let mut ensemble = patient_ensemble(3).await;
    let client = client(&ensemble).await;
    let guard = Mutex::new(&client, PATH).unwrap().lock().await.unwrap();
    let member = member_of(&ensemble, &client).await;
    // The operator connects to another member.
    let elsewhere = ensemble.members().find(|other| *other != member).unwrap();
    let operator = quorate::Client::builder(ensemble.endpoint(elsewhere)).connect().await.unwrap();

    ensemble.pause(member).await.unwrap();
    in_time(async { operator.delete(guard.path()).await }).await.unwrap();
    ensemble.kill(member);

    assert_eq!(in_time(guard.lost()).await, LostReason::NodeDeleted);
}

#[quorate_testkit::test]
async fn holder_detects_the_loss_immediately_after_a_system_suspend() {
    let ensemble = TestEnsemble::start(3).await.unwrap();
    let (clock, skew) = Clock::skewed();
    let sleeper = builder(&ensemble).clock(clock).connect().await.unwrap();
    let other = client(&ensemble).await;
    let guard = Mutex::new(&sleeper, PATH).unwrap().lock().await.unwrap();
    let waiter = Waiter::queued(&other, PATH).await;
    let mut scope = Box::pin(guard.scope(std::future::pending::<()>()));
    assert!(futures_util::poll!(&mut scope).is_pending());
    assert!(guard.is_held());
    let cancellation = guard.cancellation();

    skew.sleep(PATIENCE);

    // No background task has run since the clock jumped.
    assert!(!guard.is_held());
    assert!(cancellation.is_cancelled());
    // The check also works while the channel's value is borrowed.
    reaches(&mut guard.watch_state(), |_| !guard.is_held()).await;
    let mut lost = std::pin::pin!(guard.lost());
    assert_eq!(futures_util::poll!(&mut lost), std::task::Poll::Ready(LostReason::LocalDeadline));
    let ended = in_time(scope).await;
    assert!(matches!(ended, Err(Error::Lost { reason: LostReason::LocalDeadline, .. })));
    let (next, _) = waiter.granted().await;
    assert!(next.token() > guard.token());
}

#[quorate_testkit::test]
async fn closing_a_client_releases_its_locks_and_notifies_their_guards() {
    let ensemble = patient_ensemble(1).await;
    let one = client(&ensemble).await;
    let other = client(&ensemble).await;
    let guard = Mutex::new(&one, PATH).unwrap().lock().await.unwrap();
    let waiter = Waiter::queued(&other, PATH).await;

    let drained = in_time(one.close(PATIENCE)).await.unwrap();

    assert!(drained.is_complete(), "{drained:?}");
    assert!(!guard.is_held());
    assert_eq!(in_time(guard.lost()).await, LostReason::ClientClosed);
    let _granted = waiter.granted().await;
}

#[quorate_testkit::test]
async fn closing_a_client_fails_its_waiters() {
    let ensemble = patient_ensemble(1).await;
    let one = client(&ensemble).await;
    let other = client(&ensemble).await;
    let _guard = Mutex::new(&one, PATH).unwrap().lock().await.unwrap();
    let waiter = Waiter::queued(&other, PATH).await;

    let _drained = in_time(other.close(PATIENCE)).await.unwrap();

    let ended = in_time(waiter.task).await.unwrap();
    assert!(matches!(ended, Err(Error::Client(quorate::Error::Closed | quorate::Error::SessionLost { .. }))));
    eventually("the waiter left", async || entries(&one, PATH).await.len() == 1).await;
}

#[quorate_testkit::test]
async fn single_session_client_does_not_requeue_after_session_loss() {
    let ensemble = patient_ensemble(1).await;
    let holder = client(&ensemble).await;
    let strict = builder(&ensemble).single_session(true).connect().await.unwrap();
    let _guard = Mutex::new(&holder, PATH).unwrap().lock().await.unwrap();
    let waiter = Waiter::queued(&strict, PATH).await;

    expire(&ensemble, &strict).await;

    let ended = in_time(waiter.task).await.unwrap();
    assert!(matches!(ended, Err(Error::Client(quorate::Error::SessionLost { .. }))), "{ended:?}");
}

#[quorate_testkit::test]
async fn lock_requested_during_an_outage_is_granted_afterwards() {
    let mut ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let mutex = Mutex::new(&client, PATH).unwrap();
    ensemble.kill(1);

    let late = mutex.lock().timeout(Duration::from_millis(30)).await;
    assert!(matches!(late, Err(Error::Timeout { .. })));
    let lock = tokio::spawn(mutex.lock().into_future());
    ensemble.restart(1).await.unwrap();

    let guard = in_time(lock).await.unwrap().unwrap();
    guard.verify().await.unwrap();
    in_time(client.janitor().idle()).await;
    assert_eq!(entries(&client, PATH).await.len(), 1);
}

#[quorate_testkit::test]
async fn guard_keeps_the_session_open_until_it_is_dropped() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let session = client.session().unwrap();
    let guard = Mutex::new(&client, PATH).unwrap().lock().await.unwrap();

    drop(client);
    guard.verify().await.unwrap();
    drop(guard);

    assert_eq!(in_time(session.lost()).await, LostReason::ClientClosed);
}
