//! Proposals are applied exactly once and in order, across leader failures and broken connections.

use std::collections::VecDeque;

use futures_util::FutureExt;

use super::*;
use crate::ensemble::leader::transfer::TransferError;

/// Creates `count` sequential nodes through one member, `in_flight` at a time. Returns their names in proposal order.
pub(super) async fn load(running: &Running, session: SessionId, count: usize, in_flight: usize) -> Vec<String> {
    let mut tickets = VecDeque::new();
    let mut names = Vec::new();
    for i in 0..count {
        tickets.push_back(running.propose(session, create_as("/q/n-", CreateMode::PersistentSequential)));
        if i + 1 < in_flight {
            continue;
        }
        names.push(created(tickets.pop_front().unwrap()).await);
    }
    for ticket in tickets {
        names.push(created(ticket).await);
    }
    names
}

async fn created(ticket: oneshot::Receiver<Settled>) -> String {
    match settled(ticket).await {
        Reply::Created { path, .. } => path,
        other => panic!("{other:?}"),
    }
}

/// Asserts that every proposal created exactly one node, and that each stream's nodes are in proposal order.
pub(super) async fn complete_in_order_and_once(cluster: &Cluster, streams: &[Vec<String>]) {
    let made = cluster.agreed("/q").await;
    for names in streams {
        assert!(names.windows(2).all(|pair| pair[0] < pair[1]), "out of order");
    }
    assert_eq!(made.len(), streams.iter().map(Vec::len).sum::<usize>(), "proposals were lost or applied twice");
}

pub(super) async fn started_with_queue() -> (Cluster, u8, SessionId) {
    with_queue(Cluster::new(3)).await
}

/// Starts an ensemble in which election timeouts are disabled.
async fn started_without_election_timeouts() -> (Cluster, u8, SessionId) {
    let (cluster, ..) = started_with_queue().await;
    without_election_timeouts(cluster).await
}

/// Starts an ensemble without election timeouts, whose staggered campaigns are far enough apart for a busy machine.
async fn started_with_long_turns(members: u8) -> (Cluster, u8, SessionId) {
    let (cluster, ..) = with_queue(Cluster { election_timeout_ms: 20_000, ..Cluster::new(members) }).await;
    without_election_timeouts(cluster).await
}

async fn without_election_timeouts(cluster: Cluster) -> (Cluster, u8, SessionId) {
    cluster.disable_election_timeouts();
    // An election may have started before the timeouts were disabled.
    cluster.ready().await;
    let leader = cluster.leader().await;
    let session = cluster.member(leader).open_session(40_000).await;
    (cluster, leader, session)
}

async fn with_queue(mut cluster: Cluster) -> (Cluster, u8, SessionId) {
    cluster.start_all().await;
    let leader = cluster.leader().await;
    let session = cluster.member(leader).open_session(40_000).await;
    cluster.member(leader).write(session, create("/q")).await;
    (cluster, leader, session)
}

