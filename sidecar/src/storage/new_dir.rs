//! Builds a data directory that already contains state, for a restore or recovery.
//!
//! Until it is complete, a marker file that names the command prevents members from starting with it.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use super::{
    DataDirError, Log, LogOptions, OpenError, SnapshotError, Snapshots,
    data_dir::{self, DirLock, IDENTITY, LOG, SNAPSHOTS, UNFINISHED},
    durable,
    identity::Identity,
};

/// A data directory under construction. It is emptied if this is dropped before [`NewDir::finish`].
#[derive(Debug)]
pub(crate) struct NewDir {
    path: PathBuf,
    lock: DirLock,
    disk_id: u64,
    finished: bool,
}

impl NewDir {
    /// Starts building in a directory that is missing, empty, or left by an interrupted run of the same `command`. Like
    /// all methods of this type, this blocks on the disk.
    pub(crate) fn begin(path: &Path, command: &str) -> Result<Self, DataDirError> {
        data_dir::create_dir(path, true)?;
        let was_interrupted = || Ok(data_dir::read_text(&path.join(UNFINISHED))?.as_deref() == Some(command));
        if !was_interrupted()? {
            data_dir::refuse_all_content(path)?;
        }
        let lock = DirLock::take(path)?;
        // Check again, now that the lock excludes other processes.
        if !was_interrupted()? {
            data_dir::refuse_all_content(path)?;
        }
        let new = Self { path: path.to_owned(), lock, disk_id: rand::random_range(1..=u64::MAX), finished: false };
        new.empty().map_err(|source| new.failed("emptying", source))?;
        let mark = path.join(UNFINISHED);
        durable::replace(&mark, command.as_bytes(), true).map_err(|source| new.failed("writing to", source))?;
        Ok(new)
    }

    /// The disk id of the new directory.
    pub(crate) fn disk_id(&self) -> u64 {
        self.disk_id
    }

    pub(crate) fn open_log(&self) -> Result<Log, OpenError> {
        Log::open(&self.path.join(LOG), self.disk_id, Some(self.lock.clone()), LogOptions::default())
    }

    pub(crate) fn open_snapshots(&self) -> Result<Snapshots, SnapshotError> {
        Snapshots::open(&self.path.join(SNAPSHOTS), true)
    }

    /// Writes the identity of a joined member, and removes the marker. The log must be closed.
    pub(crate) fn finish(mut self, identity: &Identity) -> Result<(), DataDirError> {
        data_dir::write_identity(&self.path, identity, true)?;
        // The contents are now complete, and must be kept even if removing the marker fails.
        self.finished = true;
        let unmarked = fs::remove_file(self.path.join(UNFINISHED)).and_then(|()| durable::sync_dir(&self.path));
        unmarked.map_err(|source| self.failed("finishing the new data directory", source))
    }

    /// Removes the contents. The marker is removed last, so that leftovers of a crash are still marked as incomplete.
    fn empty(&self) -> io::Result<()> {
        let missing_is_fine = |removed: io::Result<()>| match removed {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        };
        missing_is_fine(fs::remove_file(self.path.join(IDENTITY)))?;
        missing_is_fine(fs::remove_dir_all(self.path.join(LOG)))?;
        missing_is_fine(fs::remove_dir_all(self.path.join(SNAPSHOTS)))?;
        missing_is_fine(fs::remove_file(self.path.join(UNFINISHED)))
    }

    fn failed(&self, action: &'static str, source: io::Error) -> DataDirError {
        DataDirError::Io { action, path: self.path.clone(), source }
    }
}

impl Drop for NewDir {
    fn drop(&mut self) {
        if !self.finished {
            // If this fails, the marker remains and identifies the leftovers.
            _ = self.empty();
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_tree::MemberId;

    use super::*;
    use crate::storage::DataDir;

    const COMMAND: &str = "make it";

    fn identity(new: &NewDir) -> Identity {
        let member_id = MemberId(1);
        let disk_id = new.disk_id();
        let list = "1=a:1".to_owned();
        Identity { member_id, disk_id, incarnation: 0, joined: true, ensemble_id: 7, list }
    }

    #[quorate_testkit::test]
    async fn interrupted_build_blocks_startup_and_can_be_rerun() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path();
        // Recreate the state after a crash at each step: the marker, the log, the snapshots and the identity.
        fs::write(path.join(UNFINISHED), COMMAND).unwrap();
        for part in ["log", "snapshots", "identity"] {
            let refused = DataDir::open(path, MemberId(1), false, None);
            assert!(matches!(refused, Err(DataDirError::Unfinished { .. })), "{refused:?}");
            if part == "identity" { fs::write(path.join(part), "x") } else { fs::create_dir(path.join(part)) }.unwrap();
        }
        assert!(matches!(NewDir::begin(path, "another"), Err(DataDirError::NotEmpty { .. })));

        let new = NewDir::begin(path, COMMAND).unwrap();
        new.open_log().unwrap().close().await;
        let identity = identity(&new);
        new.finish(&identity).unwrap();

        assert_eq!(DataDir::open(path, MemberId(1), false, None).unwrap().identity().ensemble_id, 7);
    }

    #[test]
    fn dropping_an_unfinished_directory_empties_it() {
        let dir = tempfile::tempdir().unwrap();
        let new = NewDir::begin(dir.path(), COMMAND).unwrap();
        new.open_snapshots().unwrap();

        drop(new);

        assert!(!DataDir::open(dir.path(), MemberId(1), false, None).unwrap().identity().joined);
    }
}
