//! Data directories that are put back to what they were.

use std::{fs, path::Path};

use super::*;

/// Copies the data of a member that does not run, as `cp -a` does.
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

/// Waits until a member has found out that its directory is an old copy, and ends it. It does not start again on it.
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_copy_neither_votes_nor_serves_and_an_empty_disk_comes_back_without_loss() {
    let mut cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    let [old, lagging] = cluster.followers(leader)[..] else { panic!() };
    let session = cluster.member(leader).open_session(40_000).await;
    cluster.kill(old).await;
    let copy = copy_of(&cluster, old);
    cluster.start(old).await;
    cluster.ready().await;
    // Everybody has applied that the member was started again.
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
    assert!(!cluster.member(lagging).ensemble.readiness().borrow().is_ready(), "it was elected without the write");

    cluster.start(leader).await;
    cluster.wipe(old);
    cluster.start(old).await;
    cluster.ready().await;
    assert!(cluster.agreed("/").await.contains(&"precious".to_owned()));
    cluster.stop().await;
}

/// The others know of no start since; but the leader knows what was acknowledged to it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_copy_of_the_last_start_is_found_by_the_leader_it_acknowledged_to() {
    let mut cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    let old = cluster.followers(leader)[0];
    let session = cluster.member(leader).open_session(40_000).await;
    cluster.agreed("/").await;
    // As a snapshot of its machine has it.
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

/// With another member that lags it would elect a leader that lacks what clients were told is written.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_copy_has_no_voice_from_when_it_hears_what_it_lacks() {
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
    cluster.eventually("silence", || (!cluster.member(old).link(leader).votes_now()).then_some(())).await;
    // Nobody is left who could tell it again.
    cluster.kill(leader).await;

    assert!(!cluster.member(old).link(leader).votes_now());
    cluster.stop().await;
}

/// The later ones know of starts after the earlier ones.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_that_were_made_one_after_another_serve_if_that_is_meant() {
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_of_all_members_that_are_put_back_together_serve() {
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
