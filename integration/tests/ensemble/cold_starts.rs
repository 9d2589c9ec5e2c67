//! Fencing tokens and sessions after all disks were lost, or returned to an earlier state.

use std::{fs, process::Command};

use anyhow::{Context, Result, ensure};
use quorate::Client;
use quorate_integration::{
    admin,
    cluster::{Cluster, Options, on_processes},
    ensemble::Ensemble,
    eventually::{SOON, eventually, never},
    load::{close, connect},
};
use quorate_recipes::lock::Mutex;
use tokio::time::timeout;

async fn client_of(cluster: &Cluster) -> Result<Client> {
    connect(cluster.endpoints(), cluster.tick() * 20).await
}

/// Acquires and releases a lock in a new session, and returns its fencing token.
async fn next_token(cluster: &Cluster) -> Result<u64> {
    let client = client_of(cluster).await?;
    let guard = timeout(SOON, Mutex::new(&client, "/lock")?.lock()).await??;
    let token = guard.token().get();
    guard.release().await?;
    close(client).await?;
    Ok(token)
}

#[test]
fn members_wait_after_all_disks_are_lost_and_a_new_ensemble_has_higher_tokens() {
    on_processes(Options::default(), async |cluster| {
        for _ in 0..10 {
            next_token(cluster).await?;
        }
        let before = next_token(cluster).await?;
        cluster.kill_all().await?;

        for id in cluster.ids() {
            cluster.wipe(id).await?;
            cluster.start(id).await?;
            cluster.started(id).await?;
        }

        let elects = never("the empty disks have a leader", cluster.election_timeout() * 6, async || {
            ensure!(cluster.status(1).await?.leader.is_some());
            Ok(())
        });
        elects.await?;
        for id in cluster.ids() {
            let (code, body) = admin::get(cluster.admin_address(id), "/readyz").await?;
            ensure!(code == 503 && body.contains("`quorate snapshot restore`"), "member {id}: {code} {body}");
        }

        cluster.initialize().await?;
        let after = next_token(cluster).await?;
        ensure!(after > before, "the token went from {before} to {after}");
        Ok(())
    });
}

/// The copies contain the holder's session, but not its lock.
#[test]
fn volume_snapshots_repeat_no_token_and_end_the_locks_that_they_lack() {
    on_processes(Options::default(), async |cluster| {
        let holder = client_of(cluster).await?;
        let session = holder.session().context("the client has no session")?.id();
        cluster.converged().await?;
        for id in cluster.ids() {
            cluster.pause(id).await?;
            let data = cluster.data(id);
            ensure!(Command::new("cp").arg("-R").arg(&data).arg(data.with_extension("copy")).status()?.success());
            cluster.resume(id).await?;
        }
        let guard = Mutex::new(&holder, "/lock")?.lock().await?;
        let before = guard.token().get();

        cluster.kill_all().await?;
        for id in cluster.ids() {
            cluster.wipe(id).await?;
            fs::rename(cluster.data(id).with_extension("copy"), cluster.data(id))?;
        }
        cluster.start_all().await?;
        cluster.all_ready().await?;

        let after = next_token(cluster).await?;
        ensure!(after > before + 100_000, "the token went from {before} to {after}");
        let has_new_session = eventually("the holder has a new session", SOON, async || {
            ensure!(holder.session().is_some_and(|now| now.id() != session));
            Ok(())
        });
        has_new_session.await?;
        ensure!(!guard.is_held(), "the holder has kept a lock that the ensemble does not know");
        Ok(())
    });
}

#[test]
fn failovers_and_rolling_restarts_skip_no_zxids() {
    on_processes(Options::default(), async |cluster| {
        let before = next_token(cluster).await?;

        let leader = cluster.leader().await?;
        cluster.crash(leader).await?;
        for id in cluster.ids() {
            cluster.stop(id).await?;
            cluster.start(id).await?;
            cluster.all_ready().await?;
        }

        let after = next_token(cluster).await?;
        ensure!(after < before + 1_000, "the token went from {before} to {after}");
        Ok(())
    });
}
