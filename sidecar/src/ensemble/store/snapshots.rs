//! The snapshot files of this server, and the metadata that Raft needs about them.
//!
//! The header of a file is a `peer.SnapshotMeta` with the last log id and the membership, and its chunks are the parts
//! of the tree. The newest intact snapshot is the current one.

use std::{
    fs::File,
    sync::atomic::{AtomicU64, Ordering},
};

use openraft::StoredMembership;
use parking_lot::Mutex;
use prost::Message;
use quorate_proto::peer;
use quorate_tree::{Limits, LoadError, Tree, TreeLoader, Zxid};
use tokio::sync::oneshot;
use tracing::{info, warn};

use crate::{
    advice::Diagnostic,
    blocking::ClosedOnPool,
    ensemble::{
        codec::{
            self,
            types::{LogId, TypedMembership, TypedSnapshotMeta},
        },
        error::{EnsembleError, SnapshotStoreError},
    },
    storage::{DiskSpace, EntryId, Log, SnapshotError, SnapshotReader, SnapshotWriter, Snapshots},
};

/// The snapshots of one member.
#[derive(Debug)]
pub(crate) struct SnapshotStore {
    files: Snapshots,
    limits: Limits,
    current: Mutex<Option<StoredSnapshot>>,
    /// A snapshot that is on disk but has not been handed to openraft yet.
    prepared: Mutex<Option<StoredSnapshot>>,
    /// The first index that the log retains. A replica that needs an earlier entry is sent a snapshot.
    log_kept_from: AtomicU64,
    /// How often a snapshot from the leader has replaced the replica.
    pub(crate) installs: AtomicU64,
}

/// A complete snapshot on disk.
#[derive(Clone, Debug)]
pub(crate) struct StoredSnapshot {
    id: EntryId,
    pub(crate) meta: TypedSnapshotMeta,
    pub(crate) zxid: Zxid,
    pub(crate) digest: u64,
    /// The total size of its chunks.
    pub(crate) bytes: u64,
}

/// A request for an immediate snapshot, which receives the result.
pub(crate) type SnapshotRequest = oneshot::Sender<Result<StoredSnapshot, SnapshotWriteError>>;

/// An open snapshot file, positioned at its start. It stays readable even if the file is deleted.
#[derive(Debug)]
pub(crate) struct SnapshotCopy {
    pub(crate) zxid: Zxid,
    pub(crate) file: ClosedOnPool<File>,
    /// The size of the file.
    pub(crate) bytes: u64,
}

/// Why a snapshot could not be written.
#[derive(Debug, thiserror::Error)]
#[error("{}", Diagnostic::from(self))]
pub(crate) enum SnapshotWriteError {
    Nothing,
    Stopped,
    Aborted(String),
    Replaced,
    #[error(transparent)]
    Store(#[from] SnapshotStoreError),
}

impl From<&SnapshotWriteError> for Diagnostic {
    fn from(error: &SnapshotWriteError) -> Self {
        match error {
            SnapshotWriteError::Nothing => {
                Self::new("no log entries have been applied yet").with_hint("retry once this server is ready")
            }
            SnapshotWriteError::Stopped => {
                Self::new("it was interrupted, usually because this server is shutting down")
                    .with_hint("check its log, then retry or use another member")
            }
            SnapshotWriteError::Aborted(value) => {
                Self::new(value).with_hint("check this server's log, then retry or use another member")
            }
            SnapshotWriteError::Replaced => {
                Self::new("a snapshot from the leader replaced the replica in the meantime").with_hint("retry")
            }
            SnapshotWriteError::Store(value) => Self::new(value),
        }
    }
}

/// The position in the log at which a snapshot is taken, with the membership, zxid and digest at that position.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotPoint {
    pub(crate) applied: LogId,
    pub(crate) membership: TypedMembership,
    pub(crate) zxid: Zxid,
    pub(crate) digest: u64,
}

impl SnapshotPoint {
    /// Decodes the header of a snapshot file.
    pub(crate) fn read(reader: &SnapshotReader) -> Result<Self, SnapshotStoreError> {
        let head = peer::SnapshotMeta::decode(reader.info().meta.clone())
            .map_err(|source| codec::CodecError::Garbled { message: "snapshot header", source });
        Ok(head.and_then(|head| Self::from_proto(&head)).map_err(|error| reader.damaged(&error.to_string()))?)
    }

    /// Verifies that the loaded tree is at the zxid that the header states.
    pub(crate) fn check(&self, tree: &Tree, reader: &SnapshotReader) -> Result<(), SnapshotStoreError> {
        let head = self.zxid;
        let content = tree.zxid();
        let what = || format!("the header is at zxid {head}, but the content is at zxid {content}");
        if head == content { Ok(()) } else { Err(reader.damaged(&what()).into()) }
    }

    fn id(&self) -> EntryId {
        EntryId { index: self.applied.index, term: self.applied.leader_id.term }
    }

