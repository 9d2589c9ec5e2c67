//! The mutex in the absence of failures.

use std::time::Duration;

use quorate::{Acl, CreateMode, Permissions};
use quorate_recipes::{Error, HoldState, Mutex, lock::WaitEvent};
use tokio_util::sync::CancellationToken;

use super::support::{Waiter, assert_queue_is_empty, builder, client, entries, in_time, patient_ensemble};

const PATH: &str = "/locks/orders/42";

#[quorate_testkit::test]
async fn holder_node_has_curators_layout() {
    let ensemble = super::support::level_9_ensemble().await;
    let client = client(&ensemble).await;
    let mutex = Mutex::new(&client, PATH).unwrap();

    let guard = mutex.lock().data("10.0.0.7").await.unwrap();

    let name = guard.path().strip_prefix("/locks/orders/42/").unwrap();
    let id = name.strip_prefix("_c_").and_then(|rest| rest.strip_suffix("-lock-0000000000")).unwrap();
    assert_eq!(uuid::Uuid::parse_str(id).unwrap().to_string(), id);
    let node = client.get(guard.path()).await.unwrap();
    assert_eq!(node.data, "10.0.0.7");
    assert_eq!(node.stat.ephemeral_owner, Some(guard.session().id()));
    assert_eq!(node.stat.czxid, guard.token().get());
    // The parent is not ephemeral. Its children are the holder's node and the marker node for kazoo.
    let parent = client.exists(PATH).await.unwrap().unwrap();
    assert_eq!((parent.ephemeral_owner, parent.num_children), (None, 2));
}

#[quorate_testkit::test]
async fn waiter_waits_for_an_unreadable_predecessor() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    client.create(PATH).parents().await.unwrap();
    let acl = [Acl::digest(Permissions::ALL, "java", "secret")];
    let private = builder(&ensemble).auth("digest", "java:secret").acl(acl).connect().await.unwrap();
    let guard = Mutex::new(&private, PATH).unwrap().lock().await.unwrap();
    let mut waiter = Waiter::queued(&client, PATH).await;

    // Another waiter that joins and leaves does not affect this one.
    let behind = Waiter::queued(&client, PATH).await;
    behind.task.abort();
    let left = tokio::time::timeout(Duration::from_millis(50), waiter.events.recv()).await;
    assert!(left.is_err(), "{left:?}");
    guard.release().await.unwrap();

    let _granted = waiter.granted().await;
}

#[quorate_testkit::test]
async fn holder_node_has_holder_info_unless_it_is_revocable() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let mutex = Mutex::new(&client, PATH).unwrap();

    let guard = mutex.lock().await.unwrap();
    let info = mutex.holder().await.unwrap().unwrap().info().unwrap();
    assert_eq!((info.v, info.pid), (1, Some(std::process::id())));
    guard.release().await.unwrap();

    let guard = mutex.lock().revocable(true).await.unwrap();
    assert_eq!(client.get(guard.path()).await.unwrap().data, "");
}

#[quorate_testkit::test]
async fn waiters_acquire_in_order_with_increasing_tokens_and_one_wakeup_each() {
    let ensemble = patient_ensemble(3).await;
    let mut clients = Vec::new();
    for _ in 0..3 {
        clients.push(client(&ensemble).await);
    }
    let mut guard = Mutex::new(&clients[0], PATH).unwrap().lock().await.unwrap();
    let mut waiters = Vec::new();
    for number in 0..6 {
        waiters.push(Waiter::queued(&clients[number % 3], PATH).await);
    }

    for (number, waiter) in waiters.into_iter().enumerate() {
        let last = guard.token();
        guard.release().await.unwrap();
        let events;
        (guard, events) = waiter.granted().await;

        assert!(guard.token() > last, "waiter {number}");
        // The waiter was woken only for its own turn, not by releases further ahead in the queue.
        assert_eq!(events, [], "waiter {number}");
    }
}

#[quorate_testkit::test]
async fn a_waiter_whose_predecessor_gives_up_waits_for_the_one_before() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let guard = Mutex::new(&client, PATH).unwrap().lock().await.unwrap();
    let second = Waiter::queued(&client, PATH).await;
    let mut third = Waiter::queued(&client, PATH).await;

    second.task.abort();
    let looked_again = in_time(third.events.recv()).await;
    assert_eq!(looked_again, Some(WaitEvent::Queued { position: 1 }));
    assert!(!third.task.is_finished());

    guard.release().await.unwrap();
    let _granted = third.granted().await;
}

