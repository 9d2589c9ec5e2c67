//! Only writes wait for disks. The simulation's `disks` scenario has the same faults, but less load.

use quorate_proto::peer;
use quorate_testkit::failpoint::Blocked;

use super::{held_disk::log_write, *};
use crate::ensemble::{
    codec::{self, types::Vote},
    config::Timing,
    health::status::STALLED_AFTER,
    raft::{heartbeats::HeartbeatStream, snapshot_sender::SnapshotSender},
};

const MIB: usize = 1 << 20;

/// Blocks the log writes of some members until the result is dropped.
fn hang_disks(cluster: &Cluster, members: &[u8]) -> Vec<Blocked> {
    members.iter().map(|member| Blocked::at(log_write(cluster, *member))).collect()
}

/// Delays each log write of some members until it is dropped.
struct SlowDisks(Vec<String>);

impl SlowDisks {
    fn of(cluster: &Cluster, members: &[u8], delay: Duration) -> Self {
        let points: Vec<_> = members.iter().map(|member| log_write(cluster, *member)).collect();
        let action = format!("sleep({})", delay.as_millis());
        points.iter().for_each(|point| fail::cfg(point, &action).unwrap());
        Self(points)
    }
}

impl Drop for SlowDisks {
    fn drop(&mut self) {
        self.0.iter().for_each(fail::remove);
    }
}

