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
    saved_addresses::{ROSTER, SavedAddresses, UPSTREAMS},
};

mod error;
mod inspect;
mod lock;

pub(crate) use error::DataDirError;
use inspect::{examine, is_empty};
pub(super) use inspect::{is_own_lock, read_identity, read_text, refuse_all_content};
pub(super) use lock::DirLock;

pub(super) const LOCK: &str = "lock";
pub(super) const IDENTITY: &str = "identity";
pub(super) const DIVERGED: &str = "diverged";
pub(super) const OLD_COPY: &str = "old-copy";
pub(super) const REMOVED: &str = "removed";
/// Holds the id of the ensemble that replaced this member's ensemble.
pub(super) const SUPERSEDED: &str = "superseded";
/// Present while an empty disk that has met a member with data waits to join.
const MET_ENSEMBLE: &str = "met-ensemble";
pub(super) const BACKUP: &str = "backup";
pub(super) const LOG: &str = "log";
pub(super) const SNAPSHOTS: &str = "snapshots";
/// Holds the command that is making the directory, or was when it was cut short.
pub(super) const UNFINISHED: &str = "unfinished";
/// So often a member may have been started since a backup of its directory was made.
const STARTS_SINCE_BACKUP_MAX: u64 = 1 << 20;

/// An open data directory. Nobody else opens it while this, or the log opened from it, lives.
#[derive(Debug)]
pub(crate) struct DataDir {
    path: PathBuf,
    lock: DirLock,
    sync: bool,
    // Held while the file is written, so that the file never falls behind the value.
    identity: Mutex<Identity>,
    /// The last backup that it went on from, if any.
    backup: Option<String>,
}

