//! Runs the examples of docs/reference/etcd-migration.md. Each one is a part of a test in this file.

use std::time::Duration;

use anyhow::Result;
use futures_util::StreamExt;
use quorate::{Client, CreateMode, Error};
use quorate_recipes::{
    Cache, Discovery, Election, Instance, Leadership, Registry, cache::CacheChange, inspect, lock::node_name,
};
use quorate_sidecar::{internal::limits, testing::TestEnsemble};
use quorate_testkit::{timeouts, wait::eventually};

/// Starts a member with the default limits on session timeouts.
async fn start() -> Result<(TestEnsemble, Client)> {
    let ensemble = timeouts::ensemble(1).tick(Duration::from_millis(limits::TICK_MS)).start().await?;
    let client = connect(&ensemble).await?;
    Ok((ensemble, client))
}

/// Starts a member that deletes empty parents without the default delay of a minute.
async fn start_with_fast_reaping() -> Result<(TestEnsemble, Client)> {
    let builder = timeouts::ensemble(1).settings(|settings| settings.ensemble.reap_period = Duration::from_millis(100));
    let ensemble = builder.start().await?;
    let client = connect(&ensemble).await?;
    Ok((ensemble, client))
}

async fn wait_until_reaped(client: &Client, path: &str) {
    eventually("the parent is reaped", async || client.exists(path).await.unwrap().is_none()).await;
}

async fn connect(ensemble: &TestEnsemble) -> quorate::Result<Client> {
    Client::builder(ensemble.endpoints()).connect().await
}

#[test]
fn every_example_on_the_page_is_in_this_file() {
    let unindented = |text: &str| text.lines().map(str::trim_start).collect::<Vec<_>>().join("\n");
    let tests = unindented(include_str!("etcd_migration.rs"));
    let page = include_str!("../../docs/reference/etcd-migration.md");

    let examples: Vec<_> = page.split("```rust\n").skip(1).map(|rest| rest.split_once("```").unwrap().0).collect();

    assert!(!examples.is_empty());
    for example in examples {
        assert!(tests.contains(&unindented(example)), "no test runs this example:\n{example}");
    }
}

#[quorate_testkit::test]
async fn only_a_key_without_children_can_have_a_lease_or_be_deleted() -> Result<()> {
    let (ensemble, client) = start().await?;
    client.create("/hosts/2").ephemeral().parents().await?;

    client.create("/hosts/1/alive").ephemeral().parents().await?;
    client.set("/hosts/1/role", "primary").or_create().await?;

    let below_a_lease = client.set("/hosts/2/role", "standby").or_create().await;
    assert!(matches!(below_a_lease, Err(Error::NoChildrenForEphemerals { .. })), "{below_a_lease:?}");
    assert!(matches!(client.create("/hosts/1").ephemeral().await, Err(Error::NodeExists { .. })));
    assert!(matches!(client.delete("/hosts/1").await, Err(Error::NotEmpty { .. })));
    let observer = connect(&ensemble).await?;
    let _drained = client.close(Duration::from_secs(5)).await?;
    assert_eq!(observer.children("/hosts/1").linearizable().await?.names, ["role"]);
    Ok(())
}

#[quorate_testkit::test]
async fn transaction_needs_a_parent_that_was_made_persistent() -> Result<()> {
    let (_ensemble, client) = start_with_fast_reaping().await?;
    for path in ["/kept/1", "/implicit/1"] {
        client.create(path).parents().await?;
    }

    client.set("/kept", "").or_create().await?;
    for path in ["/kept/1", "/implicit/1"] {
        client.delete(path).await?;
    }
    wait_until_reaped(&client, "/implicit").await;

    assert!(client.children("/implicit").opt().await?.is_none());
    let orphan = client.txn().create("/implicit/2", "").commit().await;
    assert!(matches!(orphan, Err(Error::Txn { source, .. }) if matches!(*source, Error::NoNode { .. })));
    client.txn().create("/kept/2", "").commit().await?;
    Ok(())
}

#[quorate_testkit::test]
async fn mzxid_rejects_a_node_that_was_created_again() -> Result<()> {
    let (_ensemble, client) = start().await?;

    client.set("/jobs/7", "queued").or_create().await?;
    let read = client.get("/jobs/7").linearizable().await?;

    client.delete("/jobs/7").await?;
    client.create("/jobs/7").data("queued again").parents().await?;

    let stale = client.set("/jobs/7", "done").mzxid(read.stat.mzxid).await;
    assert!(matches!(stale, Err(Error::BadVersion { .. })));

    client.set("/jobs/7", "done").version(read.stat.version).await?;
    Ok(())
}

#[quorate_testkit::test]
async fn long_session_timeout_is_shortened() -> Result<()> {
    let (ensemble, _) = start().await?;
    let endpoints = ensemble.endpoints();

    let client = Client::builder(endpoints).session_timeout(Duration::from_secs(1000)).connect().await?;
    let granted = client.session().map(|session| session.negotiated_timeout());
    assert_eq!(granted, Some(Duration::from_secs(40)));
    Ok(())
}

