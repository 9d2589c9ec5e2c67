//! Restoring a new ensemble from a backup.

use std::{fs, io::Read, net::TcpListener, path::PathBuf};

use super::*;
use crate::ensemble::backup::{self, BackupError, Begun, ClockPolicy, FirstMember, Purpose};

/// Returns a backup that contains the node `/kept`, and a stopped three-member cluster to restore it into.
async fn backed_up() -> (TempDir, PathBuf, Cluster) {
    let cluster = Cluster::started(1).await;
    let session = cluster.member(1).open_session(10_000).await;
    cluster.member(1).write(session, create("/kept")).await;
    cluster.member(1).write(session, create_as("/mine", CreateMode::Ephemeral)).await;
    timeout(PATIENCE, cluster.member(1).ensemble.catch_up()).await.unwrap().unwrap();
    let (dir, file) = back_up(&cluster).await;
    cluster.stop().await;
    (dir, file, Cluster::new(3))
}

pub(super) async fn back_up(cluster: &Cluster) -> (TempDir, PathBuf) {
    let mut copy = timeout(PATIENCE, cluster.member(1).ensemble.back_up()).await.unwrap().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("backup");
    let mut bytes = Vec::new();
    copy.file.read_to_end(&mut bytes).unwrap();
    assert_eq!(bytes.len() as u64, copy.bytes);
    fs::write(&file, bytes).unwrap();
    (dir, file)
}

pub(super) async fn restore(cluster: &Cluster, file: &std::path::Path) -> Result<Begun, BackupError> {
    let first = FirstMember { member: MemberId(1), peers: cluster.peers.clone() };
    backup::restore(file, cluster.hosts[&1].data_dir.path(), &first, Purpose::Replace, ClockPolicy::Check).await
}

