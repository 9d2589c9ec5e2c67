use std::{
    fs::Permissions,
    os::unix::fs::PermissionsExt,
    time::{Duration, Instant},
};

use super::{
    inspect::{FILE_SYSTEM_ENTRIES, names},
    *,
};
use crate::storage::identity::IdentityError;

const MEMBER: MemberId = MemberId(2);

fn open(path: &Path) -> Result<DataDir, DataDirError> {
    DataDir::open(path, MEMBER, false, None)
}

/// On NFS, an exclusive lock fails on a descriptor that is only open for reading.
#[test]
fn exclusive_lock_has_a_writable_descriptor_and_excludes_readers() {
    let dir = tempfile::tempdir().unwrap();
    drop(DirLock::take(dir.path()).unwrap());

    let lock = DirLock::take_existing(dir.path(), LockMode::Exclusive).unwrap().unwrap();

    assert!(rustix::fs::fcntl_getfl(&lock.file.0).unwrap().contains(rustix::fs::OFlags::RDWR));
    assert!(matches!(DirLock::take_existing(dir.path(), LockMode::Shared), Err(DataDirError::InUse { .. })));
}

#[test]
fn missing_directory_is_created_with_a_random_disk_id() {
    let dir = tempfile::tempdir().unwrap();

    let one = DataDir::open(&dir.path().join("a/b"), MEMBER, true, None).unwrap().identity();
    let other = open(&dir.path().join("c")).unwrap().identity();

    assert_eq!((one.incarnation, one.joined, one.ensemble_id), (1, false, 0));
    assert_ne!(one.disk_id, other.disk_id);
}

#[test]
fn every_open_increments_the_incarnation_and_keeps_the_disk_id() {
    let dir = tempfile::tempdir().unwrap();
    let first = open(dir.path()).unwrap().identity();

    let second = open(dir.path()).unwrap().identity();

    assert_eq!(second, Identity { incarnation: 2, ..first });
}

#[test]
fn joined_state_survives_reopen() {
    let dir = tempfile::tempdir().unwrap();
    let data = open(dir.path()).unwrap();
    data.open_log(LogOptions::default()).unwrap();
    data.set_joined(7, "1=a:1").unwrap();
    drop(data);

    let identity = eventually_open(dir.path()).identity();

    assert!(identity.joined);
    assert_eq!((identity.ensemble_id, identity.list.as_str()), (7, "1=a:1"));
}

/// A log's own thread releases the lock when it exits, shortly after its last handle was dropped.
fn eventually_open(path: &Path) -> DataDir {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        match open(path) {
            Ok(data) => return data,
            Err(DataDirError::InUse { .. }) if Instant::now() < deadline => std::thread::yield_now(),
            Err(error) => panic!("{error}"),
        }
    }
}

#[test]
fn locked_directory_error_names_the_holding_process() {
    let dir = tempfile::tempdir().unwrap();
    let _holder = open(dir.path()).unwrap();

    let Err(DataDirError::InUse { holder, .. }) = open(dir.path()) else { panic!("opened twice") };

    assert_eq!(holder, format!("process {}", std::process::id()));
}

#[test]
fn open_log_keeps_the_directory_locked() {
    let dir = tempfile::tempdir().unwrap();
    let data = open(dir.path()).unwrap();
    let _log = data.open_log(LogOptions::default()).unwrap();

    drop(data);

    assert!(matches!(open(dir.path()), Err(DataDirError::InUse { .. })));
}

#[test]
fn directory_of_another_member_is_rejected_unmodified() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()).unwrap());
    let before = fs::read(dir.path().join(IDENTITY)).unwrap();

    let error = DataDir::open(dir.path(), MemberId(3), false, None).unwrap_err();

    assert!(matches!(error, DataDirError::OtherMember { found: MEMBER, expected: MemberId(3), .. }), "{error}");
    assert_eq!(fs::read(dir.path().join(IDENTITY)).unwrap(), before);
}

