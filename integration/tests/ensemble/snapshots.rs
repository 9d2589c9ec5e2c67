//! Members that install a snapshot while they serve clients.

use anyhow::{Context, Result, bail, ensure};
use futures_util::{FutureExt, StreamExt};
use quorate::{ChangeReason, DataEvent};
use quorate_integration::{
    ensemble::Ensemble,
    eventually::{SOON, eventually},
    load::{close, connect},
    local::{Local, in_process_with},
};
use tokio::time::timeout;

const SNAPSHOT_LOG_BYTES: u64 = 64 * 1024;

/// Partitions a follower until the leader has purged entries it needs, so it installs a snapshot while it serves
/// a client. That client's reads must never go back in time, and it must get the events that it missed.
async fn snapshot_is_installed_under_a_client(local: &mut Local) -> Result<()> {
    let leader = local.leader().await?;
    let behind = local.follower().await?;
    let session_timeout = local.tick() * 20;
    let client = connect(vec![local.endpoint(behind)], session_timeout).await?;
    let session = client.session().context("the client has no session")?.id();
    let writer = connect(vec![local.endpoint(leader)], session_timeout).await?;
    writer.create("/news").data("0").await?;
    writer.create("/goes").await?;
    writer.create("/bulk").await?;
    client.sync("/").await?;
    client.create("/mine").ephemeral().await?;
    let mut news = client.watch("/news").data();
    timeout(SOON, news.next()).await.context("no watch event")?.context("the watch was closed")??;
    let mut gone = std::pin::pin!(client.watch("/goes").once_deleted());
    ensure!(timeout(local.tick(), &mut gone).await.is_err(), "the watch fired before the deletion");
    let mut states = client.states();
    let before = local.status(behind).await?.log_index;

    local.cut_off(behind).await?;
    writer.set("/news", "1").await?;
    writer.delete("/goes").await?;
    // The purge must pass the deletion too, although the log retains some entries before a snapshot.
    let missed = local.status(leader).await?.log_index.max(before);
    let kit = &*local.kit();
    let purged = eventually("the leader has purged the entries that the follower needs", SOON, || async {
        writer.set("/bulk", vec![7; 32 * 1024]).await?;
        let purged = kit.status(leader)?.purged_index;
        ensure!(purged > missed, "the log starts after {purged}, not after {missed}");
        anyhow::Ok(())
    });
    purged.await?;
    let written = writer.set("/news", "2").await?;
    local.heal(behind).await?;

    let mut last = 0;
    let seen = async {
        while last < written.mzxid {
            let stat = client.exists("/news").await?.context("the node is missing")?;
            ensure!(stat.mzxid >= last, "{} was seen after {last}", stat.mzxid);
            last = stat.mzxid;
        }
        anyhow::Ok(())
    };
    timeout(SOON, seen).await.context("the client does not see what was written")??;
    timeout(SOON, gone).await.context("the deletion was not reported")??;
    loop {
        let event =
            timeout(SOON, news.next()).await.context("the event is missing")?.context("the watch was closed")??;
        match event {
            DataEvent::Value(node) if node.data == "2" => break,
            DataEvent::Value(node) if node.data == "1" => {}
            other => bail!("{other:?}"),
        }
    }
    let mut reasons = Vec::new();
    while let Some(Some(change)) = states.next().now_or_never() {
        reasons.push(change.reason);
    }
    ensure!(reasons.contains(&ChangeReason::MemberLeft), "no snapshot was installed under the client: {reasons:?}");
    ensure!(client.session().map(|now| now.id()) == Some(session), "the session was lost");
    let owner = writer.exists("/mine").linearizable().await?.and_then(|stat| stat.ephemeral_owner);
    ensure!(owner == Some(session), "the ephemeral node belongs to {owner:?}");
    close(client).await?;
    close(writer).await?;
    local.converged().await?;
    Ok(())
}

#[test]
fn client_reads_stay_monotonic_and_watches_fire_across_a_snapshot_install() {
    in_process_with(
        |builder| builder.snapshot_log_bytes(SNAPSHOT_LOG_BYTES),
        async |local| snapshot_is_installed_under_a_client(local).await,
    );
}
