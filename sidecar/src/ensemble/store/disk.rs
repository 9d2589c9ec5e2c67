//! Opens the data directory of a member or an observer, with its log and snapshots.

use std::{io, path::Path, time::Duration};

use openraft::{RaftLogReader, storage::RaftLogStorage};
use quorate_tree::MemberId;
use tokio::time::Instant;
use tracing::{info, warn};

use super::log::LogStore;
use crate::{
    blocking::spawn_blocking,
    config::MemoryBudget,
    ensemble::{
        codec::{incarnation::incarnation, types::Vote},
        error::{EnsembleError, SnapshotStoreError},
    },
    storage::{DataDir, DataDirError, DiskSpace, FlushObserver, Log, LogOptions, Snapshots},
};

/// How long to wait for a locked data directory, because the previous process may still be shutting down.
const DIR_LOCK_TIMEOUT: Duration = Duration::from_secs(2);

/// An upper bound on the number of terms between the first and the last directory copy of one backup.
const TERMS_SINCE_BACKUP_MAX: u64 = 1 << 20;

/// One member's data directory with its log and its snapshots.
#[derive(Debug)]
pub(crate) struct EnsembleDisk {
    pub(crate) dir: DataDir,
    pub(crate) log: Log,
    pub(crate) snapshots: Snapshots,
    pub(crate) space: DiskSpace,
}

/// The contents of the identity file that consensus needs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Credentials {
    pub(crate) disk_id: u64,
    pub(crate) incarnation: u64,
    pub(crate) joined: bool,
    /// 0 while the member belongs to no ensemble.
    pub(crate) ensemble_id: u64,
    /// Whether this disk replaces a lost or damaged one, and has not joined yet.
    pub(crate) replaces_lost: bool,
}

/// Options for opening a data directory.
#[derive(Clone, Default)]
pub(crate) struct DiskOptions {
    /// Disables fsync, so acknowledged writes may be lost if the machine crashes.
    pub(crate) unsynced: bool,
    /// The name of the backup from which the directories of all members were restored (`--from-backup`).
    pub(crate) from_backup: Option<String>,
    /// Called after every flush of the log.
    pub(crate) on_flush: Option<FlushObserver>,
    /// Overrides the size of log segments, for tests.
    pub(crate) segment_bytes: Option<u32>,
    pub(crate) budget: MemoryBudget,
}

impl EnsembleDisk {
    /// Opens or creates a member's data directory, and increments its start counter. Fails if the directory belongs to
    /// another member or is unreadable. This reads the whole log.
    pub(crate) async fn open(path: &Path, member: MemberId, options: DiskOptions) -> Result<Self, EnsembleError> {
        let DiskOptions { unsynced, from_backup, on_flush, segment_bytes, budget } = options;
        let deadline = Instant::now() + DIR_LOCK_TIMEOUT;
        loop {
            let path = path.to_owned();
            let backup = from_backup.clone();
            let opening = spawn_blocking(move || DataDir::open(&path, member, !unsynced, backup.as_deref()));
            let dir = match opening.await? {
                // The previous process may be about to release the directory's lock.
                Err(DataDirError::InUse { .. }) if Instant::now() < deadline => {
                    tokio::time::sleep(DIR_LOCK_TIMEOUT / 50).await;
                    continue;
                }
                opened => opened?,
            };
            let disk = spawn_blocking(move || Self::open_parts(dir, on_flush, segment_bytes, budget)).await??;
            return match from_backup {
                Some(backup) => disk.resume_from_backup(backup, member).await,
                None => Ok(disk),
            };
        }
    }

    /// Resumes from a restored directory. This happens once per backup name, so leaving the flag set is harmless.
    async fn resume_from_backup(mut self, backup: String, member: MemberId) -> Result<Self, EnsembleError> {
        if self.dir.has_resumed_from(&backup) {
            info!(backup, "this backup name was already applied to the data directory; --from-backup can be removed");
            return Ok(self);
        }
        self.skip_terms(member).await.map_err(EnsembleError::Log)?;
        let going_on = spawn_blocking(move || {
            self.dir.resume_from_backup(&backup)?;
            warn!(
                backup,
                "resuming from a backup; writes made after the backup are lost (remove --from-backup before the next \
                 start)"
            );
            Ok(self)
        });
        going_on.await?
    }

    /// Skips far ahead in terms. Copies made at different times could otherwise elect a second leader for an old term.
    async fn skip_terms(&self, member: MemberId) -> io::Result<()> {
        let mut store = LogStore::new(self.log.clone());
        let Some(vote) = store.read_vote().await? else { return Ok(()) };
        store.save_vote(&Vote::new(vote.leader_id.term + TERMS_SINCE_BACKUP_MAX, member.0.into())).await
    }

    fn open_parts(
        dir: DataDir,
        on_flush: Option<FlushObserver>,
        segment_bytes: Option<u32>,
        budget: MemoryBudget,
    ) -> Result<Self, EnsembleError> {
        let sizes = if dir.identity().member_id == MemberId::OBSERVER {
            LogOptions::for_observer()
        } else {
            LogOptions::default()
        };
        let segment_bytes = segment_bytes.unwrap_or(sizes.segment_bytes);
        let cache_bytes = sizes.cache_bytes.min(budget.log_buffer());
        let queue_bytes = budget.log_buffer().min(sizes.queue_bytes as usize) as u32;
        let log = dir.open_log(LogOptions { on_flush, segment_bytes, cache_bytes, queue_bytes, ..sizes })?;
        let snapshots = dir.open_snapshots().map_err(SnapshotStoreError::from)?;
        let space = DiskSpace::new(dir.path(), DiskSpace::RESERVE_BYTES_DEFAULT);
        Ok(Self { dir, log, snapshots, space })
    }

    pub(crate) fn credentials(&self) -> Credentials {
        let identity = self.dir.identity();
        Credentials {
            disk_id: identity.disk_id,
            incarnation: incarnation(identity.disk_id, identity.incarnation),
            joined: identity.joined,
            ensemble_id: identity.ensemble_id,
            replaces_lost: self.dir.quarantine_reason().is_some(),
        }
    }
}
