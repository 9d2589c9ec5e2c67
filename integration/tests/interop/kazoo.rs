//! kazoo, the Python client for ZooKeeper.

use std::{path::Path, process::Command, time::Duration};

use anyhow::{Context, Result, ensure};
use quorate_integration::{
    cluster::{Options, on_processes},
    ensemble::Ensemble,
    eventually::{SOON, eventually},
    load::{close, connect},
    peers,
};
use quorate_recipes::Mutex;
use tokio::time::timeout;

use crate::{
    cold_start,
    java::ask,
    options,
    program::{Program, listed_queue, source},
};

pub(crate) fn python(peer: &Path, script: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(peer.join("bin/python"));
    command.arg("-u").arg(source(script)).args(arguments);
    command
}

#[test]
fn kazoo_and_its_recipes_work() {
    let peer = peers::find(peers::KAZOO);

    on_processes(options(), async |cluster| {
        let program = Program::start("kazoo", python(&peer, "kazoo/recipes.py", &[&cluster.zookeeper_addresses()]))?;
        let said = program.succeeds().await?;
        ensure!(said.iter().any(|line| line == "all passed"), "{said:?}");
        Ok(())
    });
}

#[test]
fn kazoos_locks_and_ours_exclude_each_other() {
    let peer = peers::find(peers::KAZOO);

    on_processes(options(), async |cluster| {
        let mut kazoo = Program::start("kazoo", python(&peer, "kazoo/locks.py", &[&cluster.zookeeper_addresses()]))?;
        kazoo.says("ready").await?;
        let client = connect(cluster.endpoints(), cluster.tick() * 20).await?;

        for kind in ["Lock", "ReadLock", "WriteLock", "Election", "patterns"] {
            let path = format!("/mixed/{kind}");
            let mutex = Mutex::new(&client, &path)?;

            // Rust holds the lock. kazoo waits, and acquires it next.
            let guard = mutex.lock().await?;
            kazoo.tell(&format!("try {kind} {path}")).await?;
            ensure!(kazoo.says("").await? == "taken", "two holders: {kind}");
            kazoo.tell(&format!("acquire {kind} {path}")).await?;
            kazoo.says("asks").await?;
            eventually("kazoo waits", SOON, async || match mutex.queue().await {
                Ok(queue) if queue.len() == 2 => Ok(()),
                other => Err(format!("{other:?}")),
            })
            .await?;
            // A second Rust contender queues behind kazoo.
            let waiting = mutex.lock();
            let mut waiting = std::pin::pin!(async { waiting.await });
            ensure!(timeout(Duration::from_millis(200), &mut waiting).await.is_err(), "two holders: {kind}");
            guard.release().await?;
            kazoo.says("holds").await?;
            let queue = listed_queue(cluster, &path).await?;
            let is_kazoo = queue[0]["holds"] == true && queue[0]["pid"].is_null();
            ensure!(is_kazoo && queue[1]["holds"] == false && queue[1]["pid"] == std::process::id(), "{kind}: {queue}");

            // kazoo holds the lock. Rust waits, and acquires it next.
            ensure!(timeout(Duration::from_millis(200), &mut waiting).await.is_err(), "two holders: {kind}");
            client.sync("/").await?;
            ensure!(mutex.try_lock().await?.is_none(), "two holders: {kind}");
            kazoo.tell(&format!("release {kind} {path}")).await?;
            kazoo.says("released").await?;
            timeout(SOON, waiting).await.context("the free lock was not granted")??.release().await?;
        }
        kazoo.tell("end").await?;
        kazoo.succeeds().await?;
        close(client).await
    });
}

