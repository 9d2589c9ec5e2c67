//! Network partitions between members.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use quorate_integration::{
    cluster::{Options, on_processes},
    ensemble::Ensemble,
    eventually::{SOON, never},
    history::Stamp,
    load::{Creators, close, connect},
    local::{in_process, in_process_with},
    raw::{RawSession, create, heartbeat},
};
use quorate_proto::v1::{CreateMode, server_item::Item};
use tokio::time::timeout;

/// Partitions a member from the others while a client is attached to it. The member must stop responding to that client
/// before the session expires elsewhere, and must acknowledge no write.
async fn cut_off_member_falls_silent(ensemble: &mut impl Ensemble, cut: u8) -> Result<()> {
    let session_timeout = ensemble.tick() * 6;
    let mut session = RawSession::open(&ensemble.endpoint(cut), session_timeout.as_millis() as u32).await?;
    session.write(create("/mine", CreateMode::Ephemeral)).await?;
    session.ask(heartbeat()).await?;
    let others: Vec<_> = ensemble.ids().into_iter().filter(|id| *id != cut).collect();
    let observer = connect(others.iter().map(|id| ensemble.endpoint(*id)).collect(), ensemble.tick() * 20).await?;
    observer.sync("/").await?;

    ensemble.cut_off(cut).await?;
    let session_gone = async {
        observer.watch("/mine").once_deleted().await?;
        anyhow::Ok(Stamp::now())
    };
    // Record when the member last sent anything. The write must never be acknowledged.
    let write = session.send_write(create("/never", CreateMode::Persistent)).await?;
    let silent = async {
        let mut last_word = Stamp::now();
        loop {
            match session.next().await {
                Ok(Some(Item::Reply(reply))) if reply.seq == write => {
                    bail!("a cut-off member acknowledged a write: {reply:?}")
                }
                Ok(Some(_)) => last_word = Stamp::now(),
                Ok(None) | Err(_) => return Ok(last_word),
            }
        }
    };
    let (gone_at, last_word) = tokio::join!(timeout(SOON, session_gone), timeout(SOON, silent));
    let gone_at = gone_at.context("the session of a cut-off member never expires")??;
    let last_word = last_word.context("a partitioned member keeps serving")??;
    ensure!(
        last_word < gone_at,
        "the member still responded {} ms after the session was gone",
        (last_word.0 - gone_at.0) / 1_000_000
    );

    ensemble.heal(cut).await?;
    ensemble.all_ready().await?;
    ensemble.converged().await?;
    let never_written = observer.exists("/never").linearizable().await?;
    ensure!(never_written.is_none(), "the write of a session that is gone took effect");
    close(observer).await
}

#[test]
fn partitioned_follower_stops_serving_before_its_sessions_expire() {
    in_process(async |local| {
        let follower = local.follower().await?;
        cut_off_member_falls_silent(local, follower).await
    });
}

#[test]
fn partitioned_leader_stops_serving_before_its_sessions_expire() {
    on_processes(proxied(), async |cluster| {
        let leader = cluster.leader().await?;
        cut_off_member_falls_silent(cluster, leader).await
    });
}

/// Long enough that a busy machine causes no election.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(2);

/// Partitions a follower for several election timeouts, and checks that its return causes no election.
async fn rejoining_member_causes_no_election(ensemble: &mut impl Ensemble) -> Result<()> {
    let leader = ensemble.leader().await?;
    let follower = ensemble.follower().await?;
    let term = ensemble.status(leader).await?.term;
    let client = async || connect(ensemble.endpoints(), ensemble.tick() * 20).await;
    let creators =
        Creators::start_with(vec![client().await?, client().await?], "/created", ELECTION_TIMEOUT / 50).await?;

    ensemble.cut_off(follower).await?;
    never("the others change their leader", ELECTION_TIMEOUT * 4, || async {
        let status = ensemble.status(leader).await?;
        ensure!((status.leader, status.term) != (Some(leader), term), "the leader is unchanged");
        anyhow::Ok(())
    })
    .await?;
    creators.more(50).await?;
    ensemble.heal(follower).await?;
    ensemble.ready(follower).await?;
    creators.more(50).await?;

    creators.finish().await?.check(ensemble).await?;
    let status = ensemble.status(leader).await?;
    ensure!((status.leader, status.term) == (Some(leader), term), "{follower} came back, and now {status:?}");
    Ok(())
}

#[test]
fn follower_catches_up_after_a_partition_without_an_election() {
    in_process_with(
        |kit| kit.election_timeout(ELECTION_TIMEOUT),
        async |local| rejoining_member_causes_no_election(local).await,
    );
}

#[test]
fn follower_process_catches_up_after_a_partition_without_an_election() {
    let options = Options { election_timeout_ms: ELECTION_TIMEOUT.as_millis() as u64, ..proxied() };
    on_processes(options, async |cluster| rejoining_member_causes_no_election(cluster).await);
}

fn proxied() -> Options {
    Options { proxied: true, ..Options::default() }
}
