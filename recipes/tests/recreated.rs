//! Updates of a node that is deleted and created again after the recipe has read it. The new node has the same version,
//! so only its mzxid reveals the change.

use std::pin::pin;

use futures_util::FutureExt as _;
use quorate::{Client, CreateMode, Txn};
use quorate_recipes::{
    SharedValue,
    config::{Config, ConfigError, History},
    discovery::{Instance, InstanceBuilder, Registry, Status},
};
use quorate_sidecar::testing::TestEnsemble;
use quorate_testkit::{timeouts, wait::soon};

const LIMIT: &str = "/config/orders/limit";
const INSTANCE: &str = "/services/orders/a";

async fn start() -> (TestEnsemble, Client) {
    let ensemble = timeouts::ensemble(1).start().await.unwrap();
    let client = Client::builder(ensemble.endpoints()).connect().await.unwrap();
    (ensemble, client)
}

fn recreate(client: &Client, path: &str, data: &str) -> Txn {
    client.txn().delete(path).create(path, data.to_owned())
}

/// Adds one to a value of 1, which is recreated as 10 between the first read and its write.
async fn update_during_recreation(client: &Client) -> u32 {
    let value = SharedValue::json::<u32>(client, "/value").unwrap();
    value.set(&1).await.unwrap();
    let mut recreation = pin!(recreate(client, "/value", "10").commit().fuse());
    let updated = value.update(|value| {
        // The first poll queues the transaction ahead of the write.
        _ = recreation.as_mut().now_or_never();
        *value += 1;
    });
    updated.await.unwrap()
}

async fn orders(client: &Client) -> Config {
    let config = Config::spring(client).application("orders").await.unwrap();
    config.edit().set("limit", 1).commit().await.unwrap();
    config
}

fn instance() -> InstanceBuilder {
    Instance::builder("orders").id("a").address("10.0.0.7").port(8001)
}

#[quorate_testkit::test]
async fn shared_value_starts_again_from_a_recreated_node() {
    let (_ensemble, client) = start().await;

    assert_eq!(update_during_recreation(&client).await, 11);
}

#[quorate_testkit::test]
async fn edit_conflicts_with_a_recreated_setting() {
    let (_ensemble, client) = start().await;
    let config = orders(&client).await;
    let edits =
        [config.edit().set("limit", 2), config.edit().remove("limit"), config.edit().set("limit", 1).set("other", 1)];

    recreate(&client, LIMIT, "10").await.unwrap();

    for edit in edits {
        let result = edit.commit().await;
        assert!(matches!(&result, Err(ConfigError::Conflict { key }) if key == "limit"), "{result:?}");
    }
    assert_eq!(client.get(LIMIT).await.unwrap().data, "10");
}

#[quorate_testkit::test]
async fn rollback_conflicts_with_a_recreated_setting() {
    let (_ensemble, client) = start().await;
    let _config = orders(&client).await;
    let revision = client.get(LIMIT).await.unwrap().stat.mzxid;
    let rollback = History::new(&client, "/config", "orders").undo(revision).await.unwrap();

    recreate(&client, LIMIT, "10").await.unwrap();

    let result = rollback.apply().await;
    assert!(matches!(&result, Err(ConfigError::Conflict { key }) if key == "limit"), "{result:?}");
    assert_eq!(client.get(LIMIT).await.unwrap().data, "10");
}

/// A recovery gives every node a new mzxid, and keeps its data and version.
#[quorate_testkit::test]
async fn settings_can_be_edited_after_a_recovery() {
    let (mut ensemble, client) = start().await;
    let config = orders(&client).await;
    let session = client.session().unwrap();

    ensemble.recover(1).await.unwrap();
    soon("the loss of the session", session.lost()).await;
    soon("a refresh", config.refresh()).await.unwrap();

    config.edit().set("limit", 2).commit().await.unwrap();
}

#[quorate_testkit::test]
async fn status_override_keeps_the_address_of_a_recreated_instance() {
    let (_ensemble, client) = start().await;
    let registry = Registry::spring(&client);
    let registration = registry.register(instance()).await.unwrap();
    let first = String::from_utf8(client.get(INSTANCE).await.unwrap().data.into()).unwrap();
    let second = first.replace("10.0.0.7", "10.0.0.8");
    registration.deregister().await.unwrap();

    // Each round lets `set_status` receive one more reply before the instance is replaced.
    for replies in 0..4 {
        client.create(INSTANCE).data(first.clone()).parents().await.unwrap();
        let mut set_status = pin!(registry.set_status("orders", "a", Status::OutOfService).fuse());
        for _ in 0..replies {
            _ = set_status.as_mut().now_or_never();
            client.sync("/").await.unwrap();
        }
        recreate(&client, INSTANCE, &second).mode(CreateMode::Ephemeral).await.unwrap();
        soon("the override", set_status).await.unwrap();

        let stored = client.get(INSTANCE).await.unwrap().data;
        assert!(String::from_utf8_lossy(&stored).contains("10.0.0.8"), "after {replies} replies: {stored:?}");
        registry.set_status("orders", "a", Status::Up).await.unwrap();
        client.delete(INSTANCE).await.unwrap();
    }
}