#[test]
fn kazoo_reuses_its_lock_on_a_path_that_quorate_created() {
    let peer = peers::find(peers::KAZOO);

    let options =
        Options { members: 1, arguments: vec!["--reap-period-ms".into(), "100".into()], ..Options::default() };
    on_processes(options, async |cluster| {
        let mut kazoo = Program::start("kazoo", python(&peer, "kazoo/locks.py", &[&cluster.zookeeper_addresses()]))?;
        kazoo.says("ready").await?;
        let client = connect(cluster.endpoints(), cluster.tick() * 20).await?;
        let shared = Mutex::new(&client, "/shared")?;
        let own = Mutex::new(&client, "/own")?;
        let guard = shared.lock().await?;
        kazoo.tell("acquire Lock /shared").await?;
        kazoo.says("asks").await?;
        eventually("kazoo waits", SOON, async || match shared.queue().await {
            Ok(queue) if queue.len() == 2 => Ok(()),
            other => Err(format!("{other:?}")),
        })
        .await?;
        guard.release().await?;
        kazoo.says("holds").await?;
        kazoo.tell("release Lock /shared").await?;
        kazoo.says("released").await?;

        own.lock().await?.release().await?;
        eventually("the lock that kazoo did not use is reaped", SOON, async || match client.exists("/own").await {
            Ok(None) => Ok(()),
            other => Err(format!("{other:?}")),
        })
        .await?;

        kazoo.tell("again Lock /shared").await?;
        kazoo.says("holds").await?;
        kazoo.tell("end").await?;
        kazoo.succeeds().await?;
        close(client).await
    });
}

#[test]
fn kazoo_gets_its_lock_after_the_path_that_it_checked_was_deleted() {
    let peer = peers::find(peers::KAZOO);

    let options =
        Options { members: 1, arguments: vec!["--reap-period-ms".into(), "100".into()], ..Options::default() };
    on_processes(options, async |cluster| {
        let mut kazoo = Program::start("kazoo", python(&peer, "kazoo/locks.py", &[&cluster.zookeeper_addresses()]))?;
        kazoo.says("ready").await?;
        let client = connect(cluster.endpoints(), cluster.tick() * 20).await?;
        let is_reaped = async |path: &str| {
            ensure!(client.exists(path).await?.is_none(), "{path} exists");
            Ok(())
        };

        for kind in ["Lock", "ReadLock", "WriteLock", "Election"] {
            let root = format!("/{kind}");
            let path = format!("{root}/key");
            let mutex = Mutex::new(&client, &path)?;
            let guard = mutex.lock().await?;
            ask(&mut kazoo, &format!("check {kind} {path}"), "checked").await?;
            guard.release().await?;
            eventually("the path and its parent are deleted", SOON, || is_reaped(&root)).await?;

            ask(&mut kazoo, &format!("again {kind} {path}"), "holds").await?;
            ensure!(mutex.try_lock().await?.is_none(), "two holders: {kind}");
            ask(&mut kazoo, &format!("release {kind} {path}"), "released").await?;

            // A lock that is reused starts by listing its path, so the restored path must stay.
            Mutex::new(&client, "/own/key")?.lock().await?.release().await?;
            eventually("the reaper has run", SOON, || is_reaped("/own")).await?;
            ask(&mut kazoo, &format!("again {kind} {path}"), "holds").await?;
        }
        close(client).await
    });
}

/// Returns the member that the program is connected to.
async fn home(program: &mut Program, doors: &[(u8, String)]) -> Result<u8> {
    program.tell("where").await?;
    let port = program.says("at ").await?;
    let found = doors.iter().find(|(_, door)| door.ends_with(&format!(":{port}")));
    Ok(found.with_context(|| format!("unknown port {port}"))?.0)
}

#[test]
fn kazoo_session_fails_over_with_its_ephemerals_and_watches() {
    let peer = peers::find(peers::KAZOO);

    on_processes(options(), async |cluster| {
        let doors: Vec<_> =
            cluster.ids().into_iter().map(|id| (id, cluster.zookeeper_address(id).to_string())).collect();
        let mut program = Program::start("kazoo", python(&peer, "kazoo/moves.py", &[&cluster.zookeeper_addresses()]))?;
        program.says("ready").await?;
        for round in 0..2 {
            let at = home(&mut program, &doors).await?;
            cluster.kill(at).await?;
            program.tell(&format!("killed {round}")).await?;
            program.says("moved").await?;
            cluster.start(at).await?;
            cluster.all_ready().await?;
        }
        cold_start(cluster).await?;
        program.tell("killed all").await?;
        program.says("moved").await?;
        program.tell("end").await?;
        program.succeeds().await?;
        Ok(())
    });
}
