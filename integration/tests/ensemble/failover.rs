//! Leader failures and leadership transfers.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::{FutureExt, StreamExt, stream::FuturesOrdered};
use quorate::{DataEvent, WatchStream};
use quorate_integration::{
    admin,
    cluster::{Options, on_processes},
    ensemble::Ensemble,
    eventually::{SOON, never},
    load::{close, connect},
    local::{in_process, in_process_with},
    proxy::Side,
};
use tokio::time::{Instant, timeout};

use crate::rounds;

/// The expected failover time in election timeouts. Refused connections reveal the crash, so no timeout is needed.
const PROMISED: f64 = 0.4;
/// The failover time, in election timeouts, at which a test fails. It indicates a bug rather than a slow machine.
const BROKEN: f64 = 40.0;

/// Kills the leader while a follower's client writes, and prints the time until the next acknowledgement. Only a time
/// far above the expected one fails the test, because the machine may be busy.
async fn writes_resume(ensemble: &mut impl Ensemble) -> Result<()> {
    let mut worst = Duration::ZERO;
    for round in 0..3 {
        let leader = ensemble.leader().await?;
        let survivor = ensemble.follower().await?;
        let client = connect(vec![ensemble.endpoint(survivor)], ensemble.tick() * 20).await?;
        let session = client.session().context("the client has no session")?.id();
        let path = format!("/round-{round}");
        client.create(&path).ephemeral().await?;
        let mut watch = client.watch(&path).data();
        next_value(&mut watch).await?;
        let mut changes = client.states();

        ensemble.kill(leader).await?;
        let died = Instant::now();
        let stat = client.set(&path, "after").await?;
        worst = worst.max(died.elapsed());

        ensure!(next_value(&mut watch).await? == "after", "the watch did not survive");
        ensure!(stat.ephemeral_owner == Some(session), "the ephemeral node changed its owner: {stat:?}");
        let change = changes.next().now_or_never();
        ensure!(change.is_none(), "the connection to a survivor was disturbed: {change:?}");
        close(client).await?;
        ensemble.start(leader).await?;
        ensemble.ready(leader).await?;
    }
    let timeouts = worst.as_secs_f64() / ensemble.election_timeout().as_secs_f64();
    eprintln!("failover: {worst:?}, that is {timeouts:.2} election timeouts; the target is {PROMISED}");
    ensure!(timeouts < BROKEN, "writes resumed only after {worst:?}, {timeouts:.1} election timeouts");
    Ok(())
}

async fn next_value(watch: &mut WatchStream<DataEvent>) -> Result<String> {
    match timeout(SOON, watch.next()).await.context("no watch event")?.context("the watch was closed")?? {
        DataEvent::Value(node) => Ok(String::from_utf8(node.data.to_vec())?),
        other => anyhow::bail!("the node is gone: {other:?}"),
    }
}

#[test]
fn writes_resume_after_a_leader_crash_and_followers_keep_their_clients() {
    in_process(async |local| writes_resume(local).await);
}

#[test]
fn writes_resume_after_sigkill_of_the_leader_and_followers_keep_their_clients() {
    on_processes(Options::default(), async |cluster| writes_resume(cluster).await);
}

/// Options with a ten-second leader lease, so that no election starts because of a timeout.
fn patient() -> Options {
    Options { tick_ms: 2000, election_timeout_ms: 20_000, ..Options::default() }
}

#[test]
fn killed_leader_is_replaced_long_before_its_lease_expires() {
    on_processes(patient(), async |cluster| {
        let leader = cluster.leader().await?;
        let survivor = cluster.follower().await?;
        let client = connect(vec![cluster.endpoint(survivor)], cluster.tick() * 20).await?;
        client.create("/node").await?;

        cluster.kill(leader).await?;

        let written = timeout(cluster.election_timeout() / 2, client.set("/node", "after")).await;
        written.context("the failover waited for the old leader's lease")??;
        close(client).await
    });
}

/// Repeatedly resets all connections to and from a running leader, while a client writes.
#[test]
fn resetting_the_leaders_connections_causes_no_election() {
    on_processes(Options { proxied: true, ..patient() }, async |cluster| {
        let leader = cluster.leader().await?;
        let survivor = cluster.follower().await?;
        let term = cluster.status(leader).await?.term;
        let client = connect(vec![cluster.endpoint(survivor)], cluster.tick() * 20).await?;
        client.create("/node").await?;

        for round in 0..5 {
            for other in cluster.ids().into_iter().filter(|id| *id != leader) {
                cluster.proxies().reset(Side::Member(leader), other);
                cluster.proxies().reset(Side::Member(other), leader);
            }
            client.set("/node", format!("after {round}")).await?;
        }

        for id in cluster.ids() {
            let status = cluster.status(id).await?;
            ensure!((status.leader, status.term) == (Some(leader), term), "{leader} led in {term}, and now {status:?}");
        }
        close(client).await
    });
}

