//! A member's data directory. One process uses it at a time, and it always belongs to the same member.
//!
//! Opening rejects anything that could make the member act under a false identity or with false state: another member's
//! data, unrelated contents, a missing identity or log, or a replica that has diverged.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use parking_lot::Mutex;
use quorate_tree::MemberId;

use super::{
    Log, LogOptions, OpenError, SnapshotError, Snapshots, durable,
    identity::Identity,
    quarantine::{self, QUARANTINE, REPLACES_LOST},
    saved_addresses::{MEMBERSHIP, SavedAddresses, UPSTREAMS},
};

mod error;
mod inspect;
mod lock;

pub(crate) use error::DataDirError;
use inspect::{examine, is_empty};
pub(super) use inspect::{is_own_lock, read_identity, read_text, refuse_all_content};
pub(super) use lock::{DirLock, LockMode};

pub(super) const LOCK: &str = "lock";
pub(super) const IDENTITY: &str = "identity";
pub(super) const DIVERGED: &str = "diverged";
pub(super) const OLD_COPY: &str = "old-copy";
pub(super) const REMOVED: &str = "removed";
/// Holds the id of the ensemble that replaced this member's ensemble.
pub(super) const SUPERSEDED: &str = "superseded";
pub(super) const BACKUP: &str = "backup";
pub(super) const LOG: &str = "log";
pub(super) const SNAPSHOTS: &str = "snapshots";
/// Holds the name of the command that is building the directory, or that was interrupted while doing so.
pub(super) const UNFINISHED: &str = "unfinished";
/// The assumed upper limit on a member's restarts since a backup of its directory was taken.
const STARTS_SINCE_BACKUP_MAX: u64 = 1 << 20;

/// An open data directory. It stays locked until both this value and the log opened from it are dropped.
#[derive(Debug)]
pub(crate) struct DataDir {
    path: PathBuf,
    lock: DirLock,
    sync: bool,
    // Locked while the identity file is written, so that the file never lags behind this value.
    identity: Mutex<Identity>,
    /// The name of the last backup that this directory resumed from.
    backup: Option<String>,
}

impl DataDir {
    /// Opens or creates the directory of `member_id` and increments the incarnation. A stale copy is rejected, unless
    /// `from_backup` names a backup for which [`Self::resume_from_backup`] has not been called yet. Blocks on the disk.
    pub(crate) fn open(
        path: &Path,
        member_id: MemberId,
        sync: bool,
        from_backup: Option<&str>,
    ) -> Result<Self, DataDirError> {
        create_dir(path, sync)?;
        // Check before locking, which creates a file, and again under the lock, which excludes other writers.
        examine(path, from_backup)?;
        let lock = DirLock::take(path)?;
        quarantine::finish(path, sync)?;
        let mut identity = examine(path, from_backup)?.unwrap_or_else(|| {
            // The random disk id distinguishes a wiped directory from the original.
            let disk_id = rand::random_range(1..=u64::MAX);
            Identity { member_id, disk_id, incarnation: 0, joined: false, ensemble_id: 0, list: String::new() }
        });
        if identity.member_id != member_id {
            let dir = path.to_owned();
            return Err(DataDirError::OtherMember { dir, found: identity.member_id, expected: member_id });
        }
        for part in [LOG, SNAPSHOTS] {
            // Remove temporary files before writing anything, because they may have filled the disk.
            let unfinished = path.join(part);
            let removed = durable::remove_unfinished(&unfinished);
            let action = "removing temporary files in";
            removed.map_err(|source| DataDirError::Io { action, path: unfinished, source })?;
        }
        if identity.joined && is_empty(&path.join(LOG))? {
            return Err(DataDirError::LogLost { dir: path.to_owned() });
        }
        identity.incarnation += 1;
        write_identity(path, &identity, sync)?;
        let backup = read_text(&path.join(BACKUP))?;
        Ok(Self { path: path.to_owned(), lock, sync, identity: Mutex::new(identity), backup })
    }