#[quorate_testkit::test]
async fn queue_lists_the_holder_and_the_waiters() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let mutex = Mutex::new(&client, PATH).unwrap();
    assert!(mutex.queue().await.unwrap().is_empty());
    assert!(mutex.holder().await.unwrap().is_none());

    let guard = mutex.lock().data("first").await.unwrap();
    let _waiter = Waiter::queued(&client, PATH).await;

    let queue = mutex.queue().await.unwrap();
    assert_eq!(queue.len(), 2);
    assert_eq!((queue[0].path.as_str(), queue[0].token, &*queue[0].data), (guard.path(), guard.token(), &b"first"[..]));
    assert_eq!(queue[1].session, Some(guard.session().id()));
    assert!(queue[1].token > queue[0].token);
    assert_eq!(mutex.holder().await.unwrap().as_ref(), Some(&queue[0]));
}

#[quorate_testkit::test]
async fn try_lock_acquires_a_free_lock_and_does_not_queue_for_a_held_one() {
    let ensemble = patient_ensemble(3).await;
    let one = client(&ensemble).await;
    let other = client(&ensemble).await;
    let mutex = Mutex::new(&one, PATH).unwrap();
    let others = Mutex::new(&other, PATH).unwrap();

    let guard = mutex.try_lock().await.unwrap().unwrap();
    let children_before = one.exists(PATH).await.unwrap().unwrap().cversion;
    assert!(others.try_lock().await.unwrap().is_none());
    assert!(matches!(others.lock().timeout(Duration::ZERO).await, Err(Error::Timeout { .. })));
    assert_eq!(one.exists(PATH).await.unwrap().unwrap().cversion, children_before);

    // An acknowledged release is visible to every later `try_lock`, on any member.
    guard.release().await.unwrap();
    assert!(others.try_lock().await.unwrap().is_some());
}

#[quorate_testkit::test]
async fn concurrent_try_locks_have_one_winner_and_leave_no_other_nodes() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let mutex = Mutex::new(&client, PATH).unwrap();

    let tries = (0..16).map(|_| {
        let mutex = mutex.clone();
        tokio::spawn(async move { mutex.try_lock().await.unwrap() })
    });
    let mut guards = Vec::new();
    for tried in tries.collect::<Vec<_>>() {
        guards.extend(in_time(tried).await.unwrap());
    }

    assert_eq!(guards.len(), 1);
    assert_eq!(entries(&client, PATH).await.len(), 1);
}

#[quorate_testkit::test]
async fn timed_out_or_cancelled_waiter_leaves_the_queue() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let mutex = Mutex::new(&client, PATH).unwrap();
    let guard = mutex.lock().await.unwrap();

    let late = mutex.lock().timeout(Duration::from_millis(30)).await;
    assert!(matches!(late, Err(Error::Timeout { path, .. }) if path == PATH));

    let token = CancellationToken::new();
    let cancel = token.clone();
    let lock = mutex.lock().cancel_on(&token).on_position(move |_| cancel.cancel());
    assert!(matches!(in_time(lock.into_future()).await, Err(Error::Cancelled { .. })));
    let already = mutex.lock().cancel_on(&token).await;
    assert!(matches!(already, Err(Error::Cancelled { .. })));

    in_time(client.janitor().idle()).await;
    let left = entries(&client, PATH).await;
    assert_eq!(left.len(), 1);
    assert!(guard.path().ends_with(&left[0]));
}

#[quorate_testkit::test]
async fn unrelated_children_do_not_block_the_lock() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    for name in ["stray", "lock-7", "0a1b2c3d4e5f60718293a41234567890"] {
        client.create(&format!("{PATH}/{name}")).parents().await.unwrap();
    }

    let guard = in_time(Mutex::new(&client, PATH).unwrap().lock().into_future()).await.unwrap();

    assert!(guard.is_held());
}

