//! Writing snapshots under load, loading them at startup, and sending them to lagging followers.

use futures_util::future;
use quorate_proto::peer::{self, peer_client::PeerClient};
use quorate_tree::Delete;

use super::*;
use crate::ensemble::{
    codec::{self, types::Vote},
    store::snapshot_writer::NODES_PER_PART,
};

/// Writes about `bytes` in total through a member.
async fn write_bytes(running: &Running, session: SessionId, bytes: usize) {
    const EACH: usize = 10_000;
    for _ in 0..bytes / EACH {
        running.write(session, set("/big", EACH)).await;
    }
}

/// Changes a byte of a member's newest snapshot.
fn damage_newest(cluster: &Cluster, member: u8) {
    let folder = cluster.hosts[&member].data_dir.path().join("snapshots");
    let mut files: Vec<_> = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.sort();
    let newest = files.last().unwrap();
    let mut bytes = std::fs::read(newest).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(newest, bytes).unwrap();
}

async fn with_small_snapshots() -> (Cluster, SessionId) {
    let mut cluster = Cluster::new(3);
    cluster.snapshot_log_bytes_min = 200_000;
    cluster.start_all().await;
    let session = cluster.member(1).open_session(40_000).await;
    cluster.member(1).write(session, create("/big")).await;
    (cluster, session)
}

