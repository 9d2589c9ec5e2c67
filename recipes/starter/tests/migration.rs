//! A rolling update from a replica that uses the plain recipes to one that uses the starter, and its rollback.

mod plain;

use std::{
    collections::BTreeSet,
    future::ready,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use axum::routing::post;
use quorate::Client;
use quorate_starter::{Boot, CancellationToken, Problem, Service, testing::TestService};
use quorate_testkit::timeouts;

async fn orders(boot: Boot) -> quorate_starter::Result<Service<Client>> {
    let client = boot.client().clone();
    let locks = boot.locks("orders")?;
    Ok(boot
        .service(client)
        .leader("relay", |client, leadership| plain::relay(client, "starter", leadership))
        .job("expire", |client, run| plain::expire(client, "starter", run))
        .route("/pay", post(move || locks.run(42, |_| ready(Ok::<(), Problem>(()))))))
}

#[quorate_testkit::test]
async fn starter_and_plain_replicas_share_locks_leader_and_job() -> Result<()> {
    let ensemble = timeouts::ensemble(1).start().await?;
    // Keeps the namespace while the replicas are replaced.
    let idle = TestService::builder().endpoint(ensemble.endpoints()).set("spring.application.name", "idle");
    let idle = idle.start(|boot| ready(anyhow::Ok(boot.service(())))).await?;
    let client = idle.client();
    let start_plain = || {
        let stop = CancellationToken::new();
        (tokio::spawn(plain::run(ensemble.endpoint(1), idle.namespace().to_owned(), stop.clone())), stop)
    };

    let (old, stop_old) = start_plain();
    wait_for(client, "/terms", "plain", 1).await?;
    wait_for(client, "/runs", "plain", 1).await?;

    let new = idle
        .replica()
        .set("spring.application.name", "orders")
        .set("quorate.locks.orders.path", "/locks/orders")
        .set("quorate.locks.orders.wait", "0s")
        .set("quorate.leaders.relay.path", "/leaders/relay")
        .set("quorate.jobs.expire.path", "/jobs/expire")
        .set("quorate.jobs.expire.every", "200ms")
        .start(orders)
        .await?;
    assert_shared(&new, 1).await?;

    stop_old.cancel();
    old.await??;
    assert_eq!(pay(&new).await?, 200);
    wait_for(client, "/terms", "starter", 1).await?;
    wait_for(client, "/runs", "starter", 1).await?;

    let (old, stop_old) = start_plain();
    assert_shared(&new, 2).await?;
    new.stop().await?;
    wait_for(client, "/terms", "plain", 2).await?;
    wait_for(client, "/runs", "plain", count(client, "/runs", "plain").await? + 1).await?;
    stop_old.cancel();
    old.await??;

    let runs = client.children("/runs").await?.names;
    let due_times: BTreeSet<_> = runs.iter().map(|name| name.split('-').next()).collect();
    assert_eq!(due_times.len(), runs.len(), "a due time ran twice: {runs:?}");
    Ok(())
}

/// Runs both replicas for several due times. The later one must not lead, and the plain one must keep its lock.
async fn assert_shared(starter: &TestService, terms: usize) -> Result<()> {
    let client = starter.client();
    wait_for(client, "/leaders/relay", "", 2).await?;
    wait_for(client, "/runs", "", count(client, "/runs", "").await? + 4).await?;
    assert_eq!(count(client, "/terms", "").await?, terms);
    assert_eq!(pay(starter).await?, 409);
    Ok(())
}

async fn pay(service: &TestService) -> Result<u16> {
    Ok(service.http().post(service.url("/pay")).send().await?.status().as_u16())
}

/// Counts the children of `parent` whose name contains `part`.
async fn count(client: &Client, parent: &str, part: &str) -> Result<usize> {
    let children = client.children(parent).opt().await?;
    Ok(children.into_iter().flat_map(|children| children.names).filter(|name| name.contains(part)).count())
}

async fn wait_for(client: &Client, parent: &str, part: &str, at_least: usize) -> Result<()> {
    let deadline = Instant::now() + Duration::from_secs(60);
    while count(client, parent, part).await? < at_least {
        ensure!(Instant::now() < deadline, "timed out waiting for {at_least} children of {parent} with {part:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}