impl DataDir {
    /// Opens the directory of `member_id`, made when missing, and counts this start. One that was found to be an old copy
    /// is refused, unless it was put back from `from_backup` and [`Self::go_on_from`] is still to be called for that.
    /// Blocks on the disk.
    pub(crate) fn open(
        path: &Path,
        member_id: MemberId,
        sync: bool,
        from_backup: Option<&str>,
    ) -> Result<Self, DataDirError> {
        create_dir(path, sync)?;
        // Before the lock, because taking it writes; and again under it, because only then nobody else does.
        examine(path, from_backup)?;
        let lock = DirLock::take(path)?;
        quarantine::finish(path, sync)?;
        let mut identity = examine(path, from_backup)?.unwrap_or_else(|| {
            // The random disk id tells a wiped disk from the one it was.
            let disk_id = rand::random_range(1..=u64::MAX);
            Identity { member_id, disk_id, incarnation: 0, joined: false, ensemble_id: 0, list: String::new() }
        });
        if identity.member_id != member_id {
            let dir = path.to_owned();
            return Err(DataDirError::OtherMember { dir, found: identity.member_id, expected: member_id });
        }
        for part in [LOG, SNAPSHOTS] {
            // Before anything is written: this may be all the room there is.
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

    /// Whether a member could open the directory, as far as that can be told without changing it. Blocks on the disk.
    /// Says whether there is anything in it.
    pub(crate) fn check(path: &Path, member_id: MemberId) -> Result<bool, DataDirError> {
        let failed = |source| DataDirError::Io { action: "writing to", path: path.to_owned(), source };
        // It will be made in the nearest one that there is.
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

    /// Whether this directory went on from that backup before.
    pub(crate) fn went_on_from(&self, backup: &str) -> bool {
        self.backup.as_deref() == Some(backup)
    }

    /// Goes on from a backup, as it was put back: this start counts as later than any that the others may know of, and the
    /// directory is no old copy. Remembered at the end, so that it is done wholly or again. Blocks on the disk.
    pub(crate) fn go_on_from(&mut self, backup: &str) -> Result<(), DataDirError> {
        let identity = self.identity.get_mut();
        identity.incarnation += STARTS_SINCE_BACKUP_MAX;
        write_identity(&self.path, identity, self.sync)?;
        // The copy that the ensemble goes on with may be older than this one's roster.
        for path in [OLD_COPY, ROSTER].map(|name| self.path.join(name)) {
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

    /// Remembers that this disk has been accepted into the ensemble with this list of members. On disk when it returns;
    /// blocks on the disk.
    pub(crate) fn set_joined(&self, ensemble_id: u64, list: &str) -> Result<(), DataDirError> {
        let mut identity = self.identity.lock();
        let joined = Identity { joined: true, ensemble_id, list: list.to_owned(), ..identity.clone() };
        if *identity == joined {
            return Ok(());
        }
        write_identity(&self.path, &joined, self.sync)?;
        *identity = joined;
        // It means nothing any more, and is left where it cannot be removed.
        _ = fs::remove_file(self.path.join(REPLACES_LOST));
        _ = fs::remove_file(self.path.join(MET_ENSEMBLE));
        Ok(())
    }

    /// Ties this disk to an ensemble unless it already belongs to one, and returns the ensemble that it belongs to. Durable when it
    /// returns; blocks on the disk.
    pub(crate) fn bind(&self, ensemble_id: u64) -> Result<u64, DataDirError> {
        let mut identity = self.identity.lock();
        if identity.ensemble_id == 0 {
            let bound = Identity { ensemble_id, ..identity.clone() };
            write_identity(&self.path, &bound, self.sync)?;
            *identity = bound;
        }
        Ok(identity.ensemble_id)
    }

    /// Records that this empty disk has met a member with data. Blocks on the disk.
    pub(crate) fn mark_met_ensemble(&self) -> Result<(), DataDirError> {
        self.write(MET_ENSEMBLE, "")
    }

    /// Whether [`Self::mark_met_ensemble`] was called, in this run or an earlier one.
    pub(crate) fn has_met_ensemble(&self) -> bool {
        self.path.join(MET_ENSEMBLE).exists()
    }

    /// Counts a further start although this one goes on, for whoever must be told apart from what this member was before.
    /// Gives its number. On disk when it returns; blocks on the disk.
    pub(crate) fn count_start(&self) -> Result<u64, DataDirError> {
        let mut identity = self.identity.lock();
        let counted = Identity { incarnation: identity.incarnation + 1, ..identity.clone() };
        write_identity(&self.path, &counted, self.sync)?;
        *identity = counted;
        Ok(identity.incarnation)
    }

    /// Why the disk before this one could not be used any more, as long as this one has not joined in its place.
    pub(crate) fn replaces_lost(&self) -> Option<String> {
        read_text(&self.path.join(REPLACES_LOST)).ok().flatten().filter(|_| !self.identity.lock().joined)
    }

    /// Whether what an earlier disk held is still kept beside this one, and where.
    pub(crate) fn kept_aside(&self) -> Option<PathBuf> {
        Some(self.path.join(QUARANTINE)).filter(|kept| kept.exists())
    }

    /// Blocks on the disk.
    pub(crate) fn save_membership(&self, membership: &SavedAddresses) -> Result<(), DataDirError> {
        self.write(ROSTER, &membership.encode())
    }

    /// Saves what an observer knows about its ensemble. The file stays when the replica is quarantined. Blocks on the disk.
    pub(crate) fn save_upstreams(&self, upstreams: &SavedAddresses) -> Result<(), DataDirError> {
        self.write(UPSTREAMS, &upstreams.encode())
    }

    /// Makes every later open fail, because a restore or recovery has replaced this member's ensemble. Blocks on the disk.
    pub(crate) fn mark_superseded(&self, successor: &str) -> Result<(), DataDirError> {
        self.write(SUPERSEDED, successor)
    }

    /// Refuses every later open: the member was removed. Blocks on the disk.
    pub(crate) fn mark_removed(&self) -> Result<(), DataDirError> {
        self.write(REMOVED, "by an operator")
    }

    /// Refuses every later open: this copy was found to differ from the others. Blocks on the disk.
    pub(crate) fn mark_diverged(&self, reason: &str) -> Result<(), DataDirError> {
        self.write(DIVERGED, reason)
    }

    /// Refuses every later open but one that goes on from a backup: the member did more than this copy tells. Blocks on the
    /// disk.
    pub(crate) fn mark_old_copy(&self, reason: &str) -> Result<(), DataDirError> {
        self.write(OLD_COPY, reason)
    }

    fn write(&self, name: &str, text: &str) -> Result<(), DataDirError> {
        let path = self.path.join(name);
        let written = durable::replace(&path, text.as_bytes(), self.sync);
        written.map_err(|source| DataDirError::Io { action: "writing", path, source })
    }

    /// Opens the log, made when missing. Blocks on the disk, as long as reading the log takes.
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
            // No name on the way to acknowledged data may vanish with the power.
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