#[quorate_testkit::test(worker_threads = 2)]
#[ignore = "second tier: long"]
async fn log_growth_triggers_snapshots_that_are_loaded_on_restart() {
    let (mut cluster, session) = with_small_snapshots().await;

    write_bytes(cluster.member(1), session, 2_000_000).await;
    for member in 1..=3 {
        cluster.eventually("a snapshot", || (cluster.member(member).status().snapshot_index > 0).then_some(())).await;
    }
    for member in 1..=3 {
        cluster.kill(member).await;
    }
    cluster.start_all().await;

    assert!(cluster.agreed("/").await.contains(&"big".to_owned()));
    assert!(cluster.member(2).has_session(session));
    assert!(cluster.member(2).status().snapshot_index > 0);
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn idle_member_writes_a_snapshot_below_the_size_threshold() {
    let (cluster, session) = with_small_snapshots().await;

    write_bytes(cluster.member(1), session, 150_000).await;

    for member in 1..=3 {
        cluster.eventually("a snapshot", || (cluster.member(member).status().snapshot_index > 0).then_some(())).await;
        assert!(cluster.member(member).status().log_bytes < 200_000);
    }
    cluster.stop().await;
}

/// On a nearly full disk, a snapshot of a small tree must free the space of a large log.
#[quorate_testkit::test(worker_threads = 2)]
#[ignore = "second tier: long"]
async fn nearly_full_disk_triggers_a_snapshot_and_purges_the_whole_log() {
    let mut cluster = Cluster::new(1);
    cluster.disks_low = true;
    cluster.start_all().await;
    let session = cluster.member(1).open_session(40_000).await;
    cluster.member(1).write(session, create("/big")).await;

    write_bytes(cluster.member(1), session, 20_000_000).await;

    let is_fully_purged = || {
        let status = cluster.member(1).status();
        (status.purged_index > 1_000 && status.purged_index == status.snapshot_index).then_some(())
    };
    cluster.eventually("a log that begins with the snapshot", is_fully_purged).await;
    cluster.stop().await;
}

/// A new leader applies nothing until a majority has its first entry, so it must find the registrations in its log.
#[quorate_testkit::test(worker_threads = 2)]
async fn disk_registered_after_the_last_snapshot_counts_after_a_restart() {
    let (mut cluster, session) = with_small_snapshots().await;
    write_bytes(cluster.member(1), session, 150_000).await;
    for member in 1..=3 {
        cluster.eventually("a snapshot", || (cluster.member(member).status().snapshot_index > 0).then_some(())).await;
    }
    cluster.kill(3).await;
    cluster.wipe(3);
    cluster.start(3).await;
    cluster.ready().await;
    let leader = cluster.leader().await;
    let voter = || cluster.member(leader).status().members.iter().any(|of| of.id.0 == 3 && of.voter).then_some(());
    cluster.eventually("member 3 becoming a voter", voter).await;
    cluster.member(3).write(session, create("/after")).await;
    for member in 1..=3 {
        cluster.kill(member).await;
    }

    // Member 1 campaigns until member 3 has started and votes.
    cluster.start(1).await;
    cluster.start(3).await;
    cluster.ready().await;

    assert!(cluster.agreed("/").await.contains(&"after".to_owned()));
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
#[ignore = "second tier: long"]
async fn lagging_follower_installs_a_snapshot_and_resolves_pending_proposals() {
    let (mut cluster, session) = with_small_snapshots().await;
    let leader = cluster.leader().await;
    let lagging = cluster.followers(leader)[0];

    // Partition the follower instead of stopping it, so that it has a pending proposal when the snapshot arrives.
    cluster.cut_off(lagging);
    let open = cluster.member(lagging).propose(session, create("/late"));
    cluster.without_leader(lagging).await;
    write_bytes(cluster.member(leader), session, 2_000_000).await;
    let behind = cluster.member(lagging).status().last_log_index;
    cluster.eventually("a purged log", || (cluster.member(leader).status().purged_index > behind).then_some(())).await;
    cluster.heal(lagging);
    cluster.ready().await;

    // If the snapshot already includes the proposal, its outcome is unknown and the ticket is dropped.
    if let Ok(settled) = timeout(PATIENCE, open).await.unwrap() {
        assert!(matches!(settled.outcome, Ok(Reply::Created { .. })));
    }
    assert!(matches!(cluster.member(lagging).write(session, create("/later")).await, Reply::Created { .. }));
    assert!(cluster.agreed("/").await.contains(&"late".to_owned()));
    assert!(cluster.member(lagging).status().snapshot_index > behind);
    // The follower can restart from the received snapshot.
    cluster.kill(lagging).await;
    cluster.start(lagging).await;
    cluster.ready().await;
    cluster.agreed("/").await;
    cluster.stop().await;
}

async fn writing_until(cluster: &Cluster, member: u8, session: SessionId, done: impl Future<Output = ()>) {
    let writing = async {
        loop {
            write_bytes(cluster.member(member), session, 100_000).await;
        }
    };
    tokio::select! {
        () = done => {}
        () = writing => {}
    }
}

/// Entries that a snapshot covers are purged, so openraft must not select them for applying.
#[quorate_testkit::test(worker_threads = 2)]
#[ignore = "second tier: long"]
async fn follower_survives_repeated_snapshot_installs_under_load() {
    let (cluster, session) = with_small_snapshots().await;
    let leader = cluster.leader().await;
    let lagging = cluster.followers(leader)[0];
    for _ in 0..5 {
        cluster.cut_off(lagging);
        cluster.without_leader(lagging).await;
        let behind = cluster.member(lagging).status().last_log_index;
        let purged = || (cluster.member(leader).status().purged_index > behind).then_some(());
        writing_until(&cluster, leader, session, cluster.eventually("a purged log", purged)).await;
        cluster.heal(lagging);
        let caught_up = || (cluster.member(lagging).status().applied_index > behind).then_some(());
        writing_until(&cluster, leader, session, cluster.eventually("an installed snapshot", caught_up)).await;
    }

    cluster.ready().await;
    cluster.agreed("/").await;
    cluster.stop().await;
}

/// The leader must not keep resending the damaged file.
#[quorate_testkit::test(worker_threads = 2)]
#[ignore = "second tier: long"]
async fn leader_replaces_a_damaged_snapshot_for_a_lagging_follower() {
    let (cluster, session) = with_small_snapshots().await;
    let leader = cluster.leader().await;
    let lagging = cluster.followers(leader)[0];
    cluster.cut_off(lagging);
    cluster.without_leader(lagging).await;
    write_bytes(cluster.member(leader), session, 2_000_000).await;
    let behind = cluster.member(lagging).status().last_log_index;
    cluster.eventually("a purged log", || (cluster.member(leader).status().purged_index > behind).then_some(())).await;

    damage_newest(&cluster, leader);
    cluster.heal(lagging);

    cluster.ready().await;
    cluster.agreed("/").await;
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn snapshot_that_does_not_fit_on_the_disk_is_refused_before_it_is_written() {
    let cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    let follower = cluster.followers(leader)[0];
    let meta = peer::SnapshotMeta {
        last_log_id: Some(codec::log_id_to_proto(&codec::log_id_of(1, 1))),
        membership: Some(peer::Membership::default()),
        bytes: u64::MAX,
        ..peer::SnapshotMeta::default()
    };
    let vote = Some(codec::vote_to_proto(&Vote::new_committed(cluster.member(leader).status().term, leader.into())));
    let head = peer::SnapshotPart { head: Some(peer::SnapshotHead { vote, meta: Some(meta) }), ..Default::default() };
    let parts = [head, peer::SnapshotPart { head: None, data: vec![7; 10].into() }];
    let request = cluster.member(leader).link(follower).request(futures_util::stream::iter(parts), 0);
    let address = format!("http://{}", cluster.peers[&MemberId(follower)]);

    let refused = PeerClient::connect(address).await.unwrap().install_snapshot(request).await.unwrap_err();

    assert!(refused.message().contains("not enough disk space"), "{refused}");
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn on_demand_snapshot_reports_its_zxid_and_size() {
    let cluster = Cluster::started(1).await;
    let session = cluster.member(1).open_session(40_000).await;
    cluster.member(1).write(session, create("/a")).await;
    let zxid = cluster.member(1).replica.read(Tree::zxid);

    let (at, bytes) = timeout(PATIENCE, cluster.member(1).ensemble.take_snapshot()).await.unwrap().unwrap();

    assert!(at >= zxid);
    assert!(bytes > 0);
    assert!(cluster.member(1).status().snapshot_index > 0);
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn snapshot_is_written_after_very_many_nodes_were_deleted() {
    let cluster = Cluster::started(1).await;
    let session = cluster.member(1).open_session(40_000).await;
    // Delete more than two parts' worth of nodes, so that one part covers only free slots.
    let paths: Vec<_> = (0..2 * NODES_PER_PART + 100).map(|at| format!("/gone-{at}")).collect();
    let made: Vec<_> = paths.iter().map(|path| cluster.member(1).propose(session, create(path))).collect();
    future::join_all(made.into_iter().map(settled)).await;
    let delete = |path: &String| Op::Delete(Delete { path: path.clone(), version: -1 });
    let deleted: Vec<_> = paths.iter().map(|path| cluster.member(1).propose(session, delete(path))).collect();
    future::join_all(deleted.into_iter().map(settled)).await;

    timeout(PATIENCE, cluster.member(1).ensemble.take_snapshot()).await.unwrap().unwrap();

    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn startup_falls_back_to_an_older_snapshot_if_the_newest_is_damaged() {
    let mut cluster = Cluster::started(1).await;
    let session = cluster.member(1).open_session(40_000).await;
    for i in 0..2 {
        cluster.member(1).write(session, create(&format!("/n{i}"))).await;
        cluster.member(1).ensemble.take_snapshot().await.unwrap();
    }
    cluster.kill(1).await;
    damage_newest(&cluster, 1);

    cluster.start(1).await;
    cluster.ready().await;

    let names = cluster.agreed("/").await;
    assert!(names.contains(&"n0".to_owned()) && names.contains(&"n1".to_owned()), "{names:?}");
    cluster.stop().await;
}