/// A leader that is paused for less than its lease is not replaced.
#[test]
fn briefly_paused_leader_stays_leader() {
    on_processes(patient(), async |cluster| {
        let leader = cluster.leader().await?;
        let survivor = cluster.follower().await?;
        let term = cluster.status(leader).await?.term;
        let client = connect(vec![cluster.endpoint(survivor)], cluster.tick() * 20).await?;
        client.create("/node").await?;

        cluster.pause(leader).await?;
        let write = client.set("/node", "meanwhile").into_future();
        let moment = cluster.election_timeout() / 10;
        let door = cluster.admin_address(survivor);
        let stand_still = async {
            never("the leader is replaced", moment, || async {
                let status = admin::status(door).await?;
                ensure!((status.leader, status.term) != (Some(leader), term), "the leader is unchanged");
                anyhow::Ok(())
            })
            .await?;
            cluster.resume(leader).await
        };
        let (written, kept) = tokio::join!(write, stand_still);
        kept?;
        written?;

        let status = cluster.status(leader).await?;
        ensure!((status.leader, status.term) == (Some(leader), term), "leader changed after term {term}: {status:?}");
        close(client).await
    });
}

/// Allows a session that outlasts a long pipeline on a busy machine.
const PIPELINE_TICK: Duration = Duration::from_secs(3);

fn pipeline_options() -> Options {
    Options { tick_ms: PIPELINE_TICK.as_millis() as u64, ..Options::default() }
}

/// Pipelines writes on one session while `disturb` runs, and asserts that each is applied once and in order.
async fn pipeline_arrives_in_order_and_once<E: Ensemble>(
    ensemble: &mut E,
    writes: usize,
    disturb: impl AsyncFnOnce(&mut E) -> Result<()>,
) -> Result<()> {
    let survivor = ensemble.follower().await?;
    let client = connect(vec![ensemble.endpoint(survivor)], PIPELINE_TICK * 20).await?;
    client.create("/pipeline").await?;
    // Each create is sent when it is first polled, and `FuturesOrdered` polls them in order.
    let create = |index: usize| client.create("/pipeline/w-").sequential().data(index.to_string()).into_future();
    let mut acknowledged: FuturesOrdered<_> = (0..writes).map(create).collect();
    let mut numbers = Vec::new();
    let half = async {
        while numbers.len() < writes / 10 {
            let created = acknowledged.next().await.context("the pipeline ended early")??;
            numbers.push(created.sequence().context("the node has no sequence number")?);
        }
        anyhow::Ok(())
    };
    timeout(SOON, half).await.context("the pipeline is stalled")??;
    let rest = async {
        while let Some(created) = acknowledged.next().await {
            numbers.push(created?.sequence().context("the node has no sequence number")?);
        }
        anyhow::Ok(())
    };
    let (disturbed, rest) = tokio::join!(disturb(ensemble), timeout(SOON, rest));
    disturbed?;
    rest.context("the pipeline is stalled")??;

    drop(acknowledged);
    let strays: Vec<_> = (0..).zip(&numbers).filter(|(index, number)| index != *number).take(10).collect();
    ensure!(
        strays.is_empty(),
        "writes overtook each other, or were lost or duplicated: {strays:?} (number sent, number given)"
    );
    let children = client.children("/pipeline").linearizable().await?.names;
    ensure!(children.len() == writes, "{} nodes for {writes} writes", children.len());
    close(client).await
}

#[test]
fn pipelined_writes_apply_once_in_order_across_a_leader_crash() {
    in_process_with(
        |kit| kit.tick(PIPELINE_TICK),
        async |local| {
            pipeline_arrives_in_order_and_once(local, 1000, async |local| {
                let leader = local.leader().await?;
                local.kill(leader).await
            })
            .await
        },
    );
}

#[test]
fn pipelined_writes_apply_once_in_order_across_sigkill_of_the_leader() {
    on_processes(pipeline_options(), async |cluster| {
        pipeline_arrives_in_order_and_once(cluster, 1000, async |cluster| {
            let leader = cluster.leader().await?;
            cluster.kill(leader).await
        })
        .await
    });
}

/// Transfers leadership repeatedly. That drops proposals in the middle of a pipeline, which must not reorder them.
async fn transfer_preserves_order(ensemble: &mut impl Ensemble) -> Result<()> {
    for _ in 0..4 {
        let leader = ensemble.leader().await?;
        let next = ensemble.follower().await?;
        let admin = quorate::Admin::new(vec![ensemble.endpoint(leader)])?;
        // The transfer fails if the leader has changed meanwhile, which serves the test just as well.
        let _ = admin.transfer(next.into()).await;
    }
    Ok(())
}

#[test]
fn pipelined_writes_apply_once_in_order_across_leadership_transfers() {
    for _ in 0..rounds() {
        in_process_with(
            |kit| kit.tick(PIPELINE_TICK),
            async |local| pipeline_arrives_in_order_and_once(local, 3000, transfer_preserves_order).await,
        );
    }
}

#[test]
fn pipelined_writes_apply_once_in_order_across_transfers_between_processes() {
    for _ in 0..rounds() {
        on_processes(pipeline_options(), async |cluster| {
            pipeline_arrives_in_order_and_once(cluster, 3000, transfer_preserves_order).await
        });
    }
}