/// Waits until a member's replica has at least `count` nodes below `/q`.
pub(super) async fn made(cluster: &Cluster, member: u8, count: usize) {
    cluster
        .eventually("progress", || {
            let made = cluster.member(member).replica.read(|tree| tree.stat("/q", &[]).map(|stat| stat.num_children));
            made.is_ok_and(|made| made as usize >= count).then_some(())
        })
        .await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn proposals_apply_once_and_in_order_across_a_leader_crash() {
    let (mut cluster, leader, session) = started_with_queue().await;
    let followers = cluster.followers(leader);
    let running = cluster.hosts.get_mut(&leader).unwrap().running.take().unwrap();

    let first = cluster.member(followers[0]);
    let second = cluster.member(followers[1]);
    let kill = async {
        made(&cluster, followers[0], 300).await;
        running.faults.kill();
        running.ensemble.stop().await;
    };
    let (first, second, ()) = tokio::join!(load(first, session, 1000, 100), load(second, session, 1000, 100), kill);

    complete_in_order_and_once(&cluster, &[first, second]).await;
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn proposals_on_a_partitioned_leader_apply_after_it_reconnects() {
    let (cluster, leader, session) = started_with_queue().await;
    let other = cluster.followers(leader)[0];

    let cut = async {
        made(&cluster, leader, 100).await;
        cluster.cut_off(leader);
        // The other members elect a new leader.
        cluster
            .eventually("another leader", || {
                let known = cluster.member(other).status().leader?;
                (known.0 != leader).then_some(())
            })
            .await;
        cluster.heal(leader);
    };
    let (there, elsewhere, ()) = tokio::join!(
        load(cluster.member(leader), session, 500, 50),
        load(cluster.member(other), session, 500, 50),
        cut
    );

    complete_in_order_and_once(&cluster, &[there, elsewhere]).await;
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn lagging_follower_is_not_ready_although_connected() {
    let mut cluster = Cluster { election_timeout_ms: 300, ..Cluster::new(3) };
    cluster.start_all().await;
    let leader = cluster.leader().await;
    let session = cluster.member(leader).open_session(40_000).await;
    let behind = cluster.member(cluster.followers(leader)[0]);

    // Occupy the state machine, so that the follower cannot apply entries.
    let (release, released) = oneshot::channel::<()>();
    let raft = &behind.ensemble.voter().unwrap().raft;
    raft.external_state_machine_request(|_machine| released.map(drop).boxed()).await.unwrap();
    cluster.member(leader).write(session, create("/unseen")).await;
    let readiness = behind.ensemble.readiness();
    cluster
        .eventually("the follower reporting that it lags", || {
            let missing = readiness.borrow().missing.clone();
            (missing == [NotReady::CatchingUp]).then_some(())
        })
        .await;
    drop(release);

    cluster.ready().await;
    cluster.stop().await;
}

/// A regression test for <https://github.com/databendlabs/openraft/issues/2080>.
#[quorate_testkit::test(worker_threads = 2)]
#[ignore = "second tier: long"]
async fn majority_elects_a_leader_although_one_voter_still_hears_the_old_one() {
    let mut cluster = Cluster::started(5).await;
    let leader = cluster.leader().await;
    let followers = cluster.followers(leader);
    let down = followers[0];
    let far = [followers[2], followers[3]];

    cluster.kill(down).await;
    cluster.member(leader).faults.cut_off(far.map(MemberId));

    cluster
        .eventually("another leader", || {
            let known = cluster.member(far[0]).status().leader?;
            (known.0 != leader).then_some(())
        })
        .await;
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn proposals_stay_in_order_when_the_leader_lease_lapses() {
    let (cluster, leader, session) = started_with_queue().await;
    let followers = cluster.followers(leader);

    // Repeatedly hold all traffic of the followers until the leader's lease has lapsed.
    let disturb = async {
        for round in 1..=4 {
            made(&cluster, leader, round * 100).await;
            for follower in &followers {
                cluster.member(*follower).faults.pause();
            }
            cluster.without_leader(leader).await;
            for follower in &followers {
                cluster.member(*follower).faults.resume();
            }
        }
    };
    let (there, elsewhere, ()) = tokio::join!(
        load(cluster.member(leader), session, 500, 50),
        load(cluster.member(followers[0]), session, 500, 50),
        disturb
    );

    complete_in_order_and_once(&cluster, &[there, elsewhere]).await;
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn rejoining_follower_does_not_cause_an_election() {
    let (cluster, leader, session) = started_with_queue().await;
    let away = cluster.followers(leader)[0];
    let term = cluster.member(leader).status().term;

    cluster.cut_off(away);
    cluster.without_leader(away).await;
    load(cluster.member(leader), session, 300, 50).await;
    cluster.heal(away);
    cluster.ready().await;

    assert_eq!(cluster.agreed("/q").await.len(), 300);
    assert_eq!(cluster.member(leader).status().term, term);
    assert_eq!(cluster.member(away).status().term, term);
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn proposals_apply_once_and_in_order_across_a_follower_restart() {
    let (mut cluster, leader, session) = started_with_queue().await;
    let member = cluster.followers(leader)[0];
    let before = load(cluster.member(member), session, 100, 20).await;

    cluster.kill(member).await;
    cluster.start(member).await;
    cluster.ready().await;
    let after = load(cluster.member(member), session, 100, 20).await;

    complete_in_order_and_once(&cluster, &[before, after]).await;
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn proposals_apply_once_and_in_order_across_a_leadership_transfer() {
    let (cluster, leader, session) = started_with_queue().await;
    let followers = cluster.followers(leader);
    let term = cluster.member(leader).status().term;

    let hand_over = async {
        made(&cluster, leader, 100).await;
        cluster.member(leader).ensemble.hand_over(Some(MemberId(followers[1]))).await.unwrap();
    };
    let (there, elsewhere, ()) = tokio::join!(
        load(cluster.member(leader), session, 500, 50),
        load(cluster.member(followers[0]), session, 500, 50),
        hand_over
    );

    complete_in_order_and_once(&cluster, &[there, elsewhere]).await;
    assert_eq!(cluster.leader().await, followers[1]);
    assert_eq!(cluster.member(leader).status().term, term + 1, "the transfer takes exactly one election");
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn leadership_transfer_requires_the_leader_and_a_voting_target() {
    let cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    let follower = cluster.followers(leader)[0];

    let by_follower = cluster.member(follower).ensemble.hand_over(Some(MemberId(leader))).await;
    let to_nobody = cluster.member(leader).ensemble.hand_over(Some(MemberId(9))).await;

    assert_eq!(by_follower, Err(TransferError::NotLeader { member: MemberId(follower), to: MemberId(leader) }));
    assert_eq!(to_nobody, Err(TransferError::NoVote { member: MemberId(9) }));
    cluster.member(follower).ensemble.hand_over(None).await.unwrap();
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn transfer_to_an_unreachable_member_fails_and_the_leader_keeps_serving() {
    let (cluster, leader, session) = started_with_queue().await;
    let away = cluster.followers(leader)[0];
    cluster.cut_off(away);
    cluster.without_leader(away).await;
    load(cluster.member(leader), session, 10, 10).await;

    let refused = cluster.member(leader).ensemble.hand_over(Some(MemberId(away))).await.unwrap_err();

    assert!(matches!(refused, TransferError::NotTaken { member, .. } if member == MemberId(away)), "{refused}");
    load(cluster.member(leader), session, 10, 10).await;
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn crashed_leader_is_replaced_without_an_election_timeout() {
    let (mut cluster, leader, session) = started_with_long_turns(3).await;
    let term = cluster.member(leader).status().term;

    cluster.kill(leader).await;
    let successor = cluster.successor(leader).await;
    let follower = cluster.followers(successor)[0];
    let names = load(cluster.member(follower), session, 100, 20).await;

    complete_in_order_and_once(&cluster, &[names]).await;
    assert_eq!(cluster.member(successor).status().term, term + 1, "the failover had a split vote");
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
#[ignore = "second tier: long"]
async fn five_members_survive_two_successive_leader_crashes() {
    let (mut cluster, first, session) = started_with_long_turns(5).await;

    cluster.kill(first).await;
    let second = cluster.successor(first).await;
    let early = load(cluster.member(second), session, 100, 20).await;
    cluster.kill(second).await;
    let third = cluster.successor(second).await;
    let late = load(cluster.member(third), session, 100, 20).await;

    complete_in_order_and_once(&cluster, &[early, late]).await;
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn connection_resets_do_not_cause_an_election() {
    let (cluster, leader, session) = started_without_election_timeouts().await;
    let follower = cluster.followers(leader)[0];
    let term = cluster.member(leader).status().term;

    let tear = async {
        for round in 1..=8 {
            made(&cluster, leader, round * 50).await;
            cluster.member(leader).faults.reset();
        }
    };
    let (there, elsewhere, ()) = tokio::join!(
        load(cluster.member(leader), session, 300, 30),
        load(cluster.member(follower), session, 300, 30),
        tear
    );

    complete_in_order_and_once(&cluster, &[there, elsewhere]).await;
    assert_eq!(cluster.leader().await, leader);
    assert_eq!(cluster.member(leader).status().term, term);
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn paused_or_partitioned_leader_is_not_treated_as_crashed() {
    let (cluster, leader, session) = started_without_election_timeouts().await;
    let followers = cluster.followers(leader);
    let term = cluster.member(leader).status().term;

    // Stay silent until the followers have dropped their connections, and their new ones have timed out.
    cluster.member(leader).faults.pause();
    for follower in &followers {
        cluster.without_leader(*follower).await;
    }
    cluster.member(leader).faults.resume();
    cluster.ready().await;
    cluster.cut_off(leader);
    for follower in &followers {
        cluster.without_leader(*follower).await;
    }
    cluster.heal(leader);
    cluster.ready().await;

    let names = load(cluster.member(followers[0]), session, 100, 20).await;
    complete_in_order_and_once(&cluster, &[names]).await;
    assert_eq!(cluster.leader().await, leader);
    assert_eq!(cluster.member(leader).status().term, term);
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn one_followers_false_crash_detection_causes_no_election() {
    let (cluster, leader, session) = started_without_election_timeouts().await;
    let [mistaken, other] = cluster.followers(leader)[..] else { panic!("the leader has two followers") };
    let term = cluster.member(leader).status().term;

    cluster.refuse(leader, &[mistaken]);
    cluster.without_leader(mistaken).await;
    let without_it = load(cluster.member(other), session, 100, 20).await;
    cluster.heal(leader);
    cluster.heal(mistaken);
    cluster.ready().await;
    let with_it = load(cluster.member(mistaken), session, 100, 20).await;

    complete_in_order_and_once(&cluster, &[without_it, with_it]).await;
    for (member, running) in cluster.running() {
        assert_eq!(running.status().term, term, "term of member {member}");
    }
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn leader_wrongly_detected_as_crashed_confirms_no_stale_read() {
    let (cluster, leader, session) = started_with_long_turns(3).await;
    let others = cluster.followers(leader);

    let replace = async {
        made(&cluster, leader, 100).await;
        cluster.refuse(leader, &others);
        let successor = cluster
            .eventually("a successor", || cluster.member(others[0]).status().leader.filter(|now| now.0 != leader))
            .await;
        made(&cluster, successor.0, 300).await;
        let barrier = timeout(Duration::from_millis(100), cluster.member(leader).ensemble.barrier()).await;
        assert!(barrier.is_err(), "the deposed leader confirmed a stale read: {barrier:?}");
        for member in [leader, others[0], others[1]] {
            cluster.heal(member);
        }
    };
    let (there, elsewhere, ()) = tokio::join!(
        load(cluster.member(leader), session, 300, 30),
        load(cluster.member(others[0]), session, 500, 30),
        replace
    );

    complete_in_order_and_once(&cluster, &[there, elsewhere]).await;
    cluster.stop().await;
}
