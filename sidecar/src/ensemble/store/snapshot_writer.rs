//! Writes a snapshot file, either from the local replica or from the chunks that another server sends.

use std::{io, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt};
use quorate_tree::Tree;
use tokio::sync::mpsc;
use tracing::warn;

use super::{
    rate_limiter::{DiskRateLimiter, Stopped},
    snapshots::{SnapshotPoint, SnapshotStore, SnapshotWriteError, StoredSnapshot},
};
use crate::{
    blocking::spawn_blocking, clock::Clock, ensemble::error::SnapshotStoreError, replica::Replica, storage::DiskSpace,
};

/// The number of nodes, sessions and outcomes that are serialized per acquisition of the replica's lock.
pub(crate) const NODES_PER_PART: usize = 500;

/// The chunks of a snapshot that may be buffered between its file and the socket.
pub(crate) const PARTS_MAX: usize = 4;

/// Writes the frozen tree part by part, so commands can be applied in between. Also returns the longest lock hold.
pub(crate) fn walk(
    snapshot_store: &SnapshotStore,
    replica: &Replica,
    point: SnapshotPoint,
    mut pace: DiskRateLimiter<impl Fn() -> Option<u64>>,
    is_same_tree: impl Fn() -> bool,
) -> Result<(StoredSnapshot, Duration), SnapshotWriteError> {
    let mut draft = snapshot_store.begin(point)?;
    let mut longest_hold = Duration::ZERO;
    let mut next_part = || {
        replica.with_tree_mut(|tree| {
            let held_from = Clock::now();
            let part = tree.frozen_part(NODES_PER_PART);
            longest_hold = longest_hold.max(Clock::now().since(held_from));
            part
        })
    };
    while let Some(part) = next_part() {
        // A part is empty if all the slots that it covered belong to deleted nodes.
        if !part.is_empty() {
            let began = Clock::now();
            draft.write(&part)?;
            pace.rest(Clock::now().since(began)).map_err(|Stopped| SnapshotWriteError::Stopped)?;
        }
    }
    // A tree that was installed meanwhile is not frozen, so it ends the loop as if the snapshot were complete.
    if !is_same_tree() {
        return Err(SnapshotWriteError::Replaced);
    }
    Ok((draft.finish()?, longest_hold))
}

/// Writes a snapshot of `bytes` bytes to disk as its chunks arrive, and loads it. Keeps only a complete, valid file.
pub(crate) async fn receive(
    store: Arc<SnapshotStore>,
    space: DiskSpace,
    point: SnapshotPoint,
    bytes: u64,
    chunks: impl Stream<Item = io::Result<Bytes>>,
) -> io::Result<(StoredSnapshot, Tree)> {
    // A full channel stops reads from the socket, which applies backpressure to the sender.
    let (sender, mut queue) = mpsc::channel::<Bytes>(PARTS_MAX);
    let writing = spawn_blocking(move || {
        store.make_room(bytes, &space)?;
        let mut draft = store.begin(point)?;
        let mut received = 0;
        while received <= bytes
            && let Some(chunk) = queue.blocking_recv()
        {
            received += chunk.len() as u64;
            draft.write(&chunk)?;
        }
        if received != bytes {
            return Err(SnapshotStoreError::Incomplete { received, promised: bytes });
        }
        let stored = draft.finish()?;
        let tree = store.load(&stored).inspect_err(|_| store.quarantine(&stored))?;
        Ok((stored, tree))
    });
    let reading = async move {
        let mut chunks = std::pin::pin!(chunks);
        // The send fails only if the writer has failed, and the writer returns that error.
        while let Some(chunk) = chunks.try_next().await?
            && sender.send(chunk).await.is_ok()
        {}
        io::Result::Ok(())
    };
    // The writer is awaited in every case, so that its temporary file is gone before the next attempt.
    let read = reading.await;
    let written = writing.await?;
    read.and(written.map_err(io::Error::from)).inspect_err(|error| {
        warn!(%error, bytes, "failed to receive a snapshot");
    })
}
