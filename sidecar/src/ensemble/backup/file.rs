//! Reads a backup from a file or a stream.

use std::{
    io::Read,
    path::{Path, PathBuf},
};

use quorate_tree::{Limits, Tree, TreeLoader};

use super::BackupError;
use crate::{
    blocking::spawn_blocking,
    ensemble::{
        error::{EnsembleError, SnapshotStoreError},
        identity::{known::addresses_of, list::Addresses},
        store::snapshots::SnapshotPoint,
    },
    storage::SnapshotReader,
};

/// Where a backup is read from.
pub enum Source {
    /// A regular file.
    File(PathBuf),
    /// A stream, such as a pipe, and its name for error messages.
    Stream(PathBuf, Box<dyn Read + Send + Sync>),
}

impl<P: AsRef<Path> + ?Sized> From<&P> for Source {
    fn from(path: &P) -> Self {
        Self::File(path.as_ref().into())
    }
}

impl Source {
    fn open(self) -> Result<SnapshotReader, SnapshotStoreError> {
        Ok(match self {
            Self::File(path) => SnapshotReader::open_file(&path)?,
            Self::Stream(name, input) => SnapshotReader::from_stream(&name, input)?,
        })
    }
}

/// Reads the whole backup and verifies its checksums. Blocks.
pub(super) fn check(source: Source) -> Result<(), BackupError> {
    let mut reader = source.open()?;
    while reader.next_chunk().map_err(SnapshotStoreError::from)?.is_some() {}
    Ok(())
}

/// Loads the backup into a tree, and returns the members of its Raft configuration too. Reads run on blocking threads, so that a stalled pipe cannot delay cancellation.
pub(super) async fn load(source: Source) -> Result<(Tree, Addresses), BackupError> {
    load_from(spawn_blocking(|| source.open()).await.map_err(EnsembleError::from)??).await
}

/// Like [`load`], for a snapshot that is already open.
pub(super) async fn load_from(mut reader: SnapshotReader) -> Result<(Tree, Addresses), BackupError> {
    let point = SnapshotPoint::read(&reader)?;
    let mut loader = TreeLoader::new(Limits::DEFAULT);
    loop {
        let part;
        (part, reader) = spawn_blocking(move || (reader.next_chunk(), reader)).await.map_err(EnsembleError::from)?;
        let Some(part) = part.map_err(SnapshotStoreError::from)? else { break };
        loader.add(&part).map_err(|error| SnapshotStoreError::content(&reader, error))?;
    }
    let tree = loader.finish().map_err(|error| SnapshotStoreError::content(&reader, error))?;
    point.check(&tree, &reader)?;
    Ok((tree, addresses_of(point.membership.membership())))
}
