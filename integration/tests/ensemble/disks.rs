//! Full disks and failing disk writes.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail, ensure};
use futures_util::{StreamExt, future::try_join_all, stream::FuturesOrdered};
use quorate::{Client, Error};
use quorate_integration::{
    cluster::{Options, on_processes},
    ensemble::Ensemble,
    eventually::{SOON, eventually},
    load::{Creators, close, connect},
    local::{Local, in_process},
    process,
    raw::{RawSession, create},
};
use quorate_proto::v1::CreateMode;
use tokio::time::{Instant, timeout};

/// The number of writes that one session sends without waiting for replies.
const PIPELINE: usize = 200;

/// The outcomes of one session's pipelined sequential creates, by their index in send order.
#[derive(Default)]
struct Pipeline {
    sent: usize,
    /// Maps the index of each acknowledged create to the sequence number that it was given.
    acknowledged: BTreeMap<usize, i64>,
    declined: BTreeSet<usize>,
}

impl Pipeline {
    /// Sends one batch of creates and waits for all replies. Returns how many were rejected.
    async fn send(&mut self, client: &Client) -> Result<usize> {
        let first = self.sent;
        self.sent += PIPELINE;
        let create = |index: usize| client.create("/pipeline/w-").sequential().data(index.to_string()).into_future();
        let mut answers: FuturesOrdered<_> = (first..self.sent).map(create).collect();
        let before = self.declined.len();
        for index in first..self.sent {
            match timeout(SOON, answers.next()).await.context("no answer")?.context("a reply is missing")? {
                Ok(created) => {
                    let number = created.sequence().context("the node has no sequence number")?;
                    self.acknowledged.insert(index, number);
                }
                Err(Error::DiskFull) => _ = self.declined.insert(index),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(self.declined.len() - before)
    }

    /// Sends batches until the number of rejected creates in one of them satisfies `wanted`.
    async fn send_until(&mut self, client: &Client, wanted: impl Fn(usize) -> bool) -> Result<()> {
        let deadline = Instant::now() + SOON;
        while !wanted(self.send(client).await?) {
            ensure!(Instant::now() < deadline, "timed out waiting for the write results to change");
        }
        Ok(())
    }

    /// Asserts that the acknowledged creates were applied once and in order, and the rejected ones not at all.
    async fn check(&self, client: &Client) -> Result<()> {
        let numbers: Vec<_> = self.acknowledged.values().collect();
        ensure!(numbers.is_sorted_by(|a, b| a < b), "writes were reordered: {numbers:?}");
        let mut found = BTreeSet::new();
        let names = client.children("/pipeline").linearizable().await?.names;
        let paths: Vec<_> = names.iter().map(|name| format!("/pipeline/{name}")).collect();
        for node in try_join_all(paths.iter().map(|path| client.get(path).into_future())).await? {
            let index: usize = std::str::from_utf8(&node.data)?.parse()?;
            ensure!(found.insert(index), "write {index} was applied twice");
        }
        let acknowledged: BTreeSet<_> = self.acknowledged.keys().copied().collect();
        ensure!(found == acknowledged, "the applied writes differ from the acknowledged ones");
        Ok(())
    }
}

/// Simulates nearly full disks on all members, or ends that simulation.
fn fill_disks(local: &mut Local, full: bool) -> Result<()> {
    for id in local.ids() {
        if full { local.kit().fill_disk(id)? } else { local.kit().clear_disk(id)? }
    }
    Ok(())
}

/// The disks fill up while a client sends pipelines of writes, and are cleared again.
async fn full_disk_declines_writes_and_keeps_everything_else(local: &mut Local) -> Result<()> {
    let leader = local.leader().await?;
    let follower = local.follower().await?;
    let client = connect(vec![local.endpoint(follower)], local.tick() * 20).await?;
    let session = client.session().context("the client has no session")?.id();
    client.create("/pipeline").await?;
    client.create("/mine").ephemeral().await?;
    client.create("/lock").ephemeral().await?;
    let mut pipeline = Pipeline::default();

    fill_disks(local, true)?;
    pipeline.send_until(&client, |declined| declined == PIPELINE).await?;

    let refused = client.set("/mine", "2").await;
    ensure!(matches!(refused, Err(Error::DiskFull)), "{refused:?}");
    client.delete("/lock").await.context("a full disk must not block releasing a lock")?;
    ensure!(client.get("/mine").linearizable().await?.stat.version == 0, "a declined write took effect");
    let newcomer = connect(vec![local.endpoint(leader)], local.tick() * 20).await?;
    ensure!(newcomer.exists("/mine").await?.is_some(), "a new client cannot read");
    close(newcomer).await?;
    // Wait for longer than the session would last without lease renewals.
    let long_ago = Instant::now();
    let lives = eventually("the session has outlived its timeout", SOON, || async {
        client.exists("/mine").await?.context("the ephemeral node is gone")?;
        ensure!(long_ago.elapsed() > local.tick() * 24, "not for long enough");
        anyhow::Ok(())
    });
    lives.await?;

    fill_disks(local, false)?;
    pipeline.send_until(&client, |declined| declined == 0).await?;

    ensure!(client.session().map(|now| now.id()) == Some(session), "the session was lost");
    pipeline.check(&client).await?;
    close(client).await?;
    local.converged().await?;
    Ok(())
}

#[test]
fn full_disks_reject_writes_but_keep_reads_sessions_and_data() {
    in_process(async |local| full_disk_declines_writes_and_keeps_everything_else(local).await);
}

/// The reply to a write is lost, and the disk is full when the client retries it.
async fn applied_write_is_not_declined(local: &mut Local) -> Result<()> {
    let follower = local.follower().await?;
    let timeout_ms = 20 * local.tick().as_millis() as u32;
    let op = || create("/once-", CreateMode::PersistentSequential);
    let mut session = RawSession::open(&local.endpoint(follower), timeout_ms).await?;
    let first = session.write(op()).await?;
    fill_disks(local, true)?;
    let client = connect(vec![local.endpoint(follower)], local.tick() * 20).await?;
    let full = eventually("writes are declined", SOON, || async {
        match client.set("/", "").await {
            Err(Error::DiskFull) => Ok(()),
            other => bail!("{other:?}"),
        }
    });
    full.await?;

    let mut resumed = RawSession::resume(&local.endpoint(follower), &session.attached).await?;
    let seq = resumed.send_numbered(op(), 1).await?;
    let again = resumed.reply_to(seq).await?;

    ensure!(again.result == first.result, "{again:?} instead of {first:?}");
    fill_disks(local, false)?;
    close(client).await
}

#[test]
fn retry_of_an_applied_write_succeeds_on_a_full_disk() {
    in_process(async |local| applied_write_is_not_declined(local).await);
}

/// Leadership moves to another member, so writes continue without an operator.
#[test]
fn full_leader_disk_moves_leadership_and_rejects_no_write() {
    in_process(async |local| {
        let leader = local.leader().await?;
        let client = connect(vec![local.endpoint(leader)], local.tick() * 20).await?;
        client.create("/pipeline").await?;
        let mut pipeline = Pipeline::default();
        local.kit().fill_disk(leader)?;

        for _ in 0..5 {
            ensure!(pipeline.send(&client).await? == 0, "writes were declined");
        }
        let moved = eventually("another member leads", SOON, || async {
            ensure!(local.leader().await? != leader, "the leader is unchanged");
            anyhow::Ok(())
        });
        moved.await?;

        ensure!(pipeline.send(&client).await? == 0, "writes were declined");
        pipeline.check(&client).await?;
        close(client).await
    });
}

/// The other two members are a majority with free space, so no write is rejected.
#[test]
fn full_disk_on_one_follower_rejects_no_write() {
    in_process(async |local| {
        let follower = local.follower().await?;
        let client = connect(vec![local.endpoint(follower)], local.tick() * 20).await?;
        client.create("/pipeline").await?;
        let mut pipeline = Pipeline::default();
        local.kit().fill_disk(follower)?;

        for _ in 0..5 {
            ensure!(pipeline.send(&client).await? == 0, "writes were declined");
        }

        pipeline.check(&client).await?;
        close(client).await
    });
}

/// The leader's disk writes fail under load. That member must exit and log the cause, while the others continue.
#[test]
fn member_exits_on_a_disk_write_error_and_no_acknowledged_write_is_lost() {
    on_processes(Options::default(), async |cluster| {
        for id in cluster.ids() {
            cluster.stop(id).await?;
            cluster.start_with(id, process::ignoring_sigxfsz(cluster.arguments(id))?)?;
        }
        cluster.all_ready().await?;
        let creators = Creators::start(cluster, "/created", 4).await?;
        // The file size limit also applies to the member's output. Grow the Raft log so that only it exceeds the limit.
        let filler = connect(cluster.endpoints(), cluster.tick() * 20).await?;
        filler.create("/filler").await?;
        for _ in 0..10 {
            filler.set("/filler", vec![7; 100 * 1024]).await?;
        }
        creators.more(50).await?;

        for _ in 0..2 {
            let leader = cluster.leader().await?;
            cluster.limit_files(leader, 512 * 1024)?;
            let status = cluster.ended(leader).await?;

            ensure!(!status.success(), "a member whose disk failed exited with {status}");
            let said = cluster.log(leader);
            ensure!(said.contains("File too large"), "member {leader} did not log why it exited");
            creators.more(50).await?;
            cluster.start_with(leader, process::ignoring_sigxfsz(cluster.arguments(leader))?)?;
            cluster.ready(leader).await?;
        }

        close(filler).await?;
        creators.finish().await?.check(cluster).await
    });
}
