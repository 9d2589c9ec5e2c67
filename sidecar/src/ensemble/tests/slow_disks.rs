//! Only writes wait for disks. The simulation's `disks` scenario has the same faults, but less load.

use super::{held_disk::log_write, *};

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
async fn sessions_are_renewed_while_the_queues_of_all_logs_are_full() {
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
    while log.bytes_after(None) < 6 * MIB as u64 {
        leader.write(session, set("/big", MIB)).await;
    }
    let hung_followers = HungDisks::of(&cluster, &cluster.followers(cluster.leader().await));
    let writes: Vec<_> = (0..20).map(|_| leader.propose(session, set("/big", MIB))).collect();
    cluster.eventually("a full queue", || (!log.has_capacity()).then_some(())).await;

    for (_, running) in cluster.running() {
        timeout(PATIENCE, running.ensemble.touch(session)).await.unwrap().unwrap();
    }
    assert!(log.bytes_after(None) < 20 * MIB as u64, "the leader proposes without waiting for its log");
    drop((hung_leader, hung_followers));
    for write in writes {
        settled(write).await;
    }
    cluster.stop().await;
}
