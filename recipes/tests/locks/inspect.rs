//! Reading any lock's queue, and evicting its holders.

use quorate::Client;
use quorate_recipes::{
    Election, FencingToken, LostReason, Mutex, RwLock, Semaphore,
    inspect::{Access, Kind, evict, lock_path, read},
};

use super::support::{Waiter, children, client, in_time, patient_ensemble};

const PATH: &str = "/locks/inspected";

async fn summary(client: &Client, path: &str) -> (Kind, Vec<(Access, bool)>) {
    let queue = read(client, path).await.unwrap().unwrap();
    assert_eq!(queue.path, PATH);
    (queue.kind, queue.entries.iter().map(|entry| (entry.access, entry.is_holder)).collect())
}

#[test]
fn the_name_of_a_node_shows_its_lock() {
    for (node, path) in [
        ("/a/_c_x-lock-0000000001", Some("/a")),
        ("/a/_c_x-latch-0000000001", Some("/a")),
        ("/a/fe01__lock__0000000001", Some("/a")),
        ("/_c_x-__READ__0000000001", Some("/")),
        ("/a/leases/_c_x-lease-0000000001", Some("/a")),
        ("/a/lease-0000000001", None),
        ("/services/orders/orders-1", None),
    ] {
        assert_eq!(lock_path(node), path, "{node}");
    }
}

#[quorate_testkit::test]
async fn a_holder_is_evicted_only_by_its_own_token() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    assert_eq!(read(&client, PATH).await.unwrap(), None);
    let guard = Mutex::new(&client, PATH).unwrap().try_lock().await.unwrap().unwrap();
    let kazoo = client.create(&format!("{PATH}/fe01__lock__")).ephemeral().sequential().await.unwrap();
    assert_eq!(
        summary(&client, PATH).await,
        (Kind::Mutex, vec![(Access::Exclusive, true), (Access::Exclusive, false)])
    );

    assert_eq!(evict(&client, PATH, FencingToken(1)).await.unwrap(), None);
    let evicted = evict(&client, PATH, guard.token()).await.unwrap().unwrap();

    assert_eq!(evicted.participant.path, guard.path());
    assert_eq!(children(&client, PATH).await, [kazoo.name()]);
    assert_eq!(in_time(guard.lost()).await, LostReason::NodeDeleted);
    assert_eq!(evict(&client, PATH, guard.token()).await.unwrap(), None);
}

#[quorate_testkit::test]
async fn elections_and_read_write_locks_are_recognized() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let leadership = Election::builder(&client, PATH).build().unwrap().campaign().await.unwrap();
    assert_eq!(summary(&client, PATH).await, (Kind::Election, vec![(Access::Exclusive, true)]));
    leadership.resign().await.unwrap();

    let lock = RwLock::new(&client, PATH).unwrap();
    let downgraded = lock.write().await.unwrap().downgrade().await.unwrap();
    let _others = (lock.read().await.unwrap(), Waiter::of(lock.write()).await, Waiter::of(lock.read()).await);

    let expected =
        vec![(Access::Shared, true), (Access::Shared, true), (Access::Exclusive, false), (Access::Shared, false)];
    assert_eq!(summary(&client, PATH).await, (Kind::ReadWriteLock, expected));
    assert!(evict(&client, PATH, downgraded.token()).await.unwrap().is_some());
    in_time(downgraded.lost()).await;
}

#[quorate_testkit::test]
async fn a_semaphore_shows_its_holders_with_their_permits() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let semaphore = Semaphore::new(&client, PATH, 3).unwrap();
    let held = semaphore.acquire(2).await.unwrap();
    let first = Waiter::of(semaphore.acquire(3)).await;
    let _second = Waiter::of(semaphore.acquire(1)).await;

    let expected = vec![(Access::Permits(2), true), (Access::Permits(3), false), (Access::Permits(1), false)];
    for entry in read(&client, PATH).await.unwrap().unwrap().entries {
        let path = lock_path(&entry.participant.path).unwrap();
        assert_eq!(summary(&client, path).await, (Kind::Semaphore, expected.clone()));
    }

    evict(&client, PATH, held.token()).await.unwrap().unwrap();
    let _granted = first.granted().await;
    in_time(held.lost()).await;
}

#[quorate_testkit::test]
async fn the_oldest_permit_is_held_even_if_its_owner_is_still_queued() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    for node in ["locks/first-lock-", "locks/second-lock-", "leases/first-lease-"] {
        client.create(&format!("{PATH}/{node}")).ephemeral().sequential().parents().await.unwrap();
    }

    assert_eq!(summary(&client, PATH).await.1, [(Access::Permits(1), true), (Access::Permits(1), false)]);
}
