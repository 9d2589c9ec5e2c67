//! `Cache` on real members.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use futures_util::StreamExt;
use quorate_recipes::{Cache, cache::CacheChange};

use super::{PATIENCE, client, ensemble, logs, next, put, soon, unconnected};

fn describe(change: CacheChange<u32>) -> String {
    match change {
        CacheChange::Added { key, value } => format!("added {key} {value}"),
        CacheChange::Updated { key, value } => format!("updated {key} {value}"),
        CacheChange::Removed { key, value } => format!("removed {key} {value}"),
        CacheChange::Invalid { key, .. } => format!("invalid {key}"),
        other => panic!("{other:?}"),
    }
}

#[quorate_testkit::test]
async fn changes_are_reported_but_the_initial_load_is_not() {
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    put(&client, "/prices/eur", 1).await;
    put(&client, "/prices/us/ny", 2).await;
    let prices = Cache::new(&client, "/prices").json::<u32>().await.unwrap();
    let first = prices.snapshot();
    let mut changes = prices.changes().map(describe);
    assert_eq!(first.iter().map(|(key, value)| (key, **value)).collect::<Vec<_>>(), [("eur", 1), ("us/ny", 2)]);
    assert_eq!(first.invalid().count(), 0);

    // The new node has the same version and data as the old one.
    client.txn().delete("/prices/eur").create("/prices/eur", "1").commit().await.unwrap();
    assert_eq!(next(&mut changes).await, "updated eur 1");

    put(&client, "/prices/eur", "many").await;
    assert_eq!([next(&mut changes).await, next(&mut changes).await], ["removed eur 1", "invalid eur"]);
    assert_eq!((prices.get("eur"), prices.snapshot().invalid().count()), (None, 1));

    put(&client, "/prices/eur", 3).await;
    assert_eq!(next(&mut changes).await, "added eur 3");
    assert_eq!((first.get("eur").map(|value| **value), prices.snapshot().invalid().count()), (Some(1), 0));
    assert_eq!(describe(next(&mut prices.changes_since(first)).await), "updated eur 3");

    let children = Cache::new(&client, "/prices").depth(1).await.unwrap().snapshot();
    assert_eq!(children.iter().map(|(key, _)| key).collect::<Vec<_>>(), ["eur", "us"]);
    assert!(Cache::new(&client, "prices").await.is_err());

    assert!(client.close(PATIENCE).await.unwrap().is_complete());
    assert_eq!(soon("the end", changes.next()).await, None);
}

#[quorate_testkit::test]
async fn only_changed_nodes_are_decoded_again_even_after_a_session_loss() {
    let ensemble = ensemble(1).await;
    let reader = client(&ensemble).await;
    let writer = client(&ensemble).await;
    let nodes = (0..200).fold(writer.txn().create("/n", ""), |txn, n| txn.create(format!("/n/{n}"), "0"));
    nodes.commit().await.unwrap();
    let decoded = Arc::new(AtomicUsize::new(0));
    let counter = decoded.clone();
    let cache = Cache::new(&reader, "/n").decode(move |data| {
        counter.fetch_add(1, Ordering::Relaxed);
        assert_ne!(data, "panic");
        serde_json::from_slice::<u32>(&data)
    });
    let cache = cache.await.unwrap();
    let mut changes = cache.changes().map(describe);

    ensemble.expire_session(reader.session().unwrap().id().0).await.unwrap();
    writer.txn().set("/n/1", "1").delete("/n/2").set("/n/3", "panic").commit().await.unwrap();

    for expected in ["updated 1 1", "removed 2 0", "removed 3 0", "invalid 3"] {
        assert_eq!(next(&mut changes).await, expected);
    }
    assert_eq!(decoded.load(Ordering::Relaxed), 202);
}

#[quorate_testkit::test]
async fn a_cache_starts_from_its_file_unless_it_is_corrupt() {
    logs::capture();
    let mut ensemble = ensemble(1).await;
    let directory = tempfile::tempdir().unwrap();
    let open = |client| Cache::new(client, "/saved").cache_in(directory.path()).json::<u32>();
    let first = client(&ensemble).await;
    put(&first, "/saved/kept", 1).await;
    let cache = open(&first).await.unwrap();
    let created = first.create("/saved/deleted").data("2").await.unwrap();
    cache.wait_for_revision(created.stat.czxid).await.unwrap();
    // Closing saves the last change.
    assert!(first.clone().close(PATIENCE).await.unwrap().is_complete());
    client(&ensemble).await.delete("/saved/deleted").await.unwrap();
    let member = ensemble.members().next().unwrap();
    ensemble.stop(member).await.unwrap();

    let second = unconnected(&ensemble);
    let cache = soon("a start", open(&second).into_future()).await.unwrap();
    let mut changes = cache.changes().map(describe);
    assert_eq!((cache.snapshot().len(), cache.freshness().is_fresh()), (2, false));

    ensemble.restart(member).await.unwrap();
    assert_eq!(next(&mut changes).await, "removed deleted 2");
    assert!(second.clone().close(PATIENCE).await.unwrap().is_complete());

    let file = std::fs::read_dir(directory.path()).unwrap().next().unwrap().unwrap().path();
    std::fs::write(&file, "garbage").unwrap();
    let third = unconnected(&ensemble);
    assert_eq!(open(&third).await.unwrap().snapshot().len(), 1);
    assert_eq!(logs::count(&["ignoring a cache file", file.to_str().unwrap()]), 1);

    // A directory that cannot be created does not prevent a start.
    assert_eq!(Cache::new(&third, "/saved").cache_in(file.join("below")).await.unwrap().snapshot().len(), 1);
    assert_eq!(logs::count(&["failed to save the cache file", file.to_str().unwrap()]), 1);
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn a_revision_includes_all_earlier_writes_even_if_a_node_keeps_changing() {
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    put(&client, "/busy/latest", 0).await;
    let cache = Cache::new(&client, "/busy").await.unwrap();
    let write = async |n: u32| {
        let txn = client.txn().create(format!("/busy/{n}"), "").set("/busy/latest", n.to_string());
        (n, txn.commit().await.unwrap().zxid())
    };
    let check = async |(n, zxid): (u32, u64)| {
        let snapshot = cache.wait_for_revision(zxid).await.unwrap();
        assert!(snapshot.get(&n.to_string()).is_some(), "revision {} lacks write {zxid}", snapshot.revision());
    };

    // Several writes are always in flight, so every read of the cache is followed by new events.
    let writes = futures_util::stream::iter(0..1_000).map(write).buffered(4);
    soon("the last revision", writes.for_each_concurrent(None, check)).await;
}
