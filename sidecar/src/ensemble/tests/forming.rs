//! Forming an ensemble, and basic replication.

use std::{collections::HashSet, fmt::Write as _, fs};

use openraft::{EntryPayload, RaftLogReader as _};
use quorate_tree::LEVEL_MIN;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::ensemble::{
    codec::{command::decode_batch, types::BatchBytes},
    health::step_down::StepDown,
    identity::registered_disks::RegisteredDisks,
    leader::{cold_start::ColdStart, queue::LeaderHandle, task::LeaderTask},
    leadership::Leadership,
    membership::reconciler::MembershipReconciler,
    store::log::LogStore,
};

#[quorate_testkit::test(worker_threads = 2)]
async fn proposals_of_every_member_are_applied_everywhere() {
    let cluster = Cluster::started(3).await;

    let session = cluster.member(1).open_session(10_000).await;
    for member in 1..=3 {
        cluster.member(member).write(session, create(&format!("/from-{member}"))).await;
    }

    let names = cluster.agreed("/").await;
    for member in 1..=3 {
        assert!(names.contains(&format!("from-{member}")), "{names:?}");
    }
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn single_member_ensemble_serves_and_survives_a_restart() {
    let mut cluster = Cluster::started(1).await;
    let session = cluster.member(1).open_session(10_000).await;
    cluster.member(1).write(session, create("/alone")).await;
    assert_eq!(cluster.member(1).status().role, Role::Leader);

    cluster.kill(1).await;
    cluster.start(1).await;
    cluster.ready().await;

    assert!(cluster.agreed("/").await.contains(&"alone".to_owned()));
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn new_ensemble_starts_at_the_configured_feature_level_or_the_lowest_that_is_served() {
    for (initial_level, expected) in [(LEVEL_MAX, LEVEL_MAX), (2, LEVEL_MIN)] {
        let mut cluster = Cluster { initial_level, ..Cluster::new(3) };

        cluster.start_all().await;

        for (member, running) in cluster.running() {
            assert_eq!(running.replica.read(Tree::level), expected, "member {member}");
        }
        cluster.stop().await;
    }
}

#[quorate_testkit::test(worker_threads = 2)]
async fn majority_serves_at_the_highest_level_and_the_last_member_joins_later() {
    let mut cluster = Cluster::new(3);
    cluster.start_only(&[2, 3]).await;
    assert_eq!(cluster.member(2).replica.read(Tree::level), LEVEL_MAX);
    let session = cluster.member(2).open_session(10_000).await;
    cluster.member(2).write(session, create("/before")).await;

    cluster.start(1).await;
    cluster.ready().await;

    assert!(cluster.agreed("/").await.contains(&"before".to_owned()));
    assert_eq!(cluster.member(1).replica.read(Tree::level), LEVEL_MAX);
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn member_that_restarts_alone_does_not_blame_the_feature_level() {
    let mut cluster = Cluster::started(3).await;
    for member in 1..=3 {
        cluster.kill(member).await;
    }

    cluster.start(1).await;
    tokio::time::sleep(Duration::from_secs(3)).await;

    assert_eq!(cluster.member(1).ensemble.readiness().borrow().missing, [NotReady::NoLeader, NotReady::LogNotApplied]);
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn writes_survive_a_crash_of_all_members() {
    let mut cluster = Cluster::started(3).await;
    let session = cluster.member(1).open_session(10_000).await;
    for i in 0..50 {
        cluster.member(1 + i % 3).write(session, create(&format!("/n{i}"))).await;
    }

    for member in 1..=3 {
        cluster.kill(member).await;
    }
    cluster.start_all().await;

    let names = cluster.agreed("/").await;
    for i in 0..50 {
        assert!(names.contains(&format!("n{i}")), "n{i} is gone");
    }
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn read_after_a_barrier_sees_writes_made_through_other_members() {
    let cluster = Cluster::started(3).await;
    let session = cluster.member(1).open_session(10_000).await;

    for i in 0..30 {
        cluster.member(1 + i % 3).write(session, create(&format!("/n{i}"))).await;
        let reader = cluster.member(1 + (i + 1) % 3);
        let index = timeout(PATIENCE, reader.ensemble.barrier()).await.unwrap().unwrap();
        let mut applied = reader.replica.applied();
        timeout(PATIENCE, applied.wait_for(|applied| applied.log_index >= index)).await.unwrap().unwrap();

        assert!(reader.replica.read(|tree| tree.stat(&format!("/n{i}"), &[]).is_ok()), "n{i}");
    }
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn zookeeper_config_lists_all_members_across_a_failover() {
    let mut cluster = Cluster::started(3).await;
    let lines: Vec<String> = (1..=3)
        .map(|id| {
            let peer = &cluster.peers[&MemberId(id)];
            let port: u16 = peer.rsplit_once(':').unwrap().1.parse().unwrap();
            format!("server.{id}={peer}:{}:participant;zk{id}:2181", port + 1)
        })
        .collect();
    let expected = lines.join("\n");
    let shown = |running: &Running| running.replica.read(|tree| tree.published_config());
    cluster
        .eventually("the published member list", || cluster.running().all(|(_, r)| shown(r) == expected).then_some(()))
        .await;

    // A new leader that never reached the stopped member must keep its published address.
    let gone = cluster.leader().await;
    let before = cluster.member(gone).replica.read(|tree| tree.stat("/zookeeper/config", &[]).unwrap());
    cluster.kill(gone).await;
    let leads = |(member, running): (u8, &Running)| (running.status().role == Role::Leader).then_some(member);
    let leader = cluster.eventually("another leader", || cluster.running().find_map(leads)).await;
    let session = cluster.member(leader).open_session(10_000).await;
    cluster.member(leader).write(session, create("/after")).await;

    assert!(cluster.agreed("/").await.contains(&"after".to_owned()));
    let after = cluster.member(leader).replica.read(|tree| tree.stat("/zookeeper/config", &[]).unwrap());
    assert_eq!(after, before);
    cluster.stop().await;
}

/// The reconciler can learn of a new term before the leader task, which then drops its registrations. Unless they are
/// proposed again, no member ever becomes ready.
#[quorate_testkit::test(worker_threads = 2)]
async fn disk_registration_is_retried_if_the_leader_task_starts_late() {
    let cluster = Cluster::started(1).await;
    let Running { ensemble, replica, .. } = cluster.member(1);
    let parts = ensemble.voter().unwrap();
    let leads = *parts.view.leadership.borrow();
    let (told, leadership) = watch::channel(Leadership::default());
    let (leader, queue) = LeaderHandle::new();
    // This table is never refreshed, so the reconciler always sees an unregistered disk.
    let disks = Arc::new(RegisteredDisks::new(parts.view.identity.known().clone()));
    let cold_start = ColdStart {
        member: MemberId(1),
        raft: parts.raft.clone(),
        replica: replica.clone(),
        proposals: ensemble.parts.proposals.clone(),
        disks: disks.clone(),
        links: parts.links.clone(),
        leader: leader.clone(),
        timing: parts.hand_over.timing,
    };
    let task = LeaderTask {
        cold_start,
        member: MemberId(1),
        raft: parts.raft.clone(),
        replica: replica.clone(),
        disks: disks.clone(),
        followers: Arc::default(),
        free_space: parts.view.free_space.clone(),
        leader: leader.clone(),
        queue,
        log: parts.view.log.clone(),
        stored: watch::channel(None).1,
        leadership,
        timing: parts.hand_over.timing,
        reap_period: PATIENCE,
        session_timeout_max: PATIENCE,
    };
    let reconciler = MembershipReconciler {
        raft: parts.raft.clone(),
        replica: replica.clone(),
        identity: parts.view.identity.clone(),
        disks,
        links: parts.links.clone(),
        hand_over: parts.hand_over.clone(),
        step_down: StepDown { view: parts.view.clone(), hand_over: parts.hand_over.clone() },
        leader,
        leadership: parts.view.leadership.clone(),
        timing: parts.hand_over.timing,
        initial_level: LEVEL_MAX,
    };
    let stop = CancellationToken::new();
    let task = tokio::spawn(task.run(stop.clone()));
    let status = || cluster.member(1).status();
    let before = status().last_log_index;
    let mut proposed = HashSet::new();

    reconciler.compare(leads.term, &mut proposed).await;
    told.send_replace(leads);

    let deadline = Instant::now() + PATIENCE;
    while status().last_log_index == before {
        assert!(Instant::now() < deadline, "nothing was proposed again");
        reconciler.compare(leads.term, &mut proposed).await;
        tokio::task::yield_now().await;
    }
    stop.cancel();
    task.await.unwrap();
    cluster.stop().await;
}

/// Rewrites a stopped member's identity file as if it had not applied its disk's registration yet.
fn forget_joining(cluster: &Cluster, member: u8) {
    let path = cluster.hosts[&member].data_dir.path().join("identity");
    let mut text = String::new();
    for line in fs::read_to_string(&path).unwrap().lines() {
        match line.split_once(' ').unwrap() {
            ("joined", _) => text += "joined false\n",
            ("ensemble", _) => text += "ensemble 0000000000000000\n",
            ("list", _) => text += "list \n",
            ("checksum", _) => {}
            _ => writeln!(text, "{line}").unwrap(),
        }
    }
    let checksum = crc32fast::hash(text.as_bytes());
    fs::write(path, format!("{text}checksum {checksum:08x}\n")).unwrap();
}

/// The power can fail after the leader has recorded that it joined, but before the followers have. They acknowledged
/// their registrations, so they must vote, or no leader could ever be elected again.
#[quorate_testkit::test(worker_threads = 2)]
async fn member_votes_once_its_disk_registration_is_in_its_log() {
    let mut cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    let followers = cluster.followers(leader);
    let session = cluster.member(leader).open_session(40_000).await;
    cluster.member(leader).write(session, create("/before")).await;
    cluster.agreed("/").await;
    for member in 1..=3 {
        cluster.kill(member).await;
    }
    for member in followers {
        forget_joining(&cluster, member);
    }

    cluster.start_all().await;

    assert!(cluster.agreed("/").await.contains(&"before".to_owned()));
    cluster.stop().await;
}

/// The initial registrations rely on this: a log that has one of them has all, so a majority can vote.
#[quorate_testkit::test(worker_threads = 2)]
async fn leader_commands_proposed_together_share_one_log_entry() {
    let cluster = Cluster::started(1).await;
    let parts = cluster.member(1).ensemble.voter().unwrap();
    let ops = [1, 2, 3].map(|session| Op::ExpireSession { session: SessionId(session), attachment: 0, nodes_max: 1 });

    let term = parts.view.leadership.borrow().term;
    assert!(parts.hand_over.leader.propose_own(term, ops.to_vec()).await);

    let deadline = Instant::now() + PATIENCE;
    let mut log = LogStore::new(parts.view.log.clone());
    let first = loop {
        let entries = log.try_get_log_entries(..).await.unwrap();
        let mut batches = entries.into_iter().filter_map(|entry| match entry.payload {
            EntryPayload::Normal(BatchBytes(batch)) => Some(decode_batch(batch).unwrap().commands),
            EntryPayload::Blank | EntryPayload::Membership(_) => None,
        });
        if let Some(batch) = batches.find(|batch| batch.iter().any(|command| command.op == ops[0])) {
            break batch;
        }
        assert!(Instant::now() < deadline, "nothing was proposed");
        tokio::task::yield_now().await;
    };
    for op in &ops {
        assert!(first.iter().any(|command| command.op == *op), "{first:?}");
    }
    cluster.stop().await;
}
