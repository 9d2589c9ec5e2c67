//! Writes one snapshot.

use std::{
    fs::{self, File},
    io::{self, BufWriter, Write},
    path::{Path, PathBuf},
};

use bytes::Bytes;

use super::{
    EntryId, SnapshotError, SnapshotInfo, Snapshots,
    format::{CHUNK_BYTES_MAX, ChunkHeader, Header, Trailer},
    io_error,
};
use crate::{injection::disk_fault, storage::durable};

const BUFFER_BYTES: usize = 256 << 10;
/// Syncing at this interval keeps a large snapshot's dirty pages from delaying the log's next flush.
const SYNC_EVERY_BYTES: u64 = 1 << 18;

/// A snapshot being written. If this is dropped before [`SnapshotWriter::finish`], its file is removed.
#[derive(Debug)]
pub(crate) struct SnapshotWriter {
    snapshots: Snapshots,
    id: EntryId,
    meta: Bytes,
    file: BufWriter<File>,
    temp: TempFile,
    end: Trailer,
    unsynced_bytes: u64,
}

/// The path of the temporary file, which is removed on drop.
#[derive(Debug)]
struct TempFile(PathBuf);

impl Drop for TempFile {
    fn drop(&mut self) {
        // The file no longer exists after a successful rename. Other leftovers are removed at the next start.
        _ = fs::remove_file(&self.0);
    }
}

impl SnapshotWriter {
    pub(super) fn begin(snapshots: Snapshots, id: EntryId, meta: &[u8]) -> Result<Self, SnapshotError> {
        let temp = snapshots.unfinished_path();
        let file = File::create_new(&temp).map_err(io_error("creating", &temp))?;
        let mut writer = Self {
            snapshots,
            id,
            meta: Bytes::copy_from_slice(meta),
            file: BufWriter::with_capacity(BUFFER_BYTES, file),
            temp: TempFile(temp),
            end: Trailer::default(),
            unsynced_bytes: 0,
        };
        let meta_bytes = u32::try_from(meta.len()).expect("snapshot metadata is small");
        writer.put(&Header { id, meta_bytes }.encode())?;
        writer.put(meta)?;
        writer.put(&crc32fast::hash(meta).to_le_bytes())?;
        Ok(writer)
    }

    /// Appends a chunk. Readers receive the same chunk boundaries.
    pub(crate) fn write(&mut self, chunk: &[u8]) -> Result<(), SnapshotError> {
        if chunk.is_empty() || chunk.len() > CHUNK_BYTES_MAX {
            return Err(SnapshotError::ChunkSize { bytes: chunk.len() });
        }
        self.put(&ChunkHeader::of(self.end.chunks, chunk).encode())?;
        self.put(chunk)?;
        self.end.chunks += 1;
        self.end.bytes += chunk.len() as u64;
        self.unsynced_bytes += chunk.len() as u64;
        if self.snapshots.sync && self.unsynced_bytes >= SYNC_EVERY_BYTES {
            let synced = self.file.flush().and_then(|()| self.file.get_ref().sync_data());
            synced.map_err(io_error("syncing", &self.temp.0))?;
            self.unsynced_bytes = 0;
        }
        Ok(())
    }

    /// Renames the snapshot to its final name, and removes old snapshots. The snapshot is durable when this returns.
    pub(crate) fn finish(mut self) -> Result<SnapshotInfo, SnapshotError> {
        self.put(&self.end.encode())?;
        self.file.flush().map_err(io_error("writing", &self.temp.0))?;
        let path = self.snapshots.path(self.id);
        self.publish(&path).map_err(io_error("finishing", &path))?;
        self.snapshots.remove_old();
        Ok(SnapshotInfo { id: self.id, meta: self.meta, bytes: self.end.bytes })
    }

    fn publish(&self, path: &Path) -> io::Result<()> {
        disk_fault("snapshot-before-rename", &self.snapshots.dir)?;
        durable::publish(self.file.get_ref(), &self.temp.0, path, self.snapshots.sync)?;
        disk_fault("snapshot-after-rename", &self.snapshots.dir)?;
        Ok(())
    }

    fn put(&mut self, bytes: &[u8]) -> Result<(), SnapshotError> {
        self.file.write_all(bytes).map_err(io_error("writing", &self.temp.0))
    }
}
