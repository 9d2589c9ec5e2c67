//! Contenders that are one node, and the keys that they take with them.

use std::time::Duration;

use quorate::{Client, CreateMode, Error};
use quorate_recipes::{Election, Locks, Mutex, RwLock, election::Layout, inspect};

use super::support::{
    Waiter, assert_queue_is_empty, children, client, eventually, in_time, level_9_ensemble, patient_ensemble, zxid,
};

const PATH: &str = "/locks/key";

async fn exists(client: &Client, path: &str) -> bool {
    client.exists(path).linearizable().await.unwrap().is_some()
}

/// Asserts that the queue has one node, and returns its name with `N` for the sequence number and `ID` for the ID.
async fn only_name(client: &Client) -> String {
    let names = children(client, PATH).await;
    let [name] = &names[..] else { panic!("{names:?}") };
    name.replace(&name[11..43], "ID").replace("0000000000", "N")
}

#[quorate_testkit::test]
async fn each_kind_of_contender_is_one_node() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let election = |layout| Election::builder(&client, PATH).layout(layout).build().unwrap();
    let shared = RwLock::new(&client, PATH).unwrap();

    let guard = Mutex::new(&client, PATH).unwrap().lock().await.unwrap();
    assert_eq!(only_name(&client).await, "NmID__WRIT__N__lock__N");
    guard.release().await.unwrap();

    for (layout, name) in
        [(Layout::Latch, "NlIDlatch-N__WRIT__N__lock__N"), (Layout::Selector, "NsID__WRIT__N__lock__N")]
    {
        let leadership = election(layout).campaign().await.unwrap();
        assert_eq!(only_name(&client).await, name);
        leadership.resign().await.unwrap();
    }

    let reader = shared.read().await.unwrap();
    assert_eq!(only_name(&client).await, "NrID__READ__N__lock__N");
    reader.release().await.unwrap();

    let writer = shared.write().await.unwrap();
    assert_eq!(only_name(&client).await, "NwID__WRIT__N__lock__N");
    let reader = writer.downgrade().await.unwrap();
    assert_eq!(only_name(&client).await, format!("NrID{}__READ__N__lock__N", reader.token()));
}

#[quorate_testkit::test]
async fn lock_on_a_new_key_takes_two_commands_and_leaves_no_node() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    client.create("/locks").await.unwrap();
    let locks = Locks::new(&client, "/locks").unwrap();
    let before = zxid(&ensemble);

    for key in 0..10 {
        locks.run(key, |_| async { anyhow::Ok(()) }).await.unwrap();
    }

    assert_queue_is_empty(&client, "/locks").await;
    assert_eq!(zxid(&ensemble) - before, 20);
}

#[quorate_testkit::test]
async fn key_with_data_outlives_its_lock() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let guard = Mutex::new(&client, PATH).unwrap().lock().await.unwrap();
    client.set(PATH, "kept").await.unwrap();

    guard.release().await.unwrap();

    assert_eq!(client.get(PATH).await.unwrap().data, "kept");
}

/// These are the requests of Curator's mutex. It fails if the path disappears after its check.
#[quorate_testkit::test]
async fn key_is_kept_for_a_contender_that_has_found_it_missing() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let node = format!("{PATH}/_c_6d4e5121-6c17-4023-8f7b-8922f8b70cae-lock-");
    let join = async || client.create(&node).mode(CreateMode::EphemeralSequential).await;
    assert!(matches!(join().await, Err(Error::NoNode { .. })));
    let guard = Mutex::new(&client, PATH).unwrap().lock().await.unwrap();
    assert!(exists(&client, PATH).await);

    guard.release().await.unwrap();

    join().await.unwrap();
}

#[quorate_testkit::test]
async fn keys_disappear_with_their_locks_again_a_while_after_a_contender_found_one_missing() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let node = "/missing/_c_6d4e5121-6c17-4023-8f7b-8922f8b70cae-lock-";
    assert!(matches!(client.create(node).mode(CreateMode::EphemeralSequential).await, Err(Error::NoNode { .. })));
    tokio::time::sleep(Duration::from_secs(11)).await;

    Mutex::new(&client, PATH).unwrap().lock().await.unwrap().release().await.unwrap();

    assert!(!exists(&client, PATH).await);
}

#[quorate_testkit::test]
async fn contenders_keep_their_order_when_the_feature_level_rises() {
    let ensemble = level_9_ensemble().await;
    let client = client(&ensemble).await;
    let holder = Mutex::new(&client, PATH).unwrap().lock().await.unwrap();
    let earlier = Waiter::queued(&client, PATH).await;

    client.admin().finish_upgrade().await.unwrap();
    client.sync("/").await.unwrap();
    let later = Waiter::queued(&client, PATH).await;

    assert_eq!(children(&client, PATH).await.len(), 2 + 2 + 1);
    assert_eq!(inspect::read(&client, PATH).await.unwrap().unwrap().entries.len(), 3);
    holder.release().await.unwrap();
    let (second, _) = earlier.granted().await;
    assert!(second.is_held() && !later.task.is_finished());
    let token = second.token();
    second.release().await.unwrap();
    let (third, _) = later.granted().await;
    assert!(third.token() > token);
}

#[quorate_testkit::test]
async fn cancelled_request_leaves_a_queue_with_and_without_an_index() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let mutex = Mutex::new(&client, PATH).unwrap();
    // The server indexes a queue once a contender waits in it.
    for contenders in [0, 1] {
        let _holder = if contenders == 1 { Some(mutex.lock().await.unwrap()) } else { None };
        let before = zxid(&ensemble);
        let mut request = Box::pin(mutex.lock().into_future());
        assert!(futures_util::poll!(&mut request).is_pending());
        eventually("the node is created", async || zxid(&ensemble) > before).await;

        drop(request);

        in_time(client.janitor().idle()).await;
        assert_eq!(children(&client, PATH).await.len(), contenders);
    }
}

#[quorate_testkit::test]
async fn instances_whose_ids_resemble_contenders_are_not_a_lock() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    for path in ["/services/time-clock/time-clock-1790000001", "/services/lock/lock-1790000001", "/a/block-0000000001"]
    {
        client.create(path).ephemeral().parents().await.unwrap();
        assert_eq!(inspect::lock_path(path), None);
        assert_eq!(inspect::read(&client, path.rsplit_once('/').unwrap().0).await.unwrap(), None);
    }
    client.create("/locks/key/block-0000000000").ephemeral().parents().await.unwrap();
    client.create("/other/guid-lock-").ephemeral().sequential().parents().await.unwrap();
    let _waiter = Waiter::queued(&client, PATH).await;

    let nodes = client.admin().ephemerals(quorate::EphemeralFilter::default()).await.unwrap();
    let queues = quorate_recipes::internal::queues(&nodes);

    // In a lock's queue, such a node does block the waiter, as it would block Curator.
    let summary: Vec<_> = queues.iter().map(|queue| (&*queue.path, queue.entries.len())).collect();
    assert_eq!(summary, [(PATH, 2), ("/other", 1)]);
}
