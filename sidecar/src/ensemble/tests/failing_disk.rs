//! A disk failure stops its member, and no other.

use super::*;

/// Makes a member's next log write fail, at the given failpoint of `storage::log`.
fn fail_log(cluster: &Cluster, member: u8, point: &str) {
    let dir = cluster.hosts[&member].data_dir.path().join("log");
    fail::cfg(format!("{point}@{}", dir.display()), "return").unwrap();
}

#[quorate_testkit::test(worker_threads = 2)]
async fn log_failure_stops_the_leader_and_the_write_commits_once() {
    for point in ["log-before-write", "log-after-sync"] {
        let mut cluster = Cluster::started(3).await;
        let leader = cluster.leader().await;
        let other = cluster.followers(leader)[0];
        let session = cluster.member(other).open_session(40_000).await;

        fail_log(&cluster, leader, point);
        let meanwhile = cluster.member(other).propose(session, create("/meanwhile"));
        let failed = timeout(PATIENCE, cluster.member(leader).ensemble.failed()).await.unwrap();
        // Simulate the process exiting after the fatal error.
        cluster.kill(leader).await;

        assert!(matches!(&*failed, EnsembleError::Log(_)), "{failed}");
        assert!(matches!(settled(meanwhile).await, Reply::Created { .. }));
        assert_eq!(cluster.agreed("/").await.iter().filter(|name| *name == "meanwhile").count(), 1);
    }
}

/// On a single thread, a task that busy-loops on a closed channel would block the shutdown forever.
#[quorate_testkit::test]
fn single_threaded_member_shuts_down_after_a_log_failure() {
    let (done, ended) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let cluster = Cluster::started(1).await;
            let session = cluster.member(1).open_session(40_000).await;
            fail_log(&cluster, 1, "log-before-write");
            drop(cluster.member(1).propose(session, create("/lost")));
            timeout(PATIENCE, cluster.member(1).ensemble.failed()).await.unwrap();
            // Keep running briefly, as the process does until it notices the failure.
            cluster.without_leader(1).await;
            cluster.stop().await;
        });
        done.send(()).unwrap();
    });

    ended.recv_timeout(2 * PATIENCE).unwrap();
}
