//! The history is bounded, and never makes an edit fail.

use futures_util::future::join_all;
use quorate_recipes::config::{HistoryError, HistoryWarning};

use super::{DIRECTORY, client, ensemble, history, history_error, nodes, orders, put, summary, undo_latest};

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn concurrent_edits_of_different_keys_succeed_and_leave_a_bounded_tree() {
    check_bounded(160).await;
}

#[quorate_testkit::test(worker_threads = 2)]
#[ignore = "slow"]
async fn ten_thousand_edits_leave_a_bounded_tree() {
    check_bounded(10_000).await;
}

async fn check_bounded(edits: usize) {
    const WRITERS: usize = 8;
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    let config = &orders(&client).await;

    let write = async |writer| {
        for value in 0..edits / WRITERS {
            let committed = config.edit().set(format!("key{writer}"), value).apply().await.unwrap();
            assert!(committed.warning.is_none(), "{:?}", committed.warning);
        }
    };
    join_all((0..WRITERS).map(write)).await;

    assert!(nodes(&client, "/config.quorate-history").await.len() <= 1 + 100 + WRITERS);
    config.edit().set("last", 1).commit().await.unwrap();
    let entries = history(&client).entries().await.unwrap();
    assert_eq!((entries.len(), entries.iter().any(|entry| entry.direct)), (100, false));
    let too_old = history(&client).restore(entries[99].revision - 2).await;
    assert!(matches!(history_error(too_old), HistoryError::TooOld { .. }));
}

#[quorate_testkit::test]
async fn large_edits_succeed_and_their_history_is_bounded_in_bytes() {
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    let config = orders(&client).await;
    let history = history(&client);
    for digit in 0..6 {
        let edit = config.edit().set("large", digit.to_string().repeat(300 << 10));
        assert!(edit.apply().await.unwrap().warning.is_none());
        assert!(nodes(&client, DIRECTORY).await.values().map(bytes::Bytes::len).sum::<usize>() <= 2 << 20);
    }

    let largest = config.edit().set("large", "x".repeat(899 << 10)).set("small", 1).apply().await.unwrap();

    assert!(matches!(largest.warning, Some(HistoryWarning::TooLarge { .. })));
    assert_eq!(summary(&history).await[0], "edit large:<unknown>><unknown> small:->1");
    let error = history_error(undo_latest(&history).await.apply().await);
    assert_eq!(error, HistoryError::Incomplete { keys: vec!["large".into()] });
    undo_latest(&history).await.force(true).apply().await.unwrap();
    assert_eq!(client.children("/config/orders").await.unwrap().names, ["large"]);
}

#[quorate_testkit::test]
async fn edit_succeeds_when_a_quota_rejects_its_record() {
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    let config = orders(&client).await;
    let history = history(&client);
    config.edit().set("a", 1).commit().await.unwrap();
    let quota = "/zookeeper/quota/config.quorate-history";
    client.create(quota).parents().await.unwrap();
    put(&client, &format!("{quota}/zookeeper_limits"), "count=-1,bytes=-1=;byteHardLimit=2000;countHardLimit=4").await;
    put(&client, &format!("{quota}/zookeeper_stats"), "count=0,bytes=0").await;

    for (key, value) in [("b", "x".repeat(3000)), ("a", "2".to_owned())] {
        let warning = config.edit().set(key, value).apply().await.unwrap().warning;
        assert!(matches!(warning, Some(HistoryWarning::Rejected { .. })), "{warning:?}");
    }

    assert_eq!(summary(&history).await, ["direct a:1>2", "edit b:-><unknown>", "edit a:->1"]);
}

#[quorate_testkit::test]
async fn purge_deletes_nodes_that_are_not_records() {
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    orders(&client).await.edit().set("a", 1).commit().await.unwrap();
    client.create(&format!("{DIRECTORY}/stray")).data("\n").await.unwrap();

    assert_eq!(history(&client).purge().await.unwrap(), 2);
    assert!(nodes(&client, DIRECTORY).await.is_empty());
}
