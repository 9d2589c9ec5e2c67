//! Leadership and writes when disks are nearly full.

use super::*;

impl Cluster {
    fn fill_disk(&self, member: u8, full: bool) {
        self.member(member).ensemble.disk_space().set_nearly_full(full).unwrap();
    }

    async fn all_take_writes(&self, take: bool) {
        let what = if take { "writes being accepted" } else { "writes being rejected" };
        self.eventually(what, || self.running().all(|(_, one)| one.ensemble.writes_refused() != take).then_some(()))
            .await;
    }
}

#[quorate_testkit::test(worker_threads = 2)]
async fn leader_with_a_nearly_full_disk_transfers_leadership() {
    let cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    cluster.fill_disk(leader, true);

    cluster.successor(leader).await;
    cluster.all_take_writes(true).await;
    let session = cluster.member(leader).open_session(40_000).await;
    cluster.member(leader).write(session, create("/n")).await;
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn leader_stays_and_rejects_writes_while_most_disks_are_nearly_full() {
    let cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    let [first, second] = cluster.followers(leader)[..] else { panic!() };
    cluster.disable_election_timeouts();
    let term = cluster.member(leader).status().term;

    // Fill the leader's disk last, or it would transfer leadership to a follower that has not reported yet.
    for (count, member) in (1..).zip([first, second, leader]) {
        cluster.fill_disk(member, true);
        let free_space = &cluster.member(leader).ensemble.voter().unwrap().view.free_space;
        cluster.eventually("the low disk report", || (free_space.low_members().len() == count).then_some(())).await;
    }
    cluster.all_take_writes(false).await;
    cluster.fill_disk(first, false);
    // One member with free space is not a majority.
    cluster.all_take_writes(false).await;
    assert_eq!((cluster.leader().await, cluster.member(first).status().term), (leader, term));
    cluster.fill_disk(second, false);

    cluster.successor(leader).await;
    cluster.all_take_writes(true).await;
    assert_eq!(cluster.member(leader).status().term, term + 1, "leadership moved more than once");
    cluster.stop().await;
}