    fn to_proto(&self, bytes: u64) -> peer::SnapshotMeta {
        peer::SnapshotMeta {
            last_log_id: Some(codec::log_id_to_proto(&self.applied)),
            membership_log_id: self.membership.log_id().as_ref().map(codec::log_id_to_proto),
            membership: Some(codec::membership_to_proto(self.membership.membership())),
            bytes,
            zxid: self.zxid.0,
            digest: self.digest,
        }
    }

    pub(crate) fn from_proto(meta: &peer::SnapshotMeta) -> Result<Self, codec::CodecError> {
        let missing = |field| codec::CodecError::Missing { message: "snapshot header", field };
        let last_log_id = meta.last_log_id.as_ref().ok_or_else(|| missing("log id"))?;
        let membership = meta.membership.as_ref().ok_or_else(|| missing("membership"))?;
        let membership_log_id = codec::optional_log_id_from_proto(meta.membership_log_id.as_ref())?;
        Ok(Self {
            applied: codec::log_id_from_proto(last_log_id)?,
            membership: StoredMembership::new(membership_log_id, codec::membership_from_proto(membership)?),
            zxid: Zxid(meta.zxid),
            digest: meta.digest,
        })
    }

    fn stored(self, bytes: u64) -> StoredSnapshot {
        let id = self.id();
        let meta = TypedSnapshotMeta { last_log_id: Some(self.applied), last_membership: self.membership };
        StoredSnapshot { id, meta, zxid: self.zxid, digest: self.digest, bytes }
    }
}

impl StoredSnapshot {
    /// The id of the last entry that the snapshot includes.
    pub(crate) fn id(&self) -> EntryId {
        self.id
    }

    pub(crate) fn index(&self) -> u64 {
        self.id.index
    }

    /// The metadata that is sent ahead of the snapshot's chunks.
    pub(crate) fn to_proto(&self) -> peer::SnapshotMeta {
        let applied = codec::log_id_of(self.id.term, self.id.index);
        let membership = self.meta.last_membership.clone();
        SnapshotPoint { applied, membership, zxid: self.zxid, digest: self.digest }.to_proto(self.bytes)
    }
}

/// A snapshot file that is being written.
#[derive(Debug)]
pub(crate) struct SnapshotDraft {
    point: SnapshotPoint,
    writer: SnapshotWriter,
}

impl SnapshotDraft {
    pub(crate) fn write(&mut self, chunk: &[u8]) -> Result<(), SnapshotStoreError> {
        Ok(self.writer.write(chunk)?)
    }

    /// Completes the file. The snapshot is durable when this returns.
    pub(crate) fn finish(self) -> Result<StoredSnapshot, SnapshotStoreError> {
        let info = self.writer.finish()?;
        Ok(self.point.stored(info.bytes))
    }
}

/// The methods that read or write snapshot files block on disk I/O.
impl SnapshotStore {
    pub(crate) fn new(files: Snapshots, limits: Limits) -> Self {
        let log_kept_from = AtomicU64::new(0);
        let installs = AtomicU64::new(0);
        Self { files, limits, current: Mutex::default(), prepared: Mutex::default(), log_kept_from, installs }
    }

    /// The newest snapshot that openraft knows of.
    pub(crate) fn current(&self) -> Option<StoredSnapshot> {
        self.current.lock().clone()
    }

    pub(crate) fn install(&self, snapshot: StoredSnapshot) {
        *self.current.lock() = Some(snapshot);
    }

    /// Stores a finished snapshot until openraft's snapshot builder takes it.
    pub(crate) fn prepare(&self, snapshot: StoredSnapshot) {
        *self.prepared.lock() = Some(snapshot);
    }

    pub(crate) fn take_prepared(&self) -> Option<StoredSnapshot> {
        self.prepared.lock().take()
    }

    /// Records that the log is about to be purged up to and including `index`.
    pub(crate) fn mark_purged_up_to(&self, index: u64) {
        self.log_kept_from.fetch_max(index + 1, Ordering::Relaxed);
    }

    /// Whether the log retains the entry at `index`, taking announced purges into account.
    pub(crate) fn keeps_in_log(&self, index: u64) -> bool {
        index >= self.log_kept_from.load(Ordering::Relaxed)
    }

    /// The last included index of the snapshot that precedes the one at `index`.
    pub(crate) fn index_before(&self, index: u64) -> Option<u64> {
        self.files.index_before(index)
    }

    /// Ensures that `bytes` bytes are free, deleting all snapshots but the newest if necessary. Fails if they are not.
    pub(crate) fn make_room(&self, bytes: u64, space: &DiskSpace) -> Result<(), SnapshotStoreError> {
        if space.check_room(bytes).is_err() {
            self.files.make_room();
            space.check_room(bytes)?;
        }
        Ok(())
    }

