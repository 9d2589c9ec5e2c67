//! A disk that fails ends its member, and nobody else.

use super::*;

/// Makes the log of a member fail at its next write, at a point of `storage::log`.
fn fail_log(cluster: &Cluster, member: u8, point: &str) {
    let dir = cluster.hosts[&member].data_dir.path().join("log");
    fail::cfg(format!("{point}@{}", dir.display()), "return").unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_whose_log_fails_must_not_go_on_and_the_others_do() {
    for point in ["log-before-write", "log-after-sync"] {
        let mut cluster = Cluster::started(3).await;
        let leader = cluster.leader().await;
        let other = cluster.followers(leader)[0];
        let session = cluster.member(other).open_session(40_000).await;

        fail_log(&cluster, leader, point);
        let meanwhile = cluster.member(other).propose(session, create("/meanwhile"));
        let failed = timeout(PATIENCE, cluster.member(leader).ensemble.failed()).await.unwrap();
        // As the process would end.
        cluster.kill(leader).await;

        assert!(matches!(&*failed, EnsembleError::Log(_)), "{failed}");
        assert!(matches!(settled(meanwhile).await, Reply::Created { .. }));
        assert_eq!(cluster.agreed("/").await.iter().filter(|name| *name == "meanwhile").count(), 1);
    }
}

/// A member whose tasks do not stop asking for news that nobody has would never end: it has no other thread.
#[test]
fn member_on_one_thread_ends_when_its_log_has_failed() {
    let (done, ended) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let cluster = Cluster::started(1).await;
            let session = cluster.member(1).open_session(40_000).await;
            fail_log(&cluster, 1, "log-before-write");
            drop(cluster.member(1).propose(session, create("/lost")));
            timeout(PATIENCE, cluster.member(1).ensemble.failed()).await.unwrap();
            // As long as the process takes to notice it.
            cluster.without_leader(1).await;
            cluster.stop().await;
        });
        done.send(()).unwrap();
    });

    ended.recv_timeout(2 * PATIENCE).unwrap();
}