#[quorate_testkit::test(worker_threads = 2)]
async fn restored_member_accepts_writes_only_after_a_majority_has_joined() {
    let (_dir, file, mut cluster) = backed_up().await;
    let begun = restore(&cluster, &file).await.unwrap();

    cluster.start(1).await;
    cluster.eventually("a leader", || (cluster.member(1).status().role == Role::Leader).then_some(())).await;
    let op = Op::OpenSession { timeout_ms: 10_000, password: vec![7; 16].into(), client_name: "early".into() };
    let early = cluster.member(1).ensemble.ask(op);
    assert!(timeout(Duration::from_millis(500), early).await.is_err(), "a write was acknowledged by a single disk");
    assert!(cluster.member(1).ensemble.readiness().borrow().missing.contains(&NotReady::TooFewDisks));

    cluster.start(2).await;
    cluster.ready().await;
    cluster.start(3).await;
    cluster.ready().await;
    let session = cluster.member(3).open_session(10_000).await;
    cluster.member(3).write(session, create("/next")).await;
    assert_eq!(cluster.agreed("/").await, ["kept", "next", "zookeeper"]);
    let tree = |look: fn(&Tree) -> u64| cluster.member(3).replica.read(look);
    assert_eq!(tree(|tree| tree.ensemble_id().unwrap()), begun.ensemble_id);
    assert!(tree(|tree| tree.zxid().0) > begun.zxid);

    // After a restart, the restored member behaves like any other.
    cluster.kill(1).await;
    cluster.start(1).await;
    cluster.ready().await;
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn empty_members_wait_while_the_restored_member_restarts() {
    let (_dir, file, mut cluster) = backed_up().await;
    restore(&cluster, &file).await.unwrap();
    // Simulate a starting member, which accepts connections but does not respond yet.
    let starting = TcpListener::bind(&cluster.peers[&MemberId(1)]).unwrap();
    cluster.start(2).await;
    cluster.start(3).await;

    tokio::time::sleep(Duration::from_secs(1)).await;
    drop(starting);
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(cluster.running().all(|(_, running)| running.status().term == 0));

    cluster.start(1).await;
    cluster.ready().await;
    assert_eq!(cluster.agreed("/").await, ["kept", "zookeeper"]);
    cluster.stop().await;
}

/// Otherwise, the disk could hold the start of one ensemble's log and the rest of another's.
#[quorate_testkit::test(worker_threads = 2)]
async fn disk_bound_to_an_ensemble_does_not_join_another_after_a_restart() {
    let (_dir, file, mut cluster) = backed_up().await;
    restore(&cluster, &file).await.unwrap();
    let disk = crate::storage::DataDir::open(cluster.hosts[&2].data_dir.path(), MemberId(2), false, None).unwrap();
    assert_eq!((disk.bind(7).unwrap(), disk.bind(8).unwrap()), (7, 7));
    drop(disk);

    cluster.start(1).await;
    cluster.start(2).await;

    let is_rejected =
        || cluster.member(2).status().refused_peers.iter().any(|why| why.to_string().contains("belongs to ensemble"));
    cluster.eventually("a rejection", || is_rejected().then_some(())).await;
    assert_eq!(cluster.member(2).status().last_log_index, 0);
    cluster.stop().await;
}

/// The restored log starts with an entry id that no other ensemble has.
#[quorate_testkit::test(worker_threads = 2)]
#[ignore = "second tier: long"]
async fn restored_member_does_not_follow_a_separately_created_ensemble() {
    let (_dir, file, mut cluster) = backed_up().await;
    restore(&cluster, &file).await.unwrap();
    cluster.start_only(&[2, 3]).await;

    cluster.start(1).await;
    tokio::time::sleep(Duration::from_secs(1)).await;

    let names = |member| cluster.member(member).replica.read(|tree| tree.children("/", &[]).unwrap().0);
    assert_eq!(names(1), ["kept", "zookeeper"]);
    assert_eq!((names(2), names(3)), (vec!["zookeeper".to_owned()], vec!["zookeeper".to_owned()]));
    assert!(!cluster.member(1).ensemble.readiness().borrow().is_ready());
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn corrupt_backup_is_detected_and_leaves_the_directory_empty() {
    let (dir, file, cluster) = backed_up().await;
    let whole = fs::read(&file).unwrap();
    let flipped = dir.path().join("flipped");

    for at in 0..whole.len() {
        let mut bytes = whole.clone();
        bytes[at] ^= 0x10;
        fs::write(&flipped, &bytes).unwrap();

        assert!(backup::check(&flipped).is_err(), "byte {at}");
        assert!(backup::verify(&flipped).await.is_err(), "byte {at}");
    }
    assert!(matches!(restore(&cluster, &flipped).await, Err(BackupError::Damaged(_))));
    let contents = backup::verify(&file).await.unwrap();
    assert_eq!((contents.sessions, contents.ephemerals), (1, 1));
    restore(&cluster, &file).await.unwrap();
    assert!(matches!(restore(&cluster, &file).await, Err(BackupError::Refused(_))), "the directory is not empty");
}

#[quorate_testkit::test(worker_threads = 2)]
async fn two_ensembles_from_one_backup_share_no_id_and_no_zxid() {
    let (_dir, file, cluster) = backed_up().await;
    let one = restore(&cluster, &file).await.unwrap();
    let other = Cluster::new(3);

    tokio::time::sleep(Duration::from_millis(1_001)).await;
    let other = restore(&other, &file).await.unwrap();

    assert_ne!(one.ensemble_id, other.ensemble_id);
    assert!(other.zxid >= one.zxid + (1 << 20));
}

#[quorate_testkit::test(worker_threads = 2)]
async fn restore_next_to_an_old_member_must_be_separate() {
    let mut original = Cluster::started(3).await;
    let (_dir, file) = back_up(&original).await;
    let copy = Cluster::new(1);
    let first = FirstMember { member: MemberId(1), peers: copy.peers.clone() };
    let original_id = original.member(1).status().ensemble_id;
    original.kill(2).await;
    original.kill(3).await;

    let refused = restore(&copy, &file).await.unwrap_err().to_string();
    assert!(refused.contains("--separate"), "{refused}");

    let dir = tempfile::tempdir().unwrap();
    let separate = backup::restore(&file, dir.path(), &first, Purpose::Separate, ClockPolicy::Check).await.unwrap();
    assert_ne!(separate.ensemble_id >> 32, original_id >> 32, "the copy could supersede the original");

    original.kill(1).await;
    assert_eq!(restore(&copy, &file).await.unwrap().ensemble_id >> 32, original_id >> 32);
    original.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn back_to_back_restores_get_increasing_zxids() {
    let (_folder, file, cluster) = backed_up().await;
    let first = FirstMember { member: MemberId(1), peers: cluster.peers.clone() };
    let dir = cluster.hosts[&1].data_dir.path();
    let other = cluster.hosts[&2].data_dir.path();

    let restored = backup::restore(&file, other, &first, Purpose::Replace, ClockPolicy::Check).await.unwrap();
    let again = backup::restore(&file, dir, &first, Purpose::Replace, ClockPolicy::Check).await.unwrap();
    let (recovered, _) = backup::recover(dir, &first, ClockPolicy::Check).await.unwrap();

    assert!(restored.zxid < again.zxid && again.zxid < recovered.zxid, "{restored:?} {again:?} {recovered:?}");
}
