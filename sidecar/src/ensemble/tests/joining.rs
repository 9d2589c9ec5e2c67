//! Members that start with an empty disk, a replaced disk, or the disk of another ensemble.

use super::*;
use crate::ensemble::{backup, identity::refusal::PeerRefusal};

fn is_voter(cluster: &Cluster, seen_by: u8, member: u8) -> bool {
    cluster.member(seen_by).status().members.iter().any(|status| status.id.0 == member && status.voter)
}

#[quorate_testkit::test(worker_threads = 2)]
#[ignore = "second tier: long"]
async fn wiped_member_rejoins_under_load_and_restores_redundancy() {
    let mut cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    let [wiped, dying] = cluster.followers(leader)[..] else { panic!() };
    let session = cluster.member(leader).open_session(40_000).await;
    cluster.member(leader).write(session, create("/n")).await;
    let mut acknowledged = Vec::new();
    for i in 0..50 {
        cluster.member(leader).write(session, create(&format!("/n/a{i}"))).await;
        acknowledged.push(format!("a{i}"));
    }

    cluster.kill(wiped).await;
    cluster.wipe(wiped);
    cluster.start(wiped).await;
    let mut i = 0;
    while !(is_voter(&cluster, leader, wiped) && cluster.member(wiped).ensemble.readiness().borrow().is_ready()) {
        cluster.member(leader).write(session, create(&format!("/n/b{i}"))).await;
        acknowledged.push(format!("b{i}"));
        i += 1;
        let ready = cluster.member(wiped).ensemble.readiness().borrow().is_ready();
        assert!(!ready || is_voter(&cluster, wiped, wiped), "ready without a vote");
    }
    cluster.kill(dying).await;
    for i in 0..50 {
        cluster.member(wiped).write(session, create(&format!("/n/c{i}"))).await;
        acknowledged.push(format!("c{i}"));
    }

    let names = cluster.agreed("/n").await;
    for name in acknowledged {
        assert!(names.contains(&name), "{name} is gone");
    }
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn wiped_member_cannot_help_elect_a_leader_that_lacks_writes() {
    let mut cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    let [wiped, other] = cluster.followers(leader)[..] else { panic!() };
    let session = cluster.member(leader).open_session(40_000).await;
    // Only the leader and the member that is wiped later acknowledge this write.
    cluster.cut_off(other);
    cluster.member(leader).write(session, create("/precious")).await;

    cluster.kill(leader).await;
    cluster.kill(wiped).await;
    cluster.wipe(wiped);
    cluster.heal(other);
    cluster.start(wiped).await;
    // The member that lacks the write must not win an election with the empty disk's vote.
    cluster.without_leader(wiped).await;
    let term = cluster.member(other).status().term;
    cluster.start(leader).await;
    cluster.ready().await;

    assert!(cluster.agreed("/").await.contains(&"precious".to_owned()), "the write was lost after term {term}");
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
#[ignore = "second tier: long"]
async fn vote_of_a_replaced_disk_does_not_count_when_it_returns() {
    let mut cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    let [replaced, other] = cluster.followers(leader)[..] else { panic!() };
    let session = cluster.member(leader).open_session(40_000).await;
    cluster.kill(replaced).await;
    let old = cluster.replace(replaced, tempfile::tempdir().unwrap());
    cluster.start(replaced).await;
    cluster.ready().await;
    cluster.eventually("the promotion", || is_voter(&cluster, leader, replaced).then_some(())).await;
    // Write through `other`, so that it has applied the registration of the new disk.
    cluster.member(other).write(session, create("/known")).await;
    cluster.cut_off(other);
    cluster.member(leader).write(session, create("/precious")).await;

    cluster.kill(leader).await;
    cluster.kill(replaced).await;
    drop(cluster.replace(replaced, old));
    cluster.without_leader(other).await;
    cluster.heal(other);
    cluster.start(replaced).await;
    // Wait long enough for several campaigns by the member that lacks the write.
    let mut readiness = cluster.member(other).ensemble.readiness();
    let led = timeout(Duration::from_secs(3), readiness.wait_for(Readiness::is_ready)).await;
    assert!(led.is_err(), "a leader was elected with the vote of a replaced disk");
    cluster.start(leader).await;
    cluster.ready().await;

    assert!(cluster.agreed("/").await.contains(&"precious".to_owned()));
    cluster.stop().await;
}

/// The same leader must be able to register a disk again that it has registered before.
#[quorate_testkit::test(worker_threads = 2)]
#[ignore = "second tier: long"]
async fn returning_disk_is_registered_and_promoted_again() {
    let mut cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    let replaced = cluster.followers(leader)[0];

    let mut disk = tempfile::tempdir().unwrap();
    for _ in 0..3 {
        cluster.kill(replaced).await;
        disk = cluster.replace(replaced, disk);
        cluster.start(replaced).await;
        cluster.ready().await;
        cluster.eventually("the promotion", || is_voter(&cluster, leader, replaced).then_some(())).await;
    }

    assert_eq!(cluster.leader().await, leader);
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn empty_member_with_a_mismatched_address_is_rejected_on_both_sides() {
    let mut cluster = Cluster::new(3);
    cluster.start_only(&[1, 2]).await;
    let mut other_list = cluster.peers.clone();
    other_list.insert(MemberId(3), "elsewhere:1".into());

    cluster.try_start(3, other_list).await.unwrap();

    for member in [2, 3] {
        cluster
            .eventually("a rejected handshake", || {
                let mut refused = cluster.member(member).status().refused_peers.into_iter();
                refused.find(|refusal| matches!(refusal, PeerRefusal::OtherList { ours, theirs, .. } if ours != theirs))
            })
            .await;
    }
    assert!(!cluster.member(3).ensemble.readiness().borrow().is_ready());
    cluster.stop().await;
}

/// The first start has an empty disk, and the later ones have data.
#[quorate_testkit::test(worker_threads = 2)]
async fn configured_member_list_is_only_a_seed_once_the_ensemble_exists() {
    let mut cluster = Cluster::new(3);
    cluster.start_only(&[1, 2]).await;
    let mut other_list = cluster.peers.clone();
    other_list.insert(MemberId(1), "127.0.0.1:1".into());
    let mut longer = cluster.peers.clone();
    longer.insert(MemberId(4), "127.0.0.1:1".into());
    let mut shorter = cluster.peers.clone();
    shorter.remove(&MemberId(1));

    for list in [other_list, longer, shorter] {
        cluster.try_start(3, list).await.unwrap();
        cluster.ready().await;
        assert_eq!(cluster.member(3).status().members.len(), 3);
        cluster.kill(3).await;
    }
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn disk_of_another_ensemble_is_rejected_while_the_others_serve() {
    let mut cluster = Cluster::started(3).await;
    let mut foreign = Cluster::new(3);
    foreign.peers = cluster.peers.clone();
    let session = cluster.member(1).open_session(40_000).await;
    for member in 1..=3 {
        cluster.kill(member).await;
    }
    // Create another ensemble at the same addresses.
    foreign.start_all().await;
    for member in 1..=3 {
        foreign.kill(member).await;
    }
    std::mem::swap(&mut cluster.hosts.get_mut(&3).unwrap().data_dir, &mut foreign.hosts.get_mut(&3).unwrap().data_dir);

    for member in 1..=3 {
        cluster.start(member).await;
    }

    let told = cluster
        .eventually("a rejected handshake", || {
            let mut refused = cluster.member(3).status().refused_peers.into_iter();
            refused.find(|refusal| matches!(refusal, PeerRefusal::OtherEnsemble { .. }))
        })
        .await;
    cluster
        .eventually("the other members being ready", || {
            [1, 2].iter().all(|member| cluster.member(*member).ensemble.readiness().borrow().is_ready()).then_some(())
        })
        .await;
    assert!(cluster.member(1).has_session(session), "{told}");
    assert!(!cluster.member(3).ensemble.readiness().borrow().is_ready());
    cluster.stop().await;
}

/// Rewrites the identity file as if the member had crashed between storing a snapshot and joining.
fn clear_joined_flag(dir: &std::path::Path) {
    let file = dir.join("identity");
    let before = std::fs::read_to_string(&file).unwrap();
    let (start, _) = before.split_once("joined true").unwrap();
    let text = format!("{start}joined false\nensemble {:016x}\nlist \n", 0);
    std::fs::write(file, format!("{text}checksum {:08x}\n", crc32fast::hash(text.as_bytes()))).unwrap();
}

/// No entry is written meanwhile, and the member's configured list names only one of its peers.
#[quorate_testkit::test(worker_threads = 2)]
async fn member_registered_only_in_its_snapshot_joins_and_needs_no_recovery() {
    let mut cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    let [ended, other] = cluster.followers(leader)[..] else { panic!() };
    cluster.member(ended).ensemble.take_snapshot().await.unwrap();
    cluster.kill(ended).await;
    let dir = cluster.hosts[&ended].data_dir.path().to_owned();
    let list = || std::fs::read_to_string(dir.join("identity")).unwrap().lines().nth(6).unwrap().to_owned();
    let before = list();
    clear_joined_flag(&dir);
    let first = backup::FirstMember { member: MemberId(ended), peers: cluster.peers.clone() };
    let refused = backup::recover(&dir, &first, backup::ClockPolicy::Check).await.map(drop).unwrap_err();
    assert!(refused.to_string().contains("recovery is not needed"), "{refused}");
    let mut fewer = cluster.peers.clone();
    fewer.remove(&MemberId(other));

    cluster.try_start(ended, fewer).await.unwrap();

    cluster.ready().await;
    assert!(before.starts_with("list 1="), "{before}");
    assert_eq!(list(), before);
    cluster.stop().await;
}
