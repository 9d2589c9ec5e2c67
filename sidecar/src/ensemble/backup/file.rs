//! A snapshot file that lies anywhere.

use std::path::Path;

use quorate_tree::{Limits, Tree, TreeLoader};

use super::BackupError;
use crate::{
    ensemble::{error::SnapshotStoreError, store::snapshots::SnapshotPoint},
    storage::SnapshotReader,
};

/// Reads all of it, and compares its checksums.
pub(super) fn check(file: &Path) -> Result<(), BackupError> {
    let mut reader = SnapshotReader::open_file(file).map_err(SnapshotStoreError::from)?;
    while reader.next_chunk().map_err(SnapshotStoreError::from)?.is_some() {}
    Ok(())
}

/// Makes a tree of it. Blocks on the disk between its pauses, so that it can be cancelled.
pub(super) async fn load(file: &Path) -> Result<Tree, BackupError> {
    load_from(SnapshotReader::open_file(file).map_err(SnapshotStoreError::from)?).await
}

/// The same of one that is open.
pub(super) async fn load_from(mut reader: SnapshotReader) -> Result<Tree, BackupError> {
    let point = SnapshotPoint::read(&reader)?;
    let mut loader = TreeLoader::new(Limits::DEFAULT);
    while let Some(part) = reader.next_chunk().map_err(SnapshotStoreError::from)? {
        loader.add(&part).map_err(SnapshotStoreError::from)?;
        tokio::task::yield_now().await;
    }
    let tree = loader.finish().map_err(SnapshotStoreError::from)?;
    point.check(&tree)?;
    Ok(tree)
}