    /// Checks, without modifying the directory, that the member could open it. Returns whether it holds a member's
    /// data. Blocks on the disk.
    pub(crate) fn check(path: &Path, member_id: MemberId) -> Result<bool, DataDirError> {
        let failed = |source| DataDirError::Io { action: "writing to", path: path.to_owned(), source };
        // A missing directory would be created in its nearest existing ancestor.
        let made = path.ancestors().find(|dir| dir.exists()).unwrap_or(Path::new("."));
        tempfile::tempfile_in(made).map_err(failed)?;
        if made != path {
            return Ok(false);
        }
        let Some(identity) = examine(path, None)? else { return Ok(false) };
        let dir = path.to_owned();
        if identity.member_id != member_id {
            return Err(DataDirError::OtherMember { dir, found: identity.member_id, expected: member_id });
        }
        if identity.joined && is_empty(&path.join(LOG))? { Err(DataDirError::LogLost { dir }) } else { Ok(true) }
    }

    /// Whether this directory has already resumed from the backup with this name.
    pub(crate) fn has_resumed_from(&self, backup: &str) -> bool {
        self.backup.as_deref() == Some(backup)
    }

    /// Resumes from a restored backup: raises the incarnation above any that peers may have seen, and clears the
    /// stale-copy marker. The backup's name is written last, so a crash repeats every step. Blocks on the disk.
    pub(crate) fn resume_from_backup(&mut self, backup: &str) -> Result<(), DataDirError> {
        let identity = self.identity.get_mut();
        identity.incarnation += STARTS_SINCE_BACKUP_MAX;
        write_identity(&self.path, identity, self.sync)?;
        // The ensemble may resume from a copy whose desired membership is older than this one's.
        for path in [OLD_COPY, MEMBERSHIP].map(|name| self.path.join(name)) {
            match fs::remove_file(&path) {
                Err(source) if source.kind() != io::ErrorKind::NotFound => {
                    return Err(DataDirError::Io { action: "removing", path, source });
                }
                Ok(()) | Err(_) => {}
            }
        }
        self.write(BACKUP, backup)?;
        self.backup = Some(backup.to_owned());
        Ok(())
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn identity(&self) -> Identity {
        self.identity.lock().clone()
    }

    /// Durably records that this disk has joined the ensemble with the member list `list`. Blocks on the disk.
    pub(crate) fn set_joined(&self, ensemble_id: u64, list: &str) -> Result<(), DataDirError> {
        let mut identity = self.identity.lock();
        let joined = Identity { joined: true, ensemble_id, list: list.to_owned(), ..identity.clone() };
        if *identity == joined {
            return Ok(());
        }
        write_identity(&self.path, &joined, self.sync)?;
        *identity = joined;
        // The marker is ignored once the disk has joined, so a failure to remove it is harmless.
        _ = fs::remove_file(self.path.join(REPLACES_LOST));
        Ok(())
    }

    /// Ties this disk to an ensemble unless it already belongs to one, and returns the ensemble that it belongs to.
    /// Durable when it returns; blocks on the disk.
    pub(crate) fn bind(&self, ensemble_id: u64) -> Result<u64, DataDirError> {
        let mut identity = self.identity.lock();
        if identity.ensemble_id == 0 {
            let bound = Identity { ensemble_id, ..identity.clone() };
            write_identity(&self.path, &bound, self.sync)?;
            *identity = bound;
        }
        Ok(identity.ensemble_id)
    }

    /// The identity of a directory that has joined an ensemble, and has not left it. Blocks on the disk.
    pub(crate) fn joined_identity(path: &Path) -> Result<Option<Identity>, DataDirError> {
        let has_left = [REMOVED, SUPERSEDED].iter().any(|marker| path.join(marker).exists());
        Ok(read_identity(path)?.filter(|identity| identity.joined && !has_left))
    }

    /// Durably increments the incarnation without a restart, and returns it, so that new proposals can be distinguished
    /// from earlier ones. Blocks on the disk.
    pub(crate) fn next_incarnation(&self) -> Result<u64, DataDirError> {
        let mut identity = self.identity.lock();
        let counted = Identity { incarnation: identity.incarnation + 1, ..identity.clone() };
        write_identity(&self.path, &counted, self.sync)?;
        *identity = counted;
        Ok(identity.incarnation)
    }

    /// Why the previous contents were quarantined. `None` if they were not, or once this disk has joined.
    pub(crate) fn quarantine_reason(&self) -> Option<String> {
        read_text(&self.path.join(REPLACES_LOST)).ok().flatten().filter(|_| !self.identity.lock().joined)
    }

    /// The directory of quarantined data, if it exists.
    pub(crate) fn quarantine_dir(&self) -> Option<PathBuf> {
        Some(self.path.join(QUARANTINE)).filter(|kept| kept.exists())
    }

    /// Saves the peer addresses of the desired membership. Blocks on the disk.
    pub(crate) fn save_membership(&self, membership: &SavedAddresses) -> Result<(), DataDirError> {
        self.write(MEMBERSHIP, &membership.encode())
    }

    /// Saves what an observer knows about its ensemble. The file stays when the replica is quarantined. Blocks on the
    /// disk.
    pub(crate) fn save_upstreams(&self, upstreams: &SavedAddresses) -> Result<(), DataDirError> {
        self.write(UPSTREAMS, &upstreams.encode())
    }

    /// Makes every later open fail, because a restore or recovery has replaced this member's ensemble. Blocks on the
    /// disk.
    pub(crate) fn mark_superseded(&self, successor: &str) -> Result<(), DataDirError> {
        self.write(SUPERSEDED, successor)
    }

    /// Makes every later open fail, because the member was removed. Blocks on the disk.
    pub(crate) fn mark_removed(&self) -> Result<(), DataDirError> {
        self.write(REMOVED, "by an operator")
    }

    /// Makes every later open fail, because this replica has diverged from the others. Blocks on the disk.
    pub(crate) fn mark_diverged(&self, reason: &str) -> Result<(), DataDirError> {
        self.write(DIVERGED, reason)
    }

    /// Marks the directory as a stale copy, which can only be opened to resume from a backup. Blocks on the disk.
    pub(crate) fn mark_stale_copy(&self, reason: &str) -> Result<(), DataDirError> {
        self.write(OLD_COPY, reason)
    }

    fn write(&self, name: &str, text: &str) -> Result<(), DataDirError> {
        let path = self.path.join(name);
        let written = durable::replace(&path, text.as_bytes(), self.sync);
        written.map_err(|source| DataDirError::Io { action: "writing", path, source })
    }

    /// Opens or creates the log. Blocks until the whole log has been read.
    pub(crate) fn open_log(&self, options: LogOptions) -> Result<Log, OpenError> {
        let options = LogOptions { sync: self.sync && options.sync, ..options };
        Log::open(&self.path.join(LOG), self.identity().disk_id, Some(self.lock.clone()), options)
    }

    /// Opens the snapshots. Blocks on the disk.
    pub(crate) fn open_snapshots(&self) -> Result<Snapshots, SnapshotError> {
        Snapshots::open(&self.path.join(SNAPSHOTS), self.sync)
    }
}

pub(super) fn create_dir(path: &Path, sync: bool) -> Result<(), DataDirError> {
    let create = || {
        if path.is_dir() {
            return Ok(());
        }
        let made = path.ancestors().take_while(|dir| !dir.as_os_str().is_empty() && !dir.exists()).count();
        fs::create_dir_all(path)?;
        if sync {
            // Sync every new ancestor, so that a power loss cannot make acknowledged data unreachable.
            path.canonicalize()?.ancestors().skip(1).take(made).try_for_each(durable::sync_dir)?;
        }
        Ok(())
    };
    create().map_err(|source| DataDirError::Io { action: "creating directory", path: path.to_owned(), source })
}

pub(super) fn write_identity(dir: &Path, identity: &Identity, sync: bool) -> Result<(), DataDirError> {
    let path = dir.join(IDENTITY);
    let written = durable::replace(&path, identity.encode().as_bytes(), sync);
    written.map_err(|source| DataDirError::Io { action: "writing", path, source })
}

#[cfg(test)]
mod tests;