    /// Creates the file for a new snapshot.
    pub(crate) fn begin(&self, point: SnapshotPoint) -> Result<SnapshotDraft, SnapshotStoreError> {
        let head = point.to_proto(0).encode_to_vec();
        let writer = self.files.begin(point.id(), &head)?;
        Ok(SnapshotDraft { point, writer })
    }

    /// Opens a snapshot for sending.
    pub(crate) fn open(&self, snapshot: &StoredSnapshot) -> Result<SnapshotReader, SnapshotStoreError> {
        Ok(self.files.read(snapshot.id)?)
    }

    /// Opens the raw file of a snapshot, for a backup.
    pub(crate) fn copy(&self, snapshot: &StoredSnapshot) -> Result<SnapshotCopy, SnapshotStoreError> {
        let (file, bytes) = self.files.open_file(snapshot.id)?;
        Ok(SnapshotCopy { zxid: snapshot.zxid, file: ClosedOnPool::new(file), bytes })
    }

    /// Loads a snapshot into a new tree.
    pub(crate) fn load(&self, snapshot: &StoredSnapshot) -> Result<Tree, SnapshotStoreError> {
        let (_, tree) = self.read(snapshot.id)?;
        Ok(tree)
    }

    /// Moves an unusable snapshot out of the snapshot directory.
    pub(crate) fn quarantine(&self, snapshot: &StoredSnapshot) {
        self.quarantine_id(snapshot.id);
    }

    fn quarantine_id(&self, id: EntryId) {
        if let Err(error) = self.files.quarantine(id) {
            warn!(%error, "failed to quarantine an unusable snapshot");
        }
    }

    fn read(&self, id: EntryId) -> Result<(StoredSnapshot, Tree), SnapshotStoreError> {
        let mut reader = self.files.read(id)?;
        let point = SnapshotPoint::read(&reader)?;
        let bytes = reader.info().bytes;
        let mut loader = TreeLoader::new(self.limits);
        while let Some(part) = reader.next_chunk()? {
            loader.add(&part).map_err(|error| SnapshotStoreError::content(&reader, error))?;
        }
        let tree = loader.finish().map_err(|error| SnapshotStoreError::content(&reader, error))?;
        point.check(&tree, &reader)?;
        Ok((point.stored(bytes), tree))
    }

    /// Loads the newest intact snapshot that leaves no gap before the log. Returns `None` if there is none and the log
    /// was never purged.
    pub(crate) fn load_newest(&self, log: &Log) -> Result<Option<(StoredSnapshot, Tree)>, EnsembleError> {
        let purged = log.state().purged;
        let mut unread = None;
        for listed in self.files.list().map_err(SnapshotStoreError::from)? {
            if purged.is_some_and(|purged| purged.index > listed.id.index) {
                break;
            }
            match self.read(listed.id) {
                Ok((snapshot, tree)) => {
                    info!(index = snapshot.id.index, zxid = %snapshot.zxid, bytes = snapshot.bytes, "snapshot loaded");
                    self.install(snapshot.clone());
                    return Ok(Some((snapshot, tree)));
                }
                // A later version wrote this snapshot. Falling back to an older one could undo that version's changes.
                Err(
                    error @ (SnapshotStoreError::Content { source: LoadError::Format { .. }, .. }
                    | SnapshotStoreError::File(SnapshotError::UnknownFormat { .. })),
                ) => return Err(error.into()),
                // An I/O error may be transient and the file intact, so do not quarantine it.
                Err(SnapshotStoreError::File(error @ SnapshotError::Io { .. })) => {
                    warn!(%error, "failed to read snapshot; trying an older one");
                    unread = Some(error);
                }
                Err(error) => {
                    warn!(%error, "snapshot is unusable; trying an older one (check the disk)");
                    self.quarantine_id(listed.id);
                }
            }
        }
        match (purged, unread) {
            (None, _) => Ok(None),
            (Some(_), Some(unread)) => Err(EnsembleError::SnapshotUnread(unread)),
            (Some(purged), None) => {
                Err(EnsembleError::SnapshotLost { dir: self.files.dir().into(), purged: purged.index })
            }
        }
    }
}

/// Completes a snapshot installation that a crash interrupted before the log was truncated. Entries that conflict with
/// the snapshot were never committed, so the whole log is discarded, as in Raft's InstallSnapshot.
pub(crate) async fn align_log(log: &Log, snapshot: &StoredSnapshot) -> Result<(), EnsembleError> {
    let state = log.state();
    let id = snapshot.id;
    let behind = state.last.is_none_or(|last| last.index < id.index);
    let agrees = log.term(id.index) == Some(id.term) || state.purged == Some(id);
    if agrees || behind {
        return Ok(());
    }
    warn!(
        index = id.index,
        "log conflicts with the snapshot; discarding its uncommitted entries (no action is needed)"
    );
    let kept = state.purged.map(|purged| purged.index);
    log.truncate_after(kept).map_err(|error| EnsembleError::Log(error.into()))?;
    log.purge(id);
    Ok(())
}