#[test]
fn directory_with_unrelated_files_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("thesis.tex"), "x").unwrap();

    let error = open(dir.path()).unwrap_err();

    assert!(matches!(&error, DataDirError::Foreign { name, .. } if name == "thesis.tex"), "{error}");
    assert_eq!(names(dir.path()).unwrap(), ["thesis.tex"], "something was written");
}

#[test]
fn lock_file_of_another_program_is_rejected_unmodified() {
    let dir = tempfile::tempdir().unwrap();
    let lock = dir.path().join(LOCK);
    fs::write(&lock, "host=a\n").unwrap();

    let error = open(dir.path()).unwrap_err();

    assert!(matches!(&error, DataDirError::Foreign { name, .. } if name == LOCK), "{error}");
    assert_eq!(fs::read(&lock).unwrap(), b"host=a\n");
}

#[test]
fn open_succeeds_after_crash_that_left_only_the_lock_file() {
    for left in ["", "4711\n", "\0\0\0\0\n", "\0\0\0\0\0"] {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(LOCK), left).unwrap();

        assert_eq!(open(dir.path()).unwrap().identity().incarnation, 1);
    }
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

#[test]
fn log_and_snapshots_are_readable_only_by_the_owner() {
    let dir = tempfile::tempdir().unwrap();
    let data = open(dir.path()).unwrap();

    data.open_log(LogOptions::default()).unwrap();
    data.open_snapshots().unwrap();

    assert_eq!([LOG, SNAPSHOTS].map(|part| mode(&dir.path().join(part))), [0o700; 2]);
    assert_eq!(mode(&dir.path().join(LOCK)), 0o600);
}

#[test]
fn open_removes_world_access_and_keeps_deliberate_group_access() {
    for (before, after) in [(0o755, 0o700), (0o775, 0o770), (0o750, 0o750)] {
        let dir = tempfile::tempdir().unwrap();
        let data = open(dir.path()).unwrap();
        let snapshots = dir.path().join(SNAPSHOTS);
        data.open_snapshots().unwrap();
        fs::set_permissions(&snapshots, Permissions::from_mode(before)).unwrap();

        data.open_snapshots().unwrap();

        assert_eq!(mode(&snapshots), after, "{before:o}");
    }
}

/// Covers the log and snapshot directories too, because some file systems show `.snapshot` in every directory.
#[test]
fn hidden_and_file_system_entries_are_ignored() {
    let dir = tempfile::tempdir().unwrap();
    let litter = |dir: &Path| {
        for name in [".gitkeep", ".nfs000000001", ".left.tmp"] {
            fs::write(dir.join(name), "x").unwrap();
        }
        fs::create_dir(dir.join(".snapshot")).unwrap();
        fs::create_dir(dir.join(".snapshots")).unwrap();
    };
    litter(dir.path());
    for name in FILE_SYSTEM_ENTRIES {
        fs::write(dir.path().join(name), "x").unwrap();
    }

    let data = open(dir.path()).unwrap();
    data.open_log(LogOptions::default()).unwrap();
    data.open_snapshots().unwrap();
    drop(data);
    litter(&dir.path().join(LOG));
    litter(&dir.path().join(SNAPSHOTS));

    let data = eventually_open(dir.path());
    data.open_log(LogOptions::default()).unwrap();
    assert!(data.open_snapshots().unwrap().list().unwrap().is_empty());
    assert!(dir.path().join(LOG).join(".left.tmp").exists(), "a file of another program was removed");
}

#[test]
fn partial_copy_without_identity_file_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join(".identity.Xy12Zz"), "quorate ide").unwrap();

    let error = open(dir.path()).unwrap_err();

    assert!(error.to_string().contains("incomplete copy"), "{error}");
}

#[test]
fn open_succeeds_after_crash_while_writing_the_first_identity() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("identity.tmp"), "quorate ide").unwrap();

    assert_eq!(open(dir.path()).unwrap().identity().incarnation, 1);
}

