//! Sessions expire when their keepalives stop, and only then.

use quorate_tree::{EPHEMERALS_AT_ONCE, MultiOp};

use super::*;
use crate::ensemble::pending::keepalives::KeepaliveError;

/// Keeps a session alive through a member as long as the future is polled.
async fn keep_alive(running: &Running, session: SessionId) -> KeepaliveError {
    let mut every = tokio::time::interval(Duration::from_millis(30));
    loop {
        every.tick().await;
        // The queue resends an unanswered keepalive, so the next heartbeat does not wait for it.
        if let Ok(Err(ended)) = timeout(Duration::from_millis(200), running.ensemble.touch(session)).await {
            return ended;
        }
    }
}

#[quorate_testkit::test(worker_threads = 2)]
async fn only_the_silent_session_expires_and_loses_its_ephemerals() {
    let cluster = Cluster::started(3).await;
    let silent = cluster.member(1).open_session(400).await;
    let living = cluster.member(2).open_session(400).await;
    cluster.member(1).write(silent, create_as("/silent", CreateMode::Ephemeral)).await;
    cluster.member(2).write(living, create_as("/living", CreateMode::Ephemeral)).await;

    let ended = cluster.eventually("the expiry of the silent session", || {
        cluster.running().all(|(_, running)| !running.has_session(silent)).then_some(())
    });
    tokio::select! {
        () = ended => {}
        error = keep_alive(cluster.member(2), living) => panic!("{error:?}"),
    }

    let names = cluster.agreed("/").await;
    assert!(!names.contains(&"silent".to_owned()));
    assert!(names.contains(&"living".to_owned()));
    assert!(cluster.member(3).has_session(living));
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn keepalive_for_an_expired_session_fails() {
    let cluster = Cluster::started(3).await;
    let session = cluster.member(1).open_session(300).await;
    cluster.eventually("the session's expiry", || (!cluster.member(1).has_session(session)).then_some(())).await;

    for member in 1..=3 {
        let touched = timeout(PATIENCE, cluster.member(member).ensemble.touch(session)).await.unwrap();
        assert_eq!(touched, Err(KeepaliveError::Lapsed));
    }
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
#[ignore = "second tier: long"]
async fn closing_a_large_session_completes_across_a_failover() {
    const PARTS: u32 = 16;
    let cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    let member = cluster.member(cluster.followers(leader)[0]);
    let session = member.open_session(40_000).await;
    for part in 0..PARTS {
        let create = |at| {
            let Op::Create(create) = create_as(&format!("/{part}-{at}"), CreateMode::Ephemeral) else { unreachable!() };
            MultiOp::Create(create)
        };
        member.write(session, Op::Multi((0..EPHEMERALS_AT_ONCE).map(create).collect())).await;
    }

    let closed = member.propose(session, Op::CloseSession { nodes_max: EPHEMERALS_AT_ONCE });
    let is_whole = || member.replica.read(|tree| tree.session(session).is_some_and(|view| !view.is_ending));
    cluster.eventually("the first deletion batch", || (!is_whole()).then_some(())).await;
    cluster.cut_off(leader);

    assert_eq!(settled(closed).await, Reply::Done);
    assert!(!member.has_session(session));
    cluster.heal(leader);
    assert_eq!(cluster.agreed("/").await, ["zookeeper"]);
    cluster.stop().await;
}

/// The duration of a vote promise in these tests.
const PROMISE: Duration = Duration::from_millis(40);

#[quorate_testkit::test(worker_threads = 2)]
async fn keepalives_and_barriers_are_answered_only_with_a_quorum() {
    let cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    let session = cluster.member(leader).open_session(40_000).await;
    timeout(PATIENCE, cluster.member(leader).ensemble.touch(session)).await.unwrap().unwrap();
    let term = cluster.member(leader).status().term;

    cluster.cut_off(leader);
    let mut touch = Box::pin(cluster.member(leader).ensemble.touch(session));
    // The read lease from the followers' vote promises lasts a moment longer.
    let cut_off = Instant::now();
    let mut barrier = loop {
        let mut barrier = Box::pin(cluster.member(leader).ensemble.barrier());
        if timeout(PROMISE * 2, &mut barrier).await.is_err() {
            break barrier;
        }
        assert!(cut_off.elapsed() < PATIENCE, "a leader without a majority keeps confirming reads");
    };
    tokio::select! {
        biased;
        _ = &mut touch => panic!("a keepalive was acknowledged without a majority"),
        _ = &mut barrier => panic!("a barrier was answered without a majority"),
        () = cluster.without_leader(leader) => {}
    }
    cluster.heal(leader);

    timeout(PATIENCE, touch).await.unwrap().unwrap();
    timeout(PATIENCE, barrier).await.unwrap().unwrap();
    assert!(cluster.member(leader).status().term >= term);
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn session_does_not_expire_during_a_total_network_outage() {
    let cluster = Cluster::started(3).await;
    // The session timeout is shorter than the time that members need to notice the lost quorum.
    let session = cluster.member(2).open_session(300).await;

    let outage = async {
        for (_, running) in cluster.running() {
            running.faults.pause();
        }
        for member in 1..=3 {
            cluster.without_leader(member).await;
        }
        for (_, running) in cluster.running() {
            running.faults.resume();
        }
        cluster.ready().await;
        timeout(PATIENCE, cluster.member(2).ensemble.touch(session)).await.unwrap().unwrap();
    };
    tokio::select! {
        () = outage => {}
        error = keep_alive(cluster.member(2), session) => panic!("{error:?}"),
    }

    assert!(cluster.member(2).has_session(session));
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn new_leader_grants_every_session_its_full_timeout() {
    let mut cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    let member = cluster.followers(leader)[0];
    // The session timeout is longer than one election, but shorter than two.
    let session = cluster.member(member).open_session(1000).await;
    cluster.member(member).write(session, create_as("/here", CreateMode::Ephemeral)).await;
    let running = cluster.hosts.get_mut(&leader).unwrap().running.take().unwrap();

    let fail_over = async {
        running.faults.kill();
        running.ensemble.stop().await;
        cluster.leader().await;
        timeout(PATIENCE, cluster.member(member).ensemble.touch(session)).await.unwrap().unwrap();
    };
    tokio::select! {
        () = fail_over => {}
        error = keep_alive(cluster.member(member), session) => panic!("{error:?}"),
    }

    assert!(cluster.agreed("/").await.contains(&"here".to_owned()));
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn empty_container_is_reaped() {
    let cluster = Cluster::started(3).await;
    let session = cluster.member(1).open_session(40_000).await;
    cluster.member(1).write(session, create_as("/box", CreateMode::Container)).await;
    cluster.member(1).write(session, create("/box/child")).await;
    cluster.member(1).write(session, Op::Delete(quorate_tree::Delete { path: "/box/child".into(), version: -1 })).await;

    cluster
        .eventually("the container's deletion", || {
            let gone = |running: &Running| running.replica.read(|tree| tree.stat("/box", &[]).is_err());
            cluster.running().all(|(_, running)| gone(running)).then_some(())
        })
        .await;
    cluster.stop().await;
}
