//! When the zxid advances to the clock.

use quorate_tree::{LEVEL_MIN, Zxid};

use super::*;
use crate::clock::Clock;

/// Returns the zxid of a new write.
async fn write(cluster: &Cluster, member: u8) -> Zxid {
    let session = cluster.member(member).open_session(10_000).await;
    timeout(PATIENCE, cluster.member(member).propose(session, set("/missing", 1))).await.unwrap().unwrap().zxid
}

#[quorate_testkit::test(worker_threads = 2)]
async fn first_write_of_a_new_ensemble_and_after_a_cold_start_is_above_the_clock() {
    for members in [1, 3] {
        let mut cluster = Cluster::new(members);
        for _ in 0..2 {
            let before = Zxid::at(Clock::wall_ms());
            cluster.start_all().await;

            let session = cluster.member(1).open_session(10_000).await;

            assert!(session > SessionId::opened_by(MemberId(1), before), "{session}");
            for member in 1..=members {
                cluster.kill(member).await;
            }
        }
    }
}

#[quorate_testkit::test(worker_threads = 2)]
async fn restarts_of_one_member_at_a_time_skip_no_zxids() {
    let mut cluster = Cluster::started(3).await;
    let first = write(&cluster, 1).await;

    for _ in 0..3 {
        let leader = cluster.leader().await;
        cluster.kill(leader).await;
        cluster.successor(leader).await;
        cluster.start(leader).await;
        cluster.ready().await;
        write(&cluster, leader).await;
    }

    assert!(write(&cluster, 1).await.0 < first.0 + 1_000);
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn zxids_follow_the_clock_only_once_the_upgrade_is_finished() {
    let mut cluster = Cluster { initial_level: LEVEL_MIN, ..Cluster::new(3) };
    cluster.start_all().await;
    let before = Zxid::at(Clock::wall_ms());
    assert!(write(&cluster, 2).await < Zxid(1_000));

    // The session is in the same entry as the jump, or in a later one, and must still expire.
    let member = cluster.member(2);
    let opens = async {
        let mut sessions = Vec::new();
        while member.replica.read(Tree::zxid) < before {
            sessions.push(member.open_session(500).await);
        }
        sessions
    };
    let (finished, sessions) = tokio::join!(member.ensemble.finish_upgrade(), opens);

    assert_eq!(finished.unwrap(), LEVEL_MAX);
    let after = write(&cluster, 2).await;
    assert!(after > before);
    cluster
        .eventually("the expiry", || sessions.iter().all(|session| !member.has_session(*session)).then_some(()))
        .await;
    member.ensemble.finish_upgrade().await.unwrap();
    assert!(write(&cluster, 2).await.0 < after.0 + 1_000, "a repeated command skipped zxids");
    cluster.stop().await;
}