#[test]
fn log_without_identity_file_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let data = open(dir.path()).unwrap();
    data.open_log(LogOptions::default()).unwrap();
    drop(data);
    drop(eventually_open(dir.path()));
    fs::remove_file(dir.path().join(IDENTITY)).unwrap();

    let error = open(dir.path()).unwrap_err();

    assert!(matches!(error, DataDirError::IdentityLost { .. }), "{error}");
}

#[test]
fn joined_directory_without_log_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    open(dir.path()).unwrap().set_joined(7, "1=a:1").unwrap();
    // A preallocated segment file does not count as a log.
    fs::create_dir(dir.path().join(LOG)).unwrap();
    fs::write(dir.path().join(LOG).join("spare-1.tmp"), "").unwrap();
    // Neither does a hidden entry created by the file system.
    fs::create_dir(dir.path().join(LOG).join(".snapshot")).unwrap();

    let error = open(dir.path()).unwrap_err();

    assert!(matches!(error, DataDirError::LogLost { .. }), "{error}");
}

#[test]
fn corrupt_identity_file_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()).unwrap());
    let file = dir.path().join(IDENTITY);
    let text = fs::read_to_string(&file).unwrap().replace("joined false", "joined true");
    fs::write(&file, text).unwrap();

    let error = open(dir.path()).unwrap_err();

    assert!(matches!(error, DataDirError::Identity { source: IdentityError::Damaged, .. }), "{error}");
    assert!(error.to_string().contains("identity is damaged"), "{error}");
}

#[test]
fn diverged_directory_is_rejected_with_the_reason() {
    let dir = tempfile::tempdir().unwrap();
    open(dir.path()).unwrap().mark_diverged("digest at zxid 4096").unwrap();

    let error = open(dir.path()).unwrap_err();

    assert!(error.to_string().contains("digest at zxid 4096"), "{error}");
}

#[test]
fn stale_copy_opens_only_with_an_unused_backup_name() {
    let dir = tempfile::tempdir().unwrap();
    open(dir.path()).unwrap().mark_stale_copy("it was started since").unwrap();
    let from = |backup| DataDir::open(dir.path(), MEMBER, false, Some(backup));

    let error = open(dir.path()).unwrap_err();
    assert!(error.to_string().contains("it was started since"), "{error}");
    // A start that is rejected for another reason changes nothing.
    assert!(DataDir::open(dir.path(), MemberId(3), false, Some("monday")).is_err());
    assert!(open(dir.path()).is_err());

    let mut data = from("monday").unwrap();
    assert!(!data.has_resumed_from("monday"));
    data.resume_from_backup("monday").unwrap();
    drop(data);

    let again = from("monday").unwrap();
    assert!(again.has_resumed_from("monday") && !again.has_resumed_from("tuesday"));
    let starts = again.identity().incarnation;
    assert!((STARTS_SINCE_BACKUP_MAX..STARTS_SINCE_BACKUP_MAX + 9).contains(&starts), "{starts}");
    again.mark_stale_copy("it was restored without --from-backup").unwrap();
    drop(again);
    assert!(matches!(from("monday").unwrap_err(), DataDirError::OldCopy { .. }));
    from("tuesday").unwrap();
}

#[test]
fn diverged_directory_is_rejected_even_with_a_backup_name() {
    let dir = tempfile::tempdir().unwrap();
    open(dir.path()).unwrap().mark_diverged("digest at zxid 4096").unwrap();

    let error = DataDir::open(dir.path(), MEMBER, false, Some("monday")).unwrap_err();

    assert!(matches!(error, DataDirError::Diverged { .. }), "{error}");
}

#[test]
fn drop_releases_the_lock_despite_a_duplicated_descriptor() {
    let dir = tempfile::tempdir().unwrap();
    let lock = DirLock::take(dir.path()).unwrap();
    let _copy = lock.file.0.try_clone().unwrap();

    drop(lock);

    DirLock::take(dir.path()).unwrap();
}
