//! The file lock that keeps other processes out of a data directory.

use std::{
    fs::{File, OpenOptions},
    io::{self, Read, Write},
    os::unix::fs::OpenOptionsExt,
    path::Path,
    sync::Arc,
};

use rustix::fs::FlockOperation;

use super::{DataDirError, LOCK};

/// How a directory is locked. On NFS, an exclusive lock needs a descriptor that is open for writing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::storage) enum LockMode {
    Shared,
    Exclusive,
}

/// The lock on a data directory. Every component that may still write holds a clone.
#[derive(Clone, Debug)]
pub(in crate::storage) struct DirLock {
    pub(super) file: Arc<Locked>,
}

#[derive(Debug)]
pub(super) struct Locked(pub(super) File);

impl Drop for Locked {
    fn drop(&mut self) {
        // Closing would not release the lock while a child process between fork and exec shares the descriptor.
        _ = rustix::fs::flock(&self.0, FlockOperation::Unlock);
    }
}

impl DirLock {
    pub(in crate::storage) fn take(dir: &Path) -> Result<Self, DataDirError> {
        let path = dir.join(LOCK);
        let failed = |source| DataDirError::Io { action: "locking", path: path.clone(), source };
        // Any process that can open the file can also lock it.
        let opened = OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(&path);
        let lock = Self::of(dir, opened.map_err(failed)?, LockMode::Exclusive)?;
        // Used only in the error message of the next process that tries to lock it.
        let mut file = &lock.file.0;
        file.set_len(0).map_err(failed)?;
        writeln!(file, "{}", std::process::id()).map_err(failed)?;
        Ok(lock)
    }

    /// Takes the lock without writing. Returns `None` if there is no lock file, in which case no process holds it.
    pub(in crate::storage) fn take_existing(dir: &Path, mode: LockMode) -> Result<Option<Self>, DataDirError> {
        let path = dir.join(LOCK);
        match OpenOptions::new().read(true).write(mode == LockMode::Exclusive).open(&path) {
            Ok(file) => Self::of(dir, file, mode).map(Some),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(DataDirError::Io { action: "locking", path, source }),
        }
    }

    fn of(dir: &Path, mut file: File, mode: LockMode) -> Result<Self, DataDirError> {
        let operation = match mode {
            LockMode::Shared => FlockOperation::NonBlockingLockShared,
            LockMode::Exclusive => FlockOperation::NonBlockingLockExclusive,
        };
        match rustix::fs::flock(&file, operation) {
            Ok(()) => Ok(Self { file: Arc::new(Locked(file)) }),
            Err(rustix::io::Errno::WOULDBLOCK) => {
                let mut holder = String::new();
                let known = file.read_to_string(&mut holder).is_ok() && !holder.is_empty();
                let holder = if known { format!("process {}", holder.trim()) } else { "another process".to_owned() };
                Err(DataDirError::InUse { dir: dir.to_owned(), holder })
            }
            Err(error) => Err(DataDirError::Io { action: "locking", path: dir.join(LOCK), source: error.into() }),
        }
    }
}