#[quorate_testkit::test]
async fn cache_reports_the_changes_after_its_snapshot() -> Result<()> {
    let (_ensemble, client) = start().await?;

    client.set("/routes/eu", "10.0.0.1").or_create().await?;
    let routes = Cache::new(&client, "/routes").await?;
    let snapshot = routes.snapshot();
    assert_eq!(snapshot.len(), 1);

    client.create("/routes/us").data("10.0.0.2").await?;
    let change = routes.changes_since(snapshot).next().await;
    assert!(matches!(change, Some(CacheChange::Added { key, .. }) if key == "us"));
    Ok(())
}

async fn evict_and_campaign(client: Client) -> Result<(String, Leadership)> {
    let path = format!("/leaders/{}", node_name("eu/acme"));
    let election = Election::builder(&client, &path).id("worker-1").build()?;
    for participant in election.participants().await? {
        if participant.id() == "worker-1" {
            inspect::evict(&client, &path, participant.token).await?;
        }
    }
    let leadership = election.campaign().await?;
    Ok((path, leadership))
}

#[quorate_testkit::test]
async fn restarted_candidate_leads_once_it_evicts_its_old_entry() -> Result<()> {
    let (ensemble, client) = start().await?;
    let crashed = connect(&ensemble).await?;
    let candidate = Election::builder(&crashed, "/leaders/eu%2Facme").id("worker-1").build()?;
    let old_term = candidate.campaign().await?;
    crashed.abandon();
    let restarted = Election::builder(&client, candidate.path()).id("worker-1").build()?;
    assert!(restarted.enter().try_for(Duration::from_secs(1)).await?.is_none());
    let started = tokio::time::Instant::now();

    let (path, leadership) = evict_and_campaign(client.clone()).await?;

    assert!(started.elapsed() < Duration::from_secs(1));
    assert_eq!(path, candidate.path());
    assert!(leadership.token() > old_term.token());
    Ok(())
}

#[quorate_testkit::test]
async fn restarted_candidate_leads_after_the_election_was_reaped() -> Result<()> {
    let (_ensemble, client) = start_with_fast_reaping().await?;
    let (_, old_term) = evict_and_campaign(client.clone()).await?;
    let old_token = old_term.token();
    old_term.resign().await?;
    wait_until_reaped(&client, "/leaders").await;

    let (_, leadership) = evict_and_campaign(client.clone()).await?;

    assert!(leadership.token() > old_token);
    Ok(())
}

async fn take_over(client: &Client) -> Result<()> {
    if let Some(old) = client.exists("/workers/1").linearizable().await? {
        let txn = client.txn().delete("/workers/1").mzxid(old.mzxid);
        txn.create("/workers/1", "10.0.0.1").mode(CreateMode::Ephemeral).commit().await?;
    } else {
        client.create("/workers/1").data("10.0.0.1").ephemeral().parents().await?;
    }
    Ok(())
}

#[quorate_testkit::test]
async fn takeover_succeeds_after_the_parent_was_reaped() -> Result<()> {
    let (ensemble, client) = start_with_fast_reaping().await?;
    let stopped = connect(&ensemble).await?;
    stopped.create("/workers/1").ephemeral().parents().await?;
    let _drained = stopped.close(Duration::from_secs(5)).await?;
    wait_until_reaped(&client, "/workers").await;

    take_over(&client).await?;

    let node = client.get("/workers/1").await?;
    assert_eq!(node.data, "10.0.0.1");
    assert_eq!(node.stat.ephemeral_owner, client.session().map(|session| session.id()));
    Ok(())
}

#[quorate_testkit::test]
async fn only_a_replaced_node_outlives_the_old_session() -> Result<()> {
    let (ensemble, client) = start().await?;
    let crashed = connect(&ensemble).await?;
    for path in ["/workers/1", "/workers/2"] {
        crashed.create(path).ephemeral().parents().await?;
    }
    crashed.abandon();
    client.set("/workers/2", "10.0.0.2").or_create().await?;

    take_over(&client).await?;

    client.watch("/workers/2").once_deleted().await?;
    assert_eq!(client.get("/workers/1").await?.data, "10.0.0.1");
    let observer = connect(&ensemble).await?;
    let _drained = client.close(Duration::from_secs(5)).await?;
    assert!(observer.exists("/workers/1").linearizable().await?.is_none());
    Ok(())
}

#[quorate_testkit::test]
async fn only_a_view_without_a_grace_period_drops_instances_that_crash_together() -> Result<()> {
    let (ensemble, client) = start().await?;
    let crashed = connect(&ensemble).await?;
    let mut registrations = Vec::new();
    for port in [8080, 8081] {
        let instance = Instance::builder("stock").address("10.0.0.1").port(port);
        registrations.push(Registry::spring(&crashed).register(instance).await?);
    }
    let default_view = Discovery::spring(&client).service("stock").watch().await?;

    let view = Discovery::spring(&client).service("stock").grace(Duration::ZERO).watch().await?;
    let mut changes = view.changes();

    view.wait_for(2, Duration::from_secs(5)).await?;
    crashed.abandon();
    while !view.instances().is_empty() {
        changes.next().await;
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(default_view.instances().len(), 2);
    Ok(())
}
