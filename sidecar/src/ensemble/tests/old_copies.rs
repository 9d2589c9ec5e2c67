//! Stale data directories: members that restart from an outdated copy of their disk.

use std::{fs, path::Path};

use super::*;

/// Copies a member's data directory, as `cp -a` does.
fn copy_of(cluster: &Cluster, member: u8) -> TempDir {
    let copy = tempfile::tempdir().unwrap();
    copy_dir(cluster.hosts[&member].data_dir.path(), copy.path());
    copy
}

fn copy_dir(from: &Path, to: &Path) {
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            fs::create_dir(&to).unwrap();
            copy_dir(&entry.path(), &to);
        } else {
            fs::copy(entry.path(), to).unwrap();
        }
    }
}

/// Waits until a member detects that its directory is stale, stops it, and asserts that it cannot restart.
async fn is_refused(cluster: &mut Cluster, member: u8) {
    let Running { ensemble, .. } = cluster.member(member);
    let failed = timeout(PATIENCE, ensemble.failed()).await.unwrap();
    assert!(matches!(&*failed, EnsembleError::DataDir(DataDirError::OldCopy { .. })), "{failed:?}");
    assert!(!ensemble.readiness().borrow().is_ready());
    cluster.kill(member).await;
    let path = cluster.hosts[&member].data_dir.path();
    let options = DiskOptions { unsynced: true, ..DiskOptions::default() };
    let refused = EnsembleDisk::open(path, MemberId(member), options).await.unwrap_err();
    assert!(matches!(&refused, EnsembleError::DataDir(DataDirError::OldCopy { .. })), "{refused:?}");
}

#[quorate_testkit::test(worker_threads = 2)]
async fn stale_disk_neither_votes_nor_serves_and_can_be_replaced() {
    let mut cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    let [old, lagging] = cluster.followers(leader)[..] else { panic!() };
    let session = cluster.member(leader).open_session(40_000).await;
    cluster.kill(old).await;
    let copy = copy_of(&cluster, old);
    cluster.start(old).await;
    cluster.ready().await;
    // Make sure that every member has applied the restarted member's new incarnation.
    cluster.member(old).write(session, create("/again")).await;
    cluster.agreed("/").await;
    cluster.kill(lagging).await;
    cluster.member(leader).write(session, create("/precious")).await;

    cluster.kill(leader).await;
    cluster.kill(old).await;
    drop(cluster.replace(old, copy));
    cluster.start(lagging).await;
    cluster.start(old).await;
    is_refused(&mut cluster, old).await;
    assert!(!cluster.member(lagging).ensemble.readiness().borrow().is_ready(), "elected without the write");

    cluster.start(leader).await;
    cluster.wipe(old);
    cluster.start(old).await;
    cluster.ready().await;
    assert!(cluster.agreed("/").await.contains(&"precious".to_owned()));
    cluster.stop().await;
}

/// No peer knows of a later incarnation, but the leader knows which entries the member acknowledged.
#[quorate_testkit::test(worker_threads = 2)]
#[ignore = "second tier: long"]
async fn leader_detects_a_disk_that_lacks_acknowledged_entries() {
    let mut cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    let old = cluster.followers(leader)[0];
    let session = cluster.member(leader).open_session(40_000).await;
    cluster.agreed("/").await;
    // Copy the directory while the member runs, as a snapshot of its machine would.
    let copy = copy_of(&cluster, old);
    for i in 0..20 {
        cluster.member(leader).write(session, create(&format!("/n{i}"))).await;
    }
    cluster.agreed("/").await;

    cluster.kill(old).await;
    drop(cluster.replace(old, copy));
    cluster.start(old).await;
    is_refused(&mut cluster, old).await;

    cluster.wipe(old);
    cluster.start(old).await;
    cluster.ready().await;
    assert_eq!(cluster.agreed("/").await.len(), 21);
    cluster.stop().await;
}

/// Together with a lagging member, the stale one could otherwise elect a leader that lacks acknowledged writes.
#[quorate_testkit::test(worker_threads = 2)]
async fn member_stops_voting_once_its_disk_is_suspected_stale() {
    let mut cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    let old = cluster.followers(leader)[0];
    let session = cluster.member(leader).open_session(40_000).await;
    cluster.agreed("/").await;
    let copy = copy_of(&cluster, old);
    for i in 0..20 {
        cluster.member(leader).write(session, create(&format!("/n{i}"))).await;
    }
    cluster.agreed("/").await;
    assert!(cluster.member(old).link(leader).votes_now());

    cluster.kill(old).await;
    drop(cluster.replace(old, copy));
    cluster.start(old).await;
    cluster.eventually("abstention", || (!cluster.member(old).link(leader).votes_now()).then_some(())).await;
    // The member must keep abstaining after the only peer with the evidence has stopped.
    cluster.kill(leader).await;

    assert!(!cluster.member(old).link(leader).votes_now());
    cluster.stop().await;
}

/// The later copies record restarts that the earlier ones lack, so those look stale without `--from-backup`.
#[quorate_testkit::test(worker_threads = 2)]
#[ignore = "second tier: long"]
async fn directory_copies_from_different_times_need_from_backup() {
    let mut cluster = Cluster::started(3).await;
    let session = cluster.member(1).open_session(40_000).await;
    let mut copies = Vec::new();
    for member in 1..=3 {
        cluster.member(member).write(session, create(&format!("/n{member}"))).await;
        cluster.agreed("/").await;
        cluster.kill(member).await;
        copies.push(copy_of(&cluster, member));
        cluster.start(member).await;
        cluster.ready().await;
    }
    for (member, copy) in (1..=3).zip(copies) {
        cluster.kill(member).await;
        drop(cluster.replace(member, copy));
    }
    cluster.start(1).await;
    cluster.start(3).await;
    is_refused(&mut cluster, 1).await;
    cluster.kill(3).await;

    cluster.from_backup = Some("tuesday".to_owned());
    cluster.start_all().await;

    assert!(cluster.agreed("/").await.starts_with(&["n1".to_owned()]));
    let session = cluster.member(1).open_session(40_000).await;
    for member in 1..=3 {
        cluster.member(member).write(session, create(&format!("/after{member}"))).await;
    }
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
#[ignore = "second tier: long"]
async fn consistent_directory_copies_of_all_members_can_be_restored() {
    let mut cluster = Cluster::started(3).await;
    let session = cluster.member(1).open_session(40_000).await;
    cluster.member(1).write(session, create("/before")).await;
    cluster.agreed("/").await;
    for member in 1..=3 {
        cluster.kill(member).await;
    }
    let copies: Vec<_> = (1..=3).map(|member| (member, copy_of(&cluster, member))).collect();
    cluster.start_all().await;
    cluster.member(1).write(session, create("/after")).await;
    cluster.agreed("/").await;

    for (member, copy) in copies {
        cluster.kill(member).await;
        drop(cluster.replace(member, copy));
    }
    cluster.start_all().await;

    let names = cluster.agreed("/").await;
    assert!(names.contains(&"before".to_owned()) && !names.contains(&"after".to_owned()), "{names:?}");
    cluster.member(2).write(session, create("/again")).await;
    cluster.stop().await;
}
