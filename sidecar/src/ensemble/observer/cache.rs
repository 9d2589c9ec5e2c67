//! The data directory of an observer. It has the files of a member, so that a start is short and `quorate recover` can use it, but
//! the log is not synced and nobody relies on it: what cannot be used is set aside. The identity is synced, for it tells after a power
//! loss that the directory is not another program's.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use quorate_tree::{Limits, MemberId};
use tokio::task::spawn_blocking;

use crate::{
    ensemble::{
        error::EnsembleError,
        store::{
            disk::{DiskOptions, EnsembleDisk},
            snapshots::SnapshotStore,
        },
    },
    storage::{self, DataDir, DiskSpace, Log},
};

/// The opened directory.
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

    /// Opens an empty one in place of one that nobody has open. Gives where that is kept, too.
    pub(super) async fn open_empty(
        path: &Path,
        limits: Limits,
        reason: &str,
    ) -> Result<(Self, PathBuf), EnsembleError> {
        let (dir, reason) = (path.to_owned(), reason.to_owned());
        let kept = spawn_blocking(move || storage::quarantine(&dir, &reason, true)).await??;
        Ok((Self::open(path, limits).await?, kept))
    }

    /// Whether a directory that cannot be opened may be set aside: not one of a member, or of another program.
    pub(super) async fn is_disposable(path: &Path) -> bool {
        let path = path.to_owned();
        let found = spawn_blocking(move || storage::Unusable::look(&path)).await.ok().flatten();
        found.is_some_and(|found| found.identity.is_none_or(|identity| identity.member_id == MemberId::OBSERVER))
    }

    /// Gives its path.
    pub(super) async fn close(self) -> PathBuf {
        self.log.close().await;
        self.dir.path().to_owned()
    }
}
