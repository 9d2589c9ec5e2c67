//! The history of settings, and rollbacks.

mod access;
mod limits;
mod series;

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate::Client;
use quorate_recipes::{
    config::{Config, ConfigError, History, HistoryEntry, HistoryError, Rollback, applications, mask},
    internal::stored_settings,
};

use super::{client, ensemble, orders, put};

const DIRECTORY: &str = "/config.quorate-history/orders";

fn history(client: &Client) -> History {
    History::new(client, "/config", "orders")
}

/// The readable nodes below `root`.
async fn nodes(client: &Client, root: &str) -> BTreeMap<String, Bytes> {
    let mut nodes = BTreeMap::new();
    let mut parents = vec![root.to_owned()];
    while let Some(parent) = parents.pop() {
        for name in client.children(&parent).await.map(|list| list.names).unwrap_or_default() {
            let path = format!("{parent}/{name}");
            let Ok(node) = client.get(&path).await else { continue };
            parents.extend((node.stat.num_children > 0).then(|| path.clone()));
            nodes.insert(path, node.data);
        }
    }
    nodes
}

/// One line for each entry, newest first.
async fn summary(history: &History) -> Vec<String> {
    let line = |entry: &HistoryEntry| {
        let value = |value: &Option<String>| value.clone().unwrap_or_else(|| "-".into());
        let changes =
            entry.changes.iter().map(|one| format!(" {}:{}>{}", one.key, value(&one.before), value(&one.after)));
        [if entry.direct { "direct" } else { "edit" }.to_owned()].into_iter().chain(changes).collect()
    };
    history.entries().await.unwrap().iter().map(line).collect()
}

async fn undo_latest(history: &History) -> Rollback {
    history.undo(history.entries().await.unwrap()[0].revision).await.unwrap()
}

fn history_error<T: std::fmt::Debug>(result: Result<T, ConfigError>) -> HistoryError {
    match result {
        Err(ConfigError::History(error)) => error,
        other => panic!("{other:?}"),
    }
}

#[quorate_testkit::test]
async fn edit_of_several_contexts_is_one_entry_in_the_same_transaction() {
    let ensemble = ensemble(1).await;
    let client = Client::builder(ensemble.endpoints()).auth("digest", "ann:secret").connect().await.unwrap();
    let config = orders(&client).await;
    let prod = config.edit().profile("prod").set("b", "é\n");

    let committed = config.edit().set("a", 1).and(prod).message("first").apply().await.unwrap();
    config.edit().set("a", 1).commit().await.unwrap();
    config.edit().expect("a", None).set("a", 2).commit().await.unwrap_err();
    let too_long = config.edit().set("a", 3).message("x".repeat(1025)).commit().await;

    assert!(matches!(history_error(too_long), HistoryError::MessageTooLong { .. }));
    let [entry] = &history(&client).entries().await.unwrap()[..] else { panic!("expected one entry") };
    assert_eq!((entry.revision, &entry.changes), (committed.revision, &committed.changes));
    assert_eq!((entry.author.as_deref(), entry.message.as_deref()), (Some("digest:ann"), Some("first")));
    assert!(entry.complete && !entry.direct && entry.time.unwrap().elapsed().unwrap().as_secs() < 600);
    assert_eq!(summary(&history(&client).profile("prod")).await, ["edit b:->é\n"]);
    assert_eq!(client.children("/config").await.unwrap().names, ["orders", "orders,prod"]);
    assert!(summary(&History::new(&client, "/config", "order")).await.is_empty());
}

#[quorate_testkit::test]
async fn undo_detects_later_changes_and_can_be_repeated() {
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    let config = orders(&client).await;
    let history = history(&client);
    config.edit().set("max-size", 1).set("b", 1).commit().await.unwrap();
    let bad = config.edit().remove("max-size").set("b", 2).commit().await.unwrap();
    config.edit().set("maxSize", 3).set("other", 3).commit().await.unwrap();

    let conflict = history_error(history.undo(bad).await.unwrap().apply().await);
    assert_eq!(conflict, HistoryError::Conflict { keys: vec!["maxSize".into()] });

    let outdated = history.undo(bad).await.unwrap().force(true);
    let undone = history.undo(bad).await.unwrap().force(true).apply().await.unwrap();
    assert_eq!(Vec::from_iter(nodes(&client, "/config/orders").await.into_values()), ["1", "1", "3"]);
    assert!(matches!(outdated.apply().await, Err(ConfigError::Conflict { .. })));
    let repeated = history.undo(bad).await.unwrap().apply().await.unwrap();
    assert_eq!((repeated.revision, repeated.changes), (undone.revision, vec![]));
    assert_eq!(history.entries().await.unwrap()[0].undoes, Some(bad));
    assert!(matches!(history_error(history.undo(bad + 1000).await), HistoryError::NoRevision { .. }));
    assert!(matches!(history_error(history.restore(bad + 1000).await), HistoryError::NoRevision { .. }));
}

