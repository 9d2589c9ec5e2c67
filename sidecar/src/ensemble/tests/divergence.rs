//! A diverged replica is detected and stops serving.

use super::*;

/// Makes one member's replica diverge, as a memory error or a bug would.
fn corrupt(running: &Running) {
    let position = quorate_tree::StreamPosition { member: MemberId(77), incarnation: 1, seq: 1 };
    let op = Op::RegisterMember { member: MemberId(77), disk_id: 1, ensemble_id: 1 };
    let command = quorate_tree::Command { lane: position, stamp_ms: 0, author: Author::default(), op };
    running.replica.with_tree_mut(|tree| drop(tree.apply(&command)));
}

/// Writes enough commands that every member passes a digest mark.
pub(super) async fn pass_a_mark(running: &Running, node: &str) {
    let session = running.open_session(40_000).await;
    running.write(session, create(node)).await;
    let mut tickets = Vec::new();
    for _ in 0..crate::replica::DIGEST_MARK_EVERY + 100 {
        tickets.push(running.propose(session, set(node, 1)));
    }
    for ticket in tickets {
        // The proposing member may stop because it has diverged, which drops the remaining tickets.
        if timeout(PATIENCE, ticket).await.unwrap().is_err() {
            break;
        }
    }
}

#[quorate_testkit::test(worker_threads = 2)]
#[ignore = "second tier: long"]
async fn diverged_member_stops_and_cannot_restart_with_its_data() {
    let mut cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    let wrong = cluster.followers(leader)[0];

    corrupt(cluster.member(wrong));
    let (failed, ()) = tokio::join!(
        timeout(PATIENCE, cluster.member(wrong).ensemble.failed()),
        pass_a_mark(cluster.member(leader), "/n")
    );

    let failed = failed.unwrap();
    assert!(matches!(&*failed, EnsembleError::Diverged { .. }), "{failed}");
    cluster.kill(wrong).await;
    let path = cluster.hosts[&wrong].data_dir.path();
    let options = DiskOptions { unsynced: true, ..DiskOptions::default() };
    let refused = EnsembleDisk::open(path, MemberId(wrong), options).await.unwrap_err();
    assert!(matches!(refused, EnsembleError::DataDir(DataDirError::Diverged { .. })), "{refused}");
    // The member rejoins with an empty directory.
    cluster.wipe(wrong);
    cluster.start(wrong).await;
    cluster.ready().await;
    cluster.agreed("/").await;
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn two_differing_members_stop_serving_until_a_third_breaks_the_tie() {
    let mut cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    let [third, wrong] = cluster.followers(leader)[..] else { panic!() };
    cluster.kill(third).await;

    corrupt(cluster.member(wrong));
    let disputed = |member: u8| {
        let mut readiness = cluster.member(member).ensemble.readiness();
        async move {
            let disputed = readiness.wait_for(|readiness| readiness.missing.contains(&NotReady::Diverged)).await;
            disputed.map(drop).unwrap();
        }
    };
    tokio::select! {
        both = timeout(PATIENCE, futures_util::future::join(disputed(leader), disputed(wrong))) => drop(both.unwrap()),
        () = async { pass_a_mark(cluster.member(leader), "/n").await; std::future::pending().await } => {}
    }

    cluster.start(third).await;
    let failed = timeout(PATIENCE, cluster.member(wrong).ensemble.failed()).await.unwrap();
    assert!(matches!(&*failed, EnsembleError::Diverged { .. }), "{failed}");
    cluster.stop().await;
}
