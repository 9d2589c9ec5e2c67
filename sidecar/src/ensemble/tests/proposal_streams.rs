//! Proposal streams across disk replacements and leader changes.

use std::path::Path;

use super::{
    failover::{complete_in_order_and_once, load, made, started_with_queue},
    *,
};
use crate::storage::DataDir;

impl Running {
    fn disk_id(&self) -> u64 {
        self.ensemble.voter().unwrap().hand_over.identity.disk_id()
    }

    /// Registers a sequence of disks for a member, in one log entry.
    async fn register(&self, member: u8, disks: &[u64]) {
        let member = MemberId(member);
        let ops = disks.iter().map(|&disk_id| Op::RegisterMember { member, disk_id, ensemble_id: 1 });
        assert!(self.ensemble.voter().unwrap().hand_over.leader.propose_own(self.status().term, ops.collect()).await);
    }
}

#[quorate_testkit::test(worker_threads = 2)]
async fn proposals_apply_once_and_in_order_when_the_registered_disk_id_changes() {
    let (cluster, leader, session) = started_with_queue().await;
    let follower = cluster.followers(leader)[0];
    let begun = cluster.member(follower).ensemble.parts.proposals.incarnation();

    let register = async {
        for count in [50, 100, 150, 400] {
            made(&cluster, leader, count).await;
            for member in [follower, leader] {
                let own = cluster.member(member).disk_id();
                cluster.member(leader).register(member, &[7, own]).await;
                // Replace the disk again before the member has noticed the first replacement.
                cluster.member(leader).register(member, &[8, 9, own, own]).await;
            }
        }
    };
    let (there, elsewhere, ()) = tokio::join!(
        load(cluster.member(leader), session, 500, 50),
        load(cluster.member(follower), session, 500, 50),
        register
    );

    complete_in_order_and_once(&cluster, &[there, elsewhere]).await;
    assert!(cluster.member(follower).ensemble.parts.proposals.incarnation() > begun);
    cluster.ready().await;
    cluster.stop().await;
}

/// The incarnation of a stream restart must be persisted, or the next start would mistake the disk for a stale copy.
#[quorate_testkit::test(worker_threads = 2)]
async fn member_can_restart_after_its_proposal_stream_was_restarted() {
    let mut cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    let follower = cluster.followers(leader)[0];
    let session = cluster.member(follower).open_session(40_000).await;
    let own = cluster.member(follower).disk_id();
    cluster.member(leader).register(follower, &[7, own]).await;
    cluster.member(follower).write(session, create("/a")).await;

    cluster.kill(follower).await;
    cluster.start(follower).await;
    cluster.ready().await;

    cluster.member(follower).write(session, create("/b")).await;
    assert_eq!(cluster.agreed("/").await[..2], ["a", "b"]);
    cluster.stop().await;
}

/// Creates a new disk for a member, whose incarnations sort after those of disk `other` if `is_later`, or else before.
fn disk_ordered_against(member: u8, other: u64, is_later: bool) -> TempDir {
    let disk_id = |dir: &Path| DataDir::open(dir, MemberId(member), false, None).unwrap().identity().disk_id;
    loop {
        let dir = tempfile::tempdir().unwrap();
        if (disk_id(dir.path()) as u32 > other as u32) == is_later {
            return dir;
        }
    }
}

/// The returning disk's initial no-op may precede its registration, and is then either ignored or forgotten.
#[quorate_testkit::test(worker_threads = 2)]
#[ignore = "second tier: long"]
async fn member_can_write_after_its_previous_disk_returns() {
    let mut cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    let replaced = cluster.followers(leader)[0];
    let session = cluster.member(leader).open_session(40_000).await;
    let own = cluster.member(replaced).disk_id();

    for is_later in [false, true] {
        cluster.kill(replaced).await;
        let old = cluster.replace(replaced, disk_ordered_against(replaced, own, is_later));
        cluster.start(replaced).await;
        cluster.ready().await;
        cluster.member(replaced).write(session, create(&format!("/new-{is_later}"))).await;

        cluster.kill(replaced).await;
        drop(cluster.replace(replaced, old));
        cluster.start(replaced).await;
        cluster.ready().await;
        cluster.member(replaced).write(session, create(&format!("/old-{is_later}"))).await;
    }

    assert_eq!(cluster.agreed("/").await.len(), 5);
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn member_is_not_ready_while_its_proposals_are_not_applied() {
    let cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    let follower = cluster.followers(leader)[0];
    let session = cluster.member(follower).open_session(40_000).await;
    let hold = |hold| cluster.member(leader).ensemble.voter().unwrap().hand_over.leader.hold(hold);

    // The leader holds proposals, but still answers keepalives and barriers.
    hold(PATIENCE * 10).await;
    let waiting = cluster.member(follower).propose(session, create("/late"));
    let mut readiness = cluster.member(follower).ensemble.readiness();
    let told = readiness.wait_for(|readiness| readiness.missing == [NotReady::NotHeard]);
    timeout(PATIENCE, told).await.unwrap().unwrap();

    hold(Duration::ZERO).await;
    settled(waiting).await;
    cluster.ready().await;
    cluster.stop().await;
}