#[quorate_testkit::test]
async fn direct_changes_are_shown_and_are_conflicts() {
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    let config = orders(&client).await;
    let history = history(&client);
    let first = config.edit().set("a", 1).set("b", 1).set("c", 1).commit().await.unwrap();
    put(&client, "/config/orders/a", 2).await;
    client.delete("/config/orders/b").await.unwrap();
    config.refresh().await.unwrap();
    let second = config.edit().set("a", 3).set("b", 3).commit().await.unwrap();
    client.delete("/config/orders/c").await.unwrap();
    config.edit().set("d", 1).commit().await.unwrap();
    put(&client, "/config/orders/a", 4).await;
    put(&client, "/config/orders/db/url", "u").await;

    let mut lines = summary(&history).await;
    // The revision of the deletion of `c` is not known exactly.
    let deletion = lines.iter().position(|line| line == "direct c:1>-").expect("the deletion is shown");
    lines.remove(deletion);
    let expected = [
        "direct db.url:->u",
        "direct a:3>4",
        "edit d:->1",
        "edit a:2>3 b:->3",
        "direct b:1>-",
        "direct a:1>2",
        "edit a:->1 b:->1 c:->1",
    ];
    assert_eq!(lines, expected);
    assert_eq!(history.undo(second).await.unwrap().conflicts(), ["a"]);
    assert_eq!(history.restore(first).await.unwrap().conflicts(), ["a", "c", "db", "db.url"]);

    undo_latest(&history).await.apply().await.unwrap();
    assert_eq!(client.exists("/config/orders/db").await.unwrap(), None, "an empty parent would be a setting");
    history.restore(first).await.unwrap().force(true).apply().await.unwrap();
    assert_eq!(Vec::from_iter(nodes(&client, "/config/orders").await.into_values()), ["1", "1", "1"]);
}

#[quorate_testkit::test]
async fn direct_change_of_an_unrecorded_value_cannot_be_undone() {
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    put(&client, "/config/orders/a", 1).await;
    put(&client, "/config/orders/a", 2).await;

    assert_eq!(summary(&history(&client)).await, ["direct a:<unknown>>2", "direct a:-><unknown>"]);
    let error = history_error(undo_latest(&history(&client)).await.apply().await);
    assert_eq!(error, HistoryError::Incomplete { keys: vec!["a".into()] });
}

#[quorate_testkit::test]
async fn deleted_settings_can_be_restored_until_their_history_is_purged() {
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await.namespace("team").unwrap();
    let config = orders(&client).await;
    let history = history(&client);
    let revision = config.edit().profile("prod").set("password", "hunter2").commit().await.unwrap();
    let before = nodes(&client, "/config").await;
    client.delete("/config").recursive().await.unwrap();

    assert_eq!(summary(&history).await, ["direct password:hunter2>-", "edit password:->hunter2"]);
    undo_latest(&history).await.apply().await.unwrap();
    assert_eq!(nodes(&client, "/config").await, before);

    assert_eq!(history.purge().await.unwrap(), 2);
    assert!(nodes(&client, "/config.quorate-history").await.values().all(Bytes::is_empty));
    assert_eq!((summary(&history).await, nodes(&client, "/config").await), (vec![], before));
    config.refresh().await.unwrap();
    config.edit().profile("prod").set("a", 1).commit().await.unwrap();
    assert_eq!(summary(&history).await, ["edit a:->1"]);
    assert!(matches!(history_error(history.restore(revision).await), HistoryError::TooOld { .. }));
}

#[quorate_testkit::test]
async fn history_survives_recoveries_of_the_ensemble() {
    let mut ensemble = ensemble(1).await;
    let old = client(&ensemble).await;
    for key in ["kept", "edited"] {
        put(&old, &format!("/config/orders/{key}"), 0).await;
    }
    let config = orders(&old).await;
    let first = config.edit().set("a", 1).set("b", 1).commit().await.unwrap();
    let second = config.edit().set("a", 2).commit().await.unwrap();
    // Only its time shows that the direct change is later than the edit.
    while old.set("/config/orders/b", "2").await.unwrap().mtime_ms
        <= old.get("/config/orders/a").await.unwrap().stat.mtime_ms
    {}

    ensemble.recover(1).await.unwrap();
    orders(&client(&ensemble).await).await.edit().set("edited", 1).commit().await.unwrap();
    ensemble.recover(1).await.unwrap();

    let client = client(&ensemble).await;
    let history = history(&client);
    assert_eq!(summary(&history).await, ["direct b:1>2", "edit edited:0>1", "edit a:1>2", "edit a:->1 b:->1"]);
    assert_eq!(history.undo(second).await.unwrap().changes().len(), 1);
    history.restore(first).await.unwrap().force(true).apply().await.unwrap();
    assert_eq!(Vec::from_iter(nodes(&client, "/config/orders").await.into_values()), ["1", "1", "0", "0"]);
}

#[quorate_testkit::test]
async fn history_of_a_nested_application_is_not_listed_and_is_masked() {
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    for application in ["shop/orders", "shop/eu/orders"] {
        let config = Config::spring(&client).application(application).await.unwrap();
        config.edit().set("password", "hunter2").commit().await.unwrap();
    }

    assert_eq!(applications(&client, "/config").await.unwrap(), [("shop".to_owned(), Vec::<String>::new())]);
    let shop = Config::spring(&client).application("shop").await.unwrap();
    let stored = stored_settings(&shop, "/config/shop");
    assert_eq!(stored.len(), 3, "two settings and one record");
    for (key, value) in stored {
        assert!(!mask(&key, &value).contains("hunter2"), "{key}");
    }
}

#[quorate_testkit::test]
async fn damaged_record_cannot_add_a_future_revision() {
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    orders(&client).await.edit().set("a", 1).commit().await.unwrap();
    let record = concat!(
        "\n",
        r#"{"format":1,"nodes":[{"path":"b","after":null,"#,
        r#""before":{"data":"1","czxid":18446744073709551615,"mzxid":1,"mtime_ms":1}}]}"#
    );
    client.create(&format!("{DIRECTORY}/damaged-1-0000000009")).data(record).await.unwrap();

    assert_eq!(summary(&history(&client)).await[0], "edit b:1>-");
}
