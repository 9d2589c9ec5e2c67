//! The status that a member reports about its peers, and after losing the quorum.

use super::*;
use crate::status::MemberStatus;

#[quorate_testkit::test(worker_threads = 2)]
async fn leader_without_a_quorum_reports_no_leader() {
    let mut cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;

    for follower in cluster.followers(leader) {
        cluster.kill(follower).await;
    }

    cluster
        .eventually("no leader", || {
            let status = cluster.member(leader).status();
            (status.leader.is_none() && status.role != Role::Leader && status.may_fail.is_none()).then_some(())
        })
        .await;
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn member_that_restarts_without_a_quorum_does_not_claim_to_have_lost_its_vote() {
    let mut cluster = Cluster::started(3).await;
    for member in 1..=3 {
        cluster.kill(member).await;
    }

    cluster.start(1).await;

    let readiness = cluster.member(1).ensemble.readiness();
    let expected = [NotReady::NoLeader, NotReady::LogNotApplied];
    cluster.eventually("the reasons", || (readiness.borrow().missing == expected).then_some(())).await;
    assert_eq!(cluster.member(1).status().voters, 3);
    cluster.stop().await;
}

/// openraft keeps naming the last leader until another is elected, so the status must not rely on it.
#[quorate_testkit::test(worker_threads = 2)]
async fn partitioned_follower_reports_no_leader_until_it_reconnects() {
    let cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    let away = cluster.followers(leader)[0];

    cluster.cut_off(away);
    cluster.eventually("no leader", || cluster.member(away).status().leader.is_none().then_some(())).await;
    cluster.heal(away);

    cluster.eventually("a leader", || cluster.member(away).status().leader).await;
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn follower_status_reports_the_health_of_its_peers() {
    let mut cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    let [asked, lost] = cluster.followers(leader)[..] else { panic!("the leader has two followers") };
    let of = |cluster: &Cluster, member: u8| -> (MemberStatus, Option<usize>) {
        let status = cluster.member(asked).status();
        (status.members.into_iter().find(|of| of.id.0 == member).unwrap(), status.may_fail)
    };

    let zxid = cluster.member(leader).replica.read(|tree| tree.zxid());
    for other in [leader, lost] {
        let role = if other == leader { Role::Leader } else { Role::Follower };
        cluster
            .eventually("the peer's report", || {
                let (status, may_fail) = of(&cluster, other);
                let is_up = status.up == Some(true) && status.ready == Some(true);
                (is_up && status.role == Some(role) && status.zxid >= Some(zxid) && may_fail == Some(1)).then_some(())
            })
            .await;
    }

    cluster.kill(lost).await;
    let trouble = cluster
        .eventually("a member that is down", || {
            let (status, may_fail) = of(&cluster, lost);
            status.trouble.filter(|_| status.up == Some(false) && may_fail == Some(0))
        })
        .await;
    assert!(trouble.starts_with(&format!("member {lost} does not answer")), "{trouble}");

    cluster.start(lost).await;
    cluster.eventually("the member being up again", || (of(&cluster, lost).0.up == Some(true)).then_some(())).await;
    cluster.stop().await;
}
