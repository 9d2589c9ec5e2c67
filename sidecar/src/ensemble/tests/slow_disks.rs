//! Only writes wait for disks. The simulation's `disks` scenario has the same faults, but less load.

use quorate_proto::peer;

use super::{held_disk::log_write, *};
use crate::ensemble::{
    codec::{self, types::Vote},
    raft::heartbeats::HeartbeatStream,
};

const MIB: usize = 1 << 20;

/// Pauses the log writes of some members until it is dropped.
struct HungDisks(Vec<String>);

impl HungDisks {
    fn of(cluster: &Cluster, members: &[u8]) -> Self {
        let points: Vec<_> = members.iter().map(|member| log_write(cluster, *member)).collect();
        points.iter().for_each(|point| fail::cfg(point, "pause").unwrap());
        Self(points)
    }
}

impl Drop for HungDisks {
    fn drop(&mut self) {
        self.0.iter().for_each(fail::remove);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_applies_entries_while_its_disk_lags() {
    let cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    let lagging = cluster.followers(leader)[0];
    let session = cluster.member(lagging).open_session(40_000).await;
    let hung = HungDisks::of(&cluster, &[lagging]);

    // Each write is an entry of its own, and there are more than openraft's own pipeline holds.
    for nth in 0..100 {
        cluster.member(lagging).write(session, create(&format!("/{nth}"))).await;
    }

    drop(hung);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn heartbeat_is_answered_while_the_response_of_raft_waits_for_the_disk() {
    let cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    let lagging = cluster.followers(leader)[0];
    let session = cluster.member(lagging).open_session(40_000).await;
    let hung = HungDisks::of(&cluster, &[lagging]);
    cluster.member(lagging).write(session, create("/a")).await;
    let raft = &cluster.member(lagging).ensemble.voter().unwrap().raft;
    let vote: Vote = raft.with_raft_state(|state| *state.vote_ref()).await.unwrap();
    let last = cluster.member(lagging).ensemble.parts.source.log().state().last.unwrap();
    // Raft responds only when this entry is durable.
    let prev = codec::log_id_to_proto(&codec::log_id_of(last.term, last.index));
    let request =
        peer::AppendRequest { vote: Some(codec::vote_to_proto(&vote)), prev: Some(prev), ..Default::default() };

    let link = cluster.member(leader).link(lagging);
    let reply = HeartbeatStream::new(PATIENCE).ask(&link, request).await.unwrap();

    assert_eq!(reply.result, Some(peer::append_reply::Result::Matched(peer::Matched { log_id: None })));
    drop(hung);
    cluster.stop().await;
}

/// openraft takes a saved vote as proof that all entries of earlier terms are durable.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_term_acknowledges_no_entry_that_waits_for_the_disk() {
    let cluster = Cluster::started(3).await;
    let first = cluster.leader().await;
    let leader = cluster.member(first);
    let followers = cluster.followers(first);
    let session = leader.open_session(40_000).await;
    let hung = HungDisks::of(&cluster, &followers);
    let last = |member| cluster.member(member).ensemble.parts.source.log().state().last.unwrap();
    let before = last(first).index;
    let _write = leader.propose(session, create("/held"));
    quorate_testkit::wait::eventually("the entry to arrive", async || last(followers[0]).index > before).await;

    let term = last(first).term + 1;
    let vote = codec::vote_to_proto(&Vote::new_committed(term, followers[1].into()));
    let link = cluster.member(followers[1]).link(followers[0]);
    let request = peer::AppendRequest { vote: Some(vote), ..Default::default() };
    HeartbeatStream::new(PATIENCE).ask(&link, request).await.unwrap();
    quorate_testkit::wait::eventually("the leader to step down", async || leader.status().term >= term).await;

    let raft = &leader.ensemble.voter().unwrap().raft;
    let committed = raft.with_raft_state(|state| state.local_committed().unwrap().index).await.unwrap();
    assert!(committed <= before, "an entry that only one disk has was committed");
    drop(hung);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_a_full_queue_renews_sessions_and_proposes_nothing() {
    let mut cluster = Cluster::new(3);
    // No member could be elected in this test.
    cluster.election_timeout_ms = 3_000;
    cluster.start_all().await;
    let leader = cluster.member(cluster.leader().await);
    let session = leader.open_session(40_000).await;
    leader.write(session, create("/big")).await;
    let log = leader.ensemble.parts.source.log();

    // The followers commit, so the leader keeps proposing until its own queue is full.
    let hung_leader = HungDisks::of(&cluster, &[leader.status().leader.unwrap().0]);
    while log.has_capacity() {
        leader.write(session, set("/big", MIB)).await;
    }
    let hung_followers = HungDisks::of(&cluster, &cluster.followers(cluster.leader().await));
    let last = log.state().last;
    let write = leader.propose(session, create("/held"));

    for (_, running) in cluster.running() {
        timeout(PATIENCE, running.ensemble.touch(session)).await.unwrap().unwrap();
    }
    assert_eq!(log.state().last, last, "the leader proposes without waiting for its log");
    drop((hung_leader, hung_followers));
    settled(write).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_a_hung_disk_hands_over_and_serves_its_sessions_as_a_follower() {
    let cluster = Cluster::started(3).await;
    let first = cluster.leader().await;
    let member = cluster.member(first);
    let session = member.open_session(40_000).await;
    let hung = HungDisks::of(&cluster, &[first]);
    member.write(session, create("/before")).await;

    let has_successor = async || member.status().leader.is_some_and(|leader| leader.0 != first);
    quorate_testkit::wait::eventually("the member to follow its successor", has_successor).await;

    member.write(session, create("/after")).await;
    timeout(PATIENCE, member.ensemble.touch(session)).await.unwrap().unwrap();
    drop(hung);
    cluster.stop().await;
}
