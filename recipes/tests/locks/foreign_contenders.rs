//! Contenders of other recipes and client libraries at the same path. These tests create the nodes that those
//! libraries would. The interop tests run the libraries themselves.

use quorate::{Client, CreateMode, Created, LostReason};
use quorate_recipes::{Election, Mutex};

use super::support::{
    Waiter, assert_queue_is_empty, children, client, entries, eventually, in_time, level_9_ensemble, patient_ensemble,
};

const PATH: &str = "/shared/path";
/// The prefix of a Curator node.
const JAVA: &str = "_c_6d4e5121-6c17-4023-8f7b-8922f8b70cae-";
/// The prefix of a kazoo node.
const KAZOO: &str = "fe0192837465564738291098afbecd01";

async fn enqueue(client: &Client, name: &str) -> Created {
    let path = format!("{PATH}/{name}");
    client.create(&path).mode(CreateMode::EphemeralSequential).parents().await.unwrap()
}

#[quorate_testkit::test]
async fn a_lock_waits_for_contenders_of_every_kind_that_came_first() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let mutex = Mutex::new(&client, PATH).unwrap();

    let others = [
        format!("{KAZOO}__lock__"),
        format!("{KAZOO}__rlock__"),
        "_c_0123456789abcdef0123456789abcdef-lock-".into(),
        format!("{JAVA}latch-"),
        format!("{JAVA}__READ__"),
        format!("{JAVA}__WRIT__"),
    ];
    for other in others {
        let theirs = enqueue(&client, &other).await;

        assert!(mutex.try_lock().await.unwrap().is_none(), "{other}");
        let waiter = Waiter::queued(&client, PATH).await;
        assert_eq!(mutex.holder().await.unwrap().unwrap().path, theirs.path);

        client.delete(&theirs.path).await.unwrap();
        let (guard, _) = waiter.granted().await;
        guard.release().await.unwrap();
    }
}

#[quorate_testkit::test]
async fn lock_entry_has_a_marker_node_for_kazoo_that_is_deleted_with_it() {
    let ensemble = level_9_ensemble().await;
    let client = client(&ensemble).await;
    let mutex = Mutex::new(&client, PATH).unwrap();

    let guard = mutex.lock().data("ours").await.unwrap();
    let waiter = Waiter::queued(&client, PATH).await;

    let names = children(&client, PATH).await;
    let [first, second, third, fourth] = &names[..] else { panic!("{names:?}") };
    assert!(first.ends_with("-lock-0000000000") && third.ends_with("-lock-0000000002"), "{names:?}");
    for (second, number) in [(second, "0000000001"), (fourth, "0000000003")] {
        // kazoo matches `__lock__` and ten final digits. go-zookeeper would parse the text after a dash as the number.
        assert!(second.ends_with(&format!("__lock__{number}")) && !second.contains('-'), "{names:?}");
        // Curator sorts this node by its whole name, which must sort after all sequence numbers.
        assert!(second.as_str() > "9", "{names:?}");
    }
    assert_eq!(client.get(&format!("{PATH}/{second}")).await.unwrap().data, "ours");
    assert_eq!(mutex.queue().await.unwrap().len(), 2);

    guard.release().await.unwrap();
    assert_eq!(children(&client, PATH).await, [third.as_str(), fourth]);
    let (guard, _) = waiter.granted().await;
    drop(guard);
    assert_queue_is_empty(&client, PATH).await;
}

#[quorate_testkit::test]
async fn evicted_holder_deletes_its_marker_node() {
    let ensemble = level_9_ensemble().await;
    let client = client(&ensemble).await;
    let guard = Mutex::new(&client, PATH).unwrap().lock().await.unwrap();

    client.delete(guard.path()).await.unwrap();

    assert_eq!(in_time(guard.lost()).await, LostReason::NodeDeleted);
    // The marker node is deleted although the guard is still alive.
    eventually("nothing is left", async || children(&client, PATH).await.is_empty()).await;
}

#[quorate_testkit::test]
async fn a_lock_and_an_election_at_one_path_exclude_each_other_both_ways() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let election = Election::builder(&client, PATH).id("ours").build().unwrap();
    let mutex = Mutex::new(&client, PATH).unwrap();

    let guard = mutex.lock().await.unwrap();
    let campaign = tokio::spawn({
        let election = election.clone();
        async move { election.campaign().await }
    });
    eventually("it campaigns", async || entries(&client, PATH).await.len() == 2).await;
    assert!(guard.is_held() && !election.is_leader());

    guard.release().await.unwrap();
    let leadership = in_time(campaign).await.unwrap().unwrap();
    assert!(mutex.try_lock().await.unwrap().is_none());
    let waiter = Waiter::queued(&client, PATH).await;

    leadership.resign().await.unwrap();
    let _granted = waiter.granted().await;
}

#[quorate_testkit::test]
async fn leader_steps_down_for_a_contender_that_ignores_it_and_leads_again_later() {
    let ensemble = level_9_ensemble().await;
    let client = client(&ensemble).await;
    let election = Election::builder(&client, PATH).id("ours").build().unwrap();

    for other in [format!("{JAVA}lock-"), format!("{KAZOO}__lock__")] {
        let leadership = election.campaign().await.unwrap();

        // Curator's `LeaderSelector` and kazoo's election ignore the leader's node, and lead immediately.
        let theirs = enqueue(&client, &other).await;

        assert_eq!(in_time(leadership.lost()).await, LostReason::Disregarded, "{other}");
        let campaign = tokio::spawn({
            let election = election.clone();
            async move { election.campaign().await }
        });
        eventually("it campaigns", async || entries(&client, PATH).await.iter().any(|name| name.contains("latch-")))
            .await;
        assert!(!election.is_leader());
        client.delete(&theirs.path).await.unwrap();
        in_time(campaign).await.unwrap().unwrap().resign().await.unwrap();
    }
}

#[quorate_testkit::test]
async fn waiter_is_not_granted_a_lock_that_a_later_foreign_contender_holds() {
    let ensemble = level_9_ensemble().await;
    let client = client(&ensemble).await;
    let guard = Mutex::new(&client, PATH).unwrap().lock().await.unwrap();
    let waiter = Waiter::queued(&client, PATH).await;
    let javas = enqueue(&client, &format!("{JAVA}latch-")).await;

    // The holder may already have given up the lock, because that contender ignores it.
    drop(guard);

    let mut waiter = waiter;
    let looked = in_time(waiter.events.recv()).await;
    assert_eq!(looked, Some(quorate_recipes::lock::WaitEvent::Queued { position: 1 }));
    assert!(!waiter.task.is_finished());
    client.delete(&javas.path).await.unwrap();
    let _granted = waiter.granted().await;
}
