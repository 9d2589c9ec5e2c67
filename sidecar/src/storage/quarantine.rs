//! Quarantines the contents of an unusable data directory, so that the member can rejoin with an empty one.
//!
//! ```text
//! DIR/set-aside/        the previous contents; an earlier quarantine is deleted
//! DIR/setting-aside     holds the reason while the contents are being moved
//! DIR/replaces-lost     holds the reason until the empty directory has joined
//! ```

use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use super::{
    DataDirError,
    data_dir::{self, BACKUP, DIVERGED, DirLock, IDENTITY, LOCK, LOG, OLD_COPY, REMOVED, SNAPSHOTS},
    durable,
    identity::Identity,
    saved_addresses::MEMBERSHIP,
};

pub(super) const QUARANTINE: &str = "set-aside";
pub(super) const QUARANTINING: &str = "setting-aside";
pub(super) const REPLACES_LOST: &str = "replaces-lost";
/// The entries that make up a member's state.
const PARTS: [&str; 8] = [IDENTITY, MEMBERSHIP, DIVERGED, OLD_COPY, REMOVED, BACKUP, LOG, SNAPSHOTS];

/// A data directory that a member cannot use, and that can be quarantined.
#[derive(Debug)]
pub(crate) struct Unusable {
    /// `None` if the identity file is missing or corrupt.
    pub(crate) identity: Option<Identity>,
    pub(crate) was_removed: bool,
}

impl Unusable {
    /// Returns `None` if the directory must be left to the operator: no member has run in it, or its log or snapshots
    /// are on a symlink or another file system, a layout that quarantining would undo. Blocks on the disk.
    pub(crate) fn inspect(dir: &Path) -> Option<Self> {
        let device = fs::metadata(dir).ok()?.dev();
        let is_elsewhere = |part: &&str| {
            fs::symlink_metadata(dir.join(part)).is_ok_and(|part| part.is_symlink() || part.dev() != device)
        };
        let identity = data_dir::read_identity(dir).ok().flatten();
        let is_ours = identity.is_some() || data_dir::is_own_lock(&dir.join(LOCK));
        (is_ours && ![LOG, SNAPSHOTS].iter().any(is_elsewhere))
            .then(|| Self { identity, was_removed: dir.join(REMOVED).exists() })
    }
}

/// Moves a member's state to the quarantine directory and returns that path. The next start has an empty disk, which
/// is never part of a new ensemble, because the quarantined data may be the only copy. Blocks on the disk.
pub(crate) fn quarantine(dir: &Path, reason: &str, sync: bool) -> Result<PathBuf, DataDirError> {
    let _lock = DirLock::take(dir)?;
    let kept = dir.join(QUARANTINE);
    let failed = |source| DataDirError::Io { action: "quarantining the contents of", path: dir.to_owned(), source };
    let begin = || {
        remove(&kept)?;
        durable::replace(&dir.join(QUARANTINING), reason.as_bytes(), sync)
    };
    // If the marker exists, an interrupted quarantine has already moved some entries, which must be kept.
    if data_dir::read_text(&dir.join(QUARANTINING))?.is_none() {
        begin().map_err(failed)?;
    }
    move_contents(dir, sync).map_err(failed)?;
    Ok(kept)
}

/// Completes a quarantine that was interrupted by a crash.
pub(super) fn finish(dir: &Path, sync: bool) -> Result<(), DataDirError> {
    if !dir.join(QUARANTINING).exists() {
        return Ok(());
    }
    move_contents(dir, sync).map_err(|source| DataDirError::Io {
        action: "quarantining the contents of",
        path: dir.to_owned(),
        source,
    })
}

fn move_contents(dir: &Path, sync: bool) -> io::Result<()> {
    let kept = dir.join(QUARANTINE);
    durable::make_private_dir(&kept, sync)?;
    for part in PARTS {
        if dir.join(part).exists() {
            fs::rename(dir.join(part), kept.join(part))?;
        }
    }
    if sync {
        durable::sync_dir(&kept)?;
    }
    fs::rename(dir.join(QUARANTINING), dir.join(REPLACES_LOST))?;
    if sync { durable::sync_dir(dir) } else { Ok(()) }
}

fn remove(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use quorate_tree::MemberId;

    use super::*;
    use crate::storage::DataDir;

    fn open(dir: &Path) -> Result<DataDir, DataDirError> {
        DataDir::open(dir, MemberId(1), false, None)
    }

    #[test]
    fn quarantine_reason_is_reported_until_the_new_disk_joins() {
        let dir = tempfile::tempdir().unwrap();
        let before = open(dir.path()).unwrap().identity();
        open(dir.path()).unwrap().mark_diverged("it differs").unwrap();
        fs::create_dir(dir.path().join("before-recover-1")).unwrap();

        let kept = quarantine(dir.path(), "it differs", false).unwrap();
        assert!(kept.join(IDENTITY).exists() && kept.join(DIVERGED).exists());

        let data = open(dir.path()).unwrap();
        assert_ne!(data.identity().disk_id, before.disk_id);
        assert_eq!(data.quarantine_reason().as_deref(), Some("it differs"));
        data.set_joined(7, "1=a:1").unwrap();
        assert_eq!(data.quarantine_reason(), None);
    }

    #[test]
    fn interrupted_quarantine_is_completed_on_open_without_data_loss() {
        for moved in 0..=2 {
            let dir = tempfile::tempdir().unwrap();
            drop(open(dir.path()).unwrap());
            fs::create_dir(dir.path().join(LOG)).unwrap();
            fs::write(dir.path().join(LOG).join("precious"), "x").unwrap();
            fs::write(dir.path().join(QUARANTINING), "damaged").unwrap();
            fs::create_dir(dir.path().join(QUARANTINE)).unwrap();
            for part in [IDENTITY, LOG].iter().take(moved) {
                fs::rename(dir.path().join(part), dir.path().join(QUARANTINE).join(part)).unwrap();
            }

            let data = open(dir.path()).unwrap();

            assert_eq!(data.quarantine_reason().as_deref(), Some("damaged"));
            assert!(dir.path().join(QUARANTINE).join(LOG).join("precious").exists());
        }
    }

    #[test]
    fn foreign_directories_and_symlinked_logs_are_not_quarantined() {
        let foreign = tempfile::tempdir().unwrap();
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(foreign.path().join(LOG)).unwrap();
        assert!(Unusable::inspect(foreign.path()).is_none());

        drop(open(dir.path()).unwrap());
        assert!(Unusable::inspect(dir.path()).is_some());
        std::os::unix::fs::symlink(foreign.path(), dir.path().join(LOG)).unwrap();
        assert!(Unusable::inspect(dir.path()).is_none());
    }

    #[test]
    fn only_the_latest_quarantine_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let mut disks = Vec::new();
        for reason in ["one", "two"] {
            disks.push(open(dir.path()).unwrap().identity().disk_id);
            quarantine(dir.path(), reason, false).unwrap();
        }

        let kept = data_dir::read_identity(&dir.path().join(QUARANTINE)).unwrap().unwrap();

        assert_eq!(kept.disk_id, disks[1]);
    }
}
