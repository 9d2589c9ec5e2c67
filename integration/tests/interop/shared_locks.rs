//! Curator and this project's recipes share a read-write lock and a semaphore, also when either side is killed.

use std::{path::Path, process::Command};

use anyhow::{Context, Result, ensure};
use quorate::Client;
use quorate_integration::{
    cluster::{Cluster, on_processes},
    ensemble::Ensemble,
    eventually::{SOON, eventually},
    load::connect,
    peers,
    process::binary,
};
use quorate_recipes::{RwLock, Semaphore, inspect};

use crate::{
    java::ask,
    options,
    program::{Program, source},
};

const CATALOG: &str = "/mixed/catalog";
const EXPORTS: &str = "/mixed/exports";

/// Starts the Java program. Dropping a [`Program`] kills it with SIGKILL.
async fn curator(peer: &Path, cluster: &Cluster) -> Result<Program> {
    let mut command = peers::java(peer, None);
    command.arg(source("java/Locks.java")).args([&cluster.zookeeper_addresses(), CATALOG, EXPORTS, "3"]);
    let mut java = Program::start("curator", command)?;
    java.says("ready").await?;
    Ok(java)
}

/// Starts a Rust process that holds a lock until it is killed.
async fn rust_holder(cluster: &Cluster, arguments: &[&str]) -> Result<Program> {
    let mut command = Command::new(binary()?);
    command.arg("lock").args(arguments).args(["--ttl", "4s", "--", "sh", "-c", "echo held; exec sleep 600"]);
    command.env("QUORATE_ENDPOINT", cluster.endpoints().join(","));
    let mut holder = Program::start("quorate lock", command)?;
    holder.says("held").await?;
    Ok(holder)
}

async fn expect(java: &mut Program, request: &str, acquired: bool) -> Result<()> {
    let answer = ask(java, request, "acquired").await?;
    ensure!(answer == acquired.to_string(), "Curator answered {answer} to {request:?}");
    Ok(())
}

async fn granted(java: &mut Program) -> Result<()> {
    ensure!(java.says("acquired").await? == "true", "Curator's wait timed out");
    Ok(())
}

/// Waits until the queue has this many holders and waiters.
async fn queue_is(client: &Client, path: &str, expected: (usize, usize)) -> Result<()> {
    eventually("the queue has its holders and waiters", SOON, || async {
        let entries = inspect::read(client, path).await?.map(|queue| queue.entries).unwrap_or_default();
        let holders = entries.iter().filter(|entry| entry.is_holder).count();
        ensure!((holders, entries.len() - holders) == expected, "{entries:?}");
        Ok(())
    })
    .await?;
    Ok(())
}

#[test]
fn curator_shares_the_read_write_lock() {
    let peer = peers::find(peers::CURATOR);

    on_processes(options(), async |cluster| {
        let mut java = curator(&peer, cluster).await?;
        let client = connect(cluster.endpoints(), cluster.tick() * 20).await?;
        let lock = RwLock::new(&client, CATALOG)?;

        // Java first.
        expect(&mut java, "read 60000", true).await?;
        lock.try_read().await?.context("readers do not share")?.release().await?;
        ensure!(lock.try_write().await?.is_none());
        let writer = tokio::spawn(lock.write().into_future());
        queue_is(&client, CATALOG, (1, 1)).await?;
        ask(&mut java, "release", "released").await?;
        let writer = writer.await??;

        // Rust first. A writer that is already waiting does not get in during a downgrade.
        expect(&mut java, "read 200", false).await?;
        java.tell("write 60000").await?;
        queue_is(&client, CATALOG, (1, 1)).await?;
        let reader = writer.downgrade().await?;
        queue_is(&client, CATALOG, (1, 1)).await?;
        reader.release().await?;
        granted(&mut java).await?;
        ensure!(lock.try_read().await?.is_none() && lock.try_write().await?.is_none());
        ask(&mut java, "release", "released").await?;

        // Curator itself sees the downgraded node as a reader.
        let reader = lock.write().await?.downgrade().await?;
        expect(&mut java, "write 200", false).await?;
        expect(&mut java, "read 60000", true).await?;
        ask(&mut java, "release", "released").await?;
        reader.release().await?;

        let holder = rust_holder(cluster, &[CATALOG, "--read"]).await?;
        expect(&mut java, "write 200", false).await?;
        drop(holder);
        expect(&mut java, "write 60000", true).await?;

        let reader = tokio::spawn(lock.read().timeout(SOON).into_future());
        queue_is(&client, CATALOG, (1, 1)).await?;
        drop(java);
        Ok(reader.await??.release().await?)
    });
}

#[test]
fn curator_shares_the_semaphore() {
    let peer = peers::find(peers::CURATOR);

    on_processes(options(), async |cluster| {
        let mut java = curator(&peer, cluster).await?;
        let client = connect(cluster.endpoints(), cluster.tick() * 20).await?;
        let semaphore = Semaphore::new(&client, EXPORTS, 3)?;

        // Java first.
        expect(&mut java, "permits 60000 2", true).await?;
        ensure!(semaphore.try_acquire(2).await?.is_none());
        semaphore.try_acquire(1).await?.context("the third permit is not free")?.release().await?;
        let all = tokio::spawn(semaphore.acquire(3).into_future());
        queue_is(&client, EXPORTS, (2, 1)).await?;
        ask(&mut java, "release", "released").await?;
        let all = all.await??;

        // Rust first.
        expect(&mut java, "permits 200 1", false).await?;
        java.tell("permits 60000 2").await?;
        queue_is(&client, EXPORTS, (1, 1)).await?;
        all.release().await?;
        granted(&mut java).await?;

        let holder = rust_holder(cluster, &[EXPORTS, "--permits", "3"]).await?;
        expect(&mut java, "permits 200 1", false).await?;
        drop(holder);
        expect(&mut java, "permits 60000 1", true).await?;

        // Java is killed while it holds all permits and waits for another.
        java.tell("permits 60000 1").await?;
        queue_is(&client, EXPORTS, (3, 1)).await?;
        let all = tokio::spawn(semaphore.acquire(3).timeout(SOON).into_future());
        queue_is(&client, EXPORTS, (3, 2)).await?;
        drop(java);
        Ok(all.await??.release().await?)
    });
}
