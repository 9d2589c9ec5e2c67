//! The data directory of an observer. It has a member's layout, so restarts are fast and `quorate recover` can use it,
//! but it is only a cache: the log is not synced, and unusable contents are quarantined. The identity file is synced,
//! because after a power loss it proves that the directory does not belong to another program.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use quorate_tree::{Limits, MemberId};

use crate::{
    blocking::spawn_blocking,
    ensemble::{
        error::EnsembleError,
        store::{
            disk::{DiskOptions, EnsembleDisk},
            snapshots::SnapshotStore,
        },
    },
    storage::{self, DataDir, DiskSpace, Log},
};

/// An observer's open data directory.
#[derive(Debug)]
pub(super) struct Cache {
    pub(super) dir: Arc<DataDir>,
    pub(super) log: Log,
    pub(super) snapshots: Arc<SnapshotStore>,
    pub(super) space: DiskSpace,
}

impl Cache {
    pub(super) async fn open(path: &Path, limits: Limits) -> Result<Self, EnsembleError> {
        let options = DiskOptions::default();
        let EnsembleDisk { dir, log, snapshots, space } = EnsembleDisk::open(path, MemberId::OBSERVER, options).await?;
        Ok(Self { dir: Arc::new(dir), log, snapshots: Arc::new(SnapshotStore::new(snapshots, limits)), space })
    }

    /// Quarantines the contents of a closed directory, and opens it empty. Also returns the quarantine's path.
    pub(super) async fn open_empty(
        path: &Path,
        limits: Limits,
        reason: &str,
    ) -> Result<(Self, PathBuf), EnsembleError> {
        let dir = path.to_owned();
        let reason = reason.to_owned();
        let kept = spawn_blocking(move || storage::quarantine(&dir, &reason, true)).await??;
        Ok((Self::open(path, limits).await?, kept))
    }

    /// Whether an unusable directory may be quarantined, which is not so if it belongs to a member or another program.
    pub(super) async fn is_disposable(path: &Path) -> bool {
        let path = path.to_owned();
        let found = spawn_blocking(move || storage::Unusable::inspect(&path)).await.ok().flatten();
        found.is_some_and(|found| found.identity.is_none_or(|identity| identity.member_id == MemberId::OBSERVER))
    }

    /// Closes the log, and returns the directory's path.
    pub(super) async fn close(self) -> PathBuf {
        self.log.close().await;
        let path = self.dir.path().to_owned();
        // This fails only if the runtime is shutting down, which also closes the files.
        _ = spawn_blocking(move || drop(self)).await;
        path
    }
}