#[quorate_testkit::test]
async fn foreign_node_with_curators_layout_blocks_the_lock() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let theirs = client
        .create(&format!("{PATH}/_c_00000000-0000-4000-8000-000000000000-lock-"))
        .mode(CreateMode::EphemeralSequential)
        .parents()
        .await
        .unwrap();

    let waiter = Waiter::queued(&client, PATH).await;
    assert!(Mutex::new(&client, PATH).unwrap().try_lock().await.unwrap().is_none());

    client.delete(&theirs.path).await.unwrap();
    let _granted = waiter.granted().await;
}

#[quorate_testkit::test]
async fn a_shared_guard_releases_with_its_last_owner() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let mutex = Mutex::new(&client, PATH).unwrap();
    let first = mutex.lock().await.unwrap().share();
    let second = first.clone();

    assert!(first.into_inner().is_none());
    assert!(second.is_held());
    assert!(mutex.try_lock().await.unwrap().is_none());

    let guard = second.into_inner().unwrap();
    guard.release().await.unwrap();
    assert!(mutex.try_lock().await.unwrap().is_some());
}

#[quorate_testkit::test]
async fn a_guard_may_be_dropped_where_there_is_no_runtime() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let mutex = Mutex::new(&client, PATH).unwrap();
    let guard = mutex.lock().await.unwrap();

    std::thread::spawn(move || drop(guard)).join().unwrap();

    let _guard = in_time(mutex.lock().into_future()).await.unwrap();
}

#[quorate_testkit::test]
async fn release_updates_the_state_and_cancels_the_token() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let guard = Mutex::new(&client, PATH).unwrap().lock().await.unwrap();
    let state = guard.watch_state();
    let cancellation = guard.cancellation();
    let fenced = guard.fenced();
    let mut lost = std::pin::pin!(guard.lost());
    assert_eq!(*state.borrow(), HoldState::Held);
    assert!(!cancellation.is_cancelled());

    guard.release().await.unwrap();

    assert_eq!(*state.borrow(), HoldState::Released);
    assert!(cancellation.is_cancelled());
    assert!(!fenced.hold().is_held());
    // A release does not count as a loss.
    assert!(futures_util::FutureExt::now_or_never(&mut lost).is_none());
    assert_queue_is_empty(&client, PATH).await;
}

#[quorate_testkit::test]
async fn holder_is_notified_of_a_revocation_request() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let mutex = Mutex::new(&client, PATH).unwrap();
    let guard = mutex.lock().revocable(true).await.unwrap();
    let waiter = Waiter::queued(&client, PATH).await;

    // Also revoke the waiter, which sees the request once it holds the lock.
    for participant in mutex.queue().await.unwrap() {
        mutex.revoke(&participant).await.unwrap();
    }

    in_time(guard.revocation_requested()).await;
    assert!(guard.is_held());
    guard.release().await.unwrap();
    let (guard, _) = waiter.granted().await;
    in_time(guard.revocation_requested()).await;
}

#[quorate_testkit::test]
async fn invalid_lock_path_is_rejected_immediately() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;

    for path in ["", "locks/a", "/locks//a", "/locks/", "/a/../b"] {
        let refused = Mutex::new(&client, path);
        assert!(matches!(refused, Err(Error::Client(quorate::Error::InvalidPath { .. }))), "{path:?}");
    }
}

#[quorate_testkit::test]
async fn more_waiters_than_cleanup_slots_do_not_deadlock() {
    let ensemble = patient_ensemble(1).await;
    let client = super::support::builder(&ensemble).janitor_slots(2).connect().await.unwrap();
    let mutex = Mutex::new(&client, PATH).unwrap();

    let locks = (0..12).map(|_| {
        let mutex = mutex.clone();
        tokio::spawn(async move { mutex.lock().await.unwrap().release().await.unwrap() })
    });
    for lock in locks.collect::<Vec<_>>() {
        in_time(lock).await.unwrap();
    }

    assert_queue_is_empty(&client, PATH).await;
}

#[quorate_testkit::test]
async fn lock_works_in_a_namespace_that_does_not_exist_yet() {
    let ensemble = patient_ensemble(1).await;
    let outside = client(&ensemble).await;
    let inside = builder(&ensemble).namespace("teams/orders").connect().await.unwrap();

    let guard = Mutex::new(&inside, PATH).unwrap().lock().await.unwrap();

    assert!(Mutex::new(&outside, format!("/teams/orders{PATH}")).unwrap().try_lock().await.unwrap().is_none());
    guard.release().await.unwrap();
    assert_queue_is_empty(&inside, PATH).await;
}
