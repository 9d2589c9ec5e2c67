//! Network faults that block only the connections towards one member.

use anyhow::{Context, Result, ensure};
use quorate::Client;
use quorate_integration::{
    cluster::{Cluster, Options, on_processes},
    ensemble::Ensemble,
    eventually::{SOON, eventually},
    load::connect,
    proxy::Side,
    raw::{RawSession, heartbeat},
};
use quorate_recipes::lock::Mutex;
use tokio::time::timeout;

fn proxied() -> Options {
    Options { proxied: true, ..Options::default() }
}

/// Silences the connections that other members open to `id`, and returns those members. Its own connections still work.
fn block_incoming(cluster: &Cluster, id: u8) -> Vec<u8> {
    let others: Vec<u8> = cluster.ids().into_iter().filter(|other| *other != id).collect();
    others.iter().for_each(|other| cluster.proxies().cut(Side::Member(*other), id));
    others
}

#[test]
fn stalled_follower_answers_no_heartbeat_and_its_clients_move() {
    on_processes(proxied(), async |cluster| {
        let leader = cluster.leader().await?;
        let stalled = cluster.follower().await?;
        let session_timeout = cluster.tick() * 10;
        let operator = connect(vec![cluster.endpoint(leader)], cluster.tick() * 20).await?;
        let builder = Client::builder(cluster.endpoint(stalled)).fallback(cluster.endpoint(leader));
        let holder = builder.session_timeout(session_timeout).connect().await?;
        let guard = Mutex::new(&holder, "/lock")?.lock().await?;
        let mut raw = RawSession::open(&cluster.endpoint(stalled), session_timeout.as_millis() as u32).await?;
        raw.ask(heartbeat()).await?;

        block_incoming(cluster, stalled);
        for name in operator.children("/lock").linearizable().await?.names {
            operator.delete(&format!("/lock/{name}")).await?;
        }

        let response = timeout(SOON, raw.ask(heartbeat())).await.context("the stream stays open")?;
        ensure!(response.is_err(), "a replica without the deletion renewed a lease: {response:?}");
        let evicted = eventually("the holder learns of its eviction", SOON, || async {
            ensure!(!guard.is_held());
            Ok(())
        });
        evicted.await?;
        timeout(SOON, holder.create("/moved")).await??;
        Ok(())
    });
}

async fn unreachable_leader_is_replaced(cluster: &mut Cluster, reset: bool) -> Result<()> {
    let leader = cluster.leader().await?;
    let followers = block_incoming(cluster, leader);
    if reset {
        followers.iter().for_each(|follower| cluster.proxies().reset(Side::Member(*follower), leader));
    }

    cluster.successor(leader, &followers).await?;

    let client = connect(followers.iter().map(|id| cluster.endpoint(*id)).collect(), cluster.tick() * 20).await?;
    timeout(SOON, client.create("/after")).await??;
    Ok(())
}

#[test]
fn leader_that_accepts_no_new_connections_is_replaced() {
    on_processes(proxied(), async |cluster| unreachable_leader_is_replaced(cluster, true).await);
}

#[test]
fn leader_whose_incoming_connections_hang_is_replaced() {
    on_processes(proxied(), async |cluster| unreachable_leader_is_replaced(cluster, false).await);
}