#[quorate_testkit::test(worker_threads = 2)]
async fn follower_applies_entries_while_its_disk_lags() {
    let cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    let lagging = cluster.followers(leader)[0];
    let session = cluster.member(lagging).open_session(40_000).await;
    let hung = hang_disks(&cluster, &[lagging]);

    // Each write is an entry of its own, and there are more than openraft's own pipeline holds.
    for nth in 0..100 {
        cluster.member(lagging).write(session, create(&format!("/{nth}"))).await;
    }

    drop(hung);
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
#[ignore = "second tier: long"]
async fn requested_transfer_waits_for_an_election_on_slow_disks() {
    let cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    let target = cluster.followers(leader)[0];
    let ensemble = &cluster.member(leader).ensemble;
    let transfer = &ensemble.voter().unwrap().hand_over;
    // A new ensemble still writes entries of its own. A target that is slow to store them is refused before any election.
    transfer.hold_until_matched(MemberId(target)).await.unwrap();
    // Two consecutive writes of a vote then take longer than the leader holds back proposals.
    let slow = SlowDisks::of(&cluster, &[1, 2, 3], transfer.timing.contact_lost() * 5 / 4);

    assert_eq!(ensemble.hand_over(Some(MemberId(target))).await, Ok(()));

    drop(slow);
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn heartbeat_is_answered_while_the_response_of_raft_waits_for_the_disk() {
    let cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    let lagging = cluster.followers(leader)[0];
    let session = cluster.member(lagging).open_session(40_000).await;
    let hung = hang_disks(&cluster, &[lagging]);
    cluster.member(lagging).write(session, create("/a")).await;
    let raft = &cluster.member(lagging).ensemble.voter().unwrap().raft;
    let vote: Vote = raft.with_raft_state(|state| *state.vote_ref()).await.unwrap();
    let last = cluster.member(lagging).ensemble.parts.source.log().state().last.unwrap();
    // Raft responds only when this entry is durable.
    let prev = codec::log_id_to_proto(&codec::log_id_of(last.term, last.index));
    let request =
        peer::AppendRequest { vote: Some(codec::vote_to_proto(&vote)), prev: Some(prev), ..Default::default() };

    let link = cluster.member(leader).link(lagging);
    let reply = HeartbeatStream::new(Timing::of(PATIENCE)).ask(&link, request).await.unwrap();

    assert_eq!(reply.result, Some(peer::append_reply::Result::Matched(peer::Matched { log_id: None })));
    drop(hung);
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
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
    let hung_leader = hang_disks(&cluster, &[leader.status().leader.unwrap().0]);
    while log.has_capacity() {
        leader.write(session, set("/big", MIB)).await;
    }
    let hung_followers = hang_disks(&cluster, &cluster.followers(cluster.leader().await));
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

#[quorate_testkit::test(worker_threads = 2)]
async fn leader_with_a_hung_disk_hands_over_and_serves_again_when_its_disk_recovers() {
    let cluster = Cluster::started(3).await;
    let first = cluster.leader().await;
    let member = cluster.member(first);
    let [nearly_full, healthy] = cluster.followers(first)[..] else { panic!("there are three members") };
    let other = cluster.member(healthy);
    cluster.member(nearly_full).ensemble.disk_space().set_nearly_full(true).unwrap();
    let session = member.open_session(40_000).await;
    let term = member.status().term;
    let hung = hang_disks(&cluster, &[first]);
    member.write(session, create("/before")).await;

    let has_successor = async || other.status().leader.is_some_and(|leader| leader.0 != first);
    quorate_testkit::wait::eventually("a successor", has_successor).await;
    assert_eq!((other.status().leader, other.status().term), (Some(MemberId(healthy)), term + 1));

    quorate_testkit::wait::eventually("the member to refuse sessions", async || member.ensemble.is_stalled()).await;
    quorate_testkit::wait::eventually("the member to name no leader", async || member.status().leader.is_none()).await;
    assert!(member.status().has_healthy_quorum(), "its liveness probe would keep passing");
    drop(hung);
    member.write(session, create("/after")).await;
    assert!(!member.ensemble.is_stalled());
    cluster.stop().await;
}

/// The followers commit eventually, and do not look stalled just after that. An election would outlast the leases.
#[quorate_testkit::test(worker_threads = 2)]
#[ignore = "second tier: long"]
async fn stalled_leader_stays_if_its_followers_are_almost_as_slow() {
    let cluster = Cluster::started(3).await;
    let first = cluster.leader().await;
    let leader = cluster.member(first);
    let session = leader.open_session(40_000).await;
    let term = leader.status().term;
    let hung = hang_disks(&cluster, &[first]);
    let followers = cluster.followers(first);
    let slow = SlowDisks::of(&cluster, &followers, STALLED_AFTER * 6 / 5);

    for nth in 0..3 {
        leader.write(session, create(&format!("/{nth}"))).await;
    }

    assert!(cluster.running().all(|(_, running)| running.status().term == term));
    drop((hung, slow));
    cluster.stop().await;
}

/// The followers have caught up, and look healthy, by the time that the leader's disk counts as stalled.
#[quorate_testkit::test(worker_threads = 2)]
#[ignore = "second tier: long"]
async fn stalled_leader_of_a_quiet_ensemble_stays_until_a_commit_is_prompt() {
    let cluster = Cluster::started(3).await;
    let first = cluster.leader().await;
    let leader = cluster.member(first);
    let session = leader.open_session(40_000).await;
    let term = leader.status().term;
    let has_election = async || cluster.running().any(|(_, running)| running.status().term > term);
    let slow = SlowDisks::of(&cluster, &cluster.followers(first), STALLED_AFTER / 2);
    let hung = hang_disks(&cluster, &[first]);

    leader.write(session, create("/slow")).await;
    drop(slow);
    let has_lasted = async || leader.status().pending_write_age > STALLED_AFTER * 2;
    quorate_testkit::wait::eventually("a long stall", has_lasted).await;
    assert!(!has_election().await);

    let _write = leader.propose(session, create("/prompt"));
    quorate_testkit::wait::eventually("an election", has_election).await;
    drop(hung);
    cluster.stop().await;
}

/// After a power loss, the member could otherwise accept a leader of an earlier term than its snapshot's.
#[quorate_testkit::test(worker_threads = 2)]
async fn received_snapshot_is_stored_after_the_vote_of_its_sender() {
    let cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    let follower = cluster.followers(leader)[0];
    let sender = &cluster.member(leader).ensemble;
    sender.take_snapshot().await.unwrap();
    let snapshots = sender.parts.source.snapshots();
    let vote = Vote::new_committed(sender.status().term + 1, leader.into());
    let dir = cluster.hosts[&follower].data_dir.path();
    let log = cluster.member(follower).ensemble.parts.source.log().clone();
    let (events, mut happened) = tokio::sync::mpsc::channel(1024);
    let synced = format!("log-after-sync@{}", dir.join("log").display());
    let renamed = format!("snapshot-before-rename@{}", dir.join("snapshots").display());
    let on_sync = events.clone();
    let report_vote = move || {
        if log.state().vote == Some(codec::encode_vote(&vote)) {
            _ = on_sync.try_send("vote");
        }
    };
    fail::cfg_callback(&synced, report_vote).unwrap();
    fail::cfg_callback(&renamed, move || _ = events.try_send("snapshot")).unwrap();

    let link = cluster.member(leader).link(follower);
    let mut transfer = SnapshotSender::new(snapshots.clone(), sender.parts.snapshot_requests.clone());
    transfer.send(&link, &vote, snapshots.current().unwrap()).await.unwrap();

    fail::remove(&synced);
    fail::remove(&renamed);
    assert_eq!(happened.try_recv(), Ok("vote"));
    assert!(std::iter::from_fn(|| happened.try_recv().ok()).any(|event| event == "snapshot"));
    cluster.stop().await;
}
