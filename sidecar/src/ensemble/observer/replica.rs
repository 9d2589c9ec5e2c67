//! An observer's replica, together with the log and snapshots from which it is rebuilt after a restart.

use std::{path::Path, sync::Arc};

use bytes::Bytes;
use openraft::EntryPayload;
use quorate_tree::{Limits, MemberId, Tree};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::cache::Cache;
use crate::{
    advice::Diagnostic,
    blocking::{BlockingTask, spawn_blocking},
    ensemble::{
        codec::{
            self,
            command::decode_batch,
            types::{BatchBytes, Entry, TypedMembership},
        },
        error::EnsembleError,
        identity::list,
        pending::proposal_stream::{NOT_ENROLLED, ProposalStream},
        store::{
            rate_limiter::DiskRateLimiter,
            snapshot_writer,
            snapshots::{SnapshotPoint, SnapshotWriteError, StoredSnapshot},
        },
        topology::upstream::UpstreamView,
    },
    injection::is_injected,
    replica::Replica,
    storage::{EntryId, LogEntry},
};

/// The size of one log read during startup.
const READ_BYTES_MAX: usize = 1 << 20;

/// An observer's replica and its position in the log. None of its methods is cancel safe.
pub(super) struct ObserverReplica {
    pub(super) cache: Cache,
    pub(super) last: Option<EntryId>,
    membership: TypedMembership,
    replica: Arc<Replica>,
    proposals: Arc<ProposalStream>,
    view: Arc<UpstreamView>,
}

impl ObserverReplica {
    /// Loads the replica from the data directory. A damaged directory is quarantined and replaced by an empty one.
    pub(super) async fn open(
        path: &Path,
        replica: Arc<Replica>,
        proposals: Arc<ProposalStream>,
        view: Arc<UpstreamView>,
    ) -> Result<Self, EnsembleError> {
        let limits = replica.read(|tree| *tree.limits());
        let cache = match Cache::open(path, limits).await {
            Err(error) if error.is_damage() && Cache::is_disposable(path).await => {
                empty_cache(path, limits, &Diagnostic::from(&error).cause, &view).await?
            }
            opened => opened?,
        };
        let mut local = Self { cache, last: None, membership: TypedMembership::default(), replica, proposals, view };
        match local.load().await {
            Err(error) if error.is_damage() => local.start_over(&Diagnostic::from(&error).cause).await,
            loaded => loaded.map(|()| local),
        }
    }

    async fn load(&mut self) -> Result<(), EnsembleError> {
        let snapshots = self.cache.snapshots.clone();
        let log = self.cache.log.clone();
        if let Some((snapshot, tree)) = spawn_blocking(move || snapshots.load_newest(&log)).await?? {
            self.install(snapshot, tree).await?;
        }
        loop {
            let stored =
                self.cache.log.read(self.next_index()..u64::MAX, READ_BYTES_MAX).await.map_err(EnsembleError::Log)?;
            if stored.is_empty() {
                return self.note_members().await;
            }
            for LogEntry { id, payload } in stored {
                self.apply(codec::decode_entry(payload).map_err(|error| unreadable(id, error))?).await?;
            }
        }
    }

    /// Resets the replica to empty, and quarantines the directory's contents, replacing any previous quarantine.
    pub(super) async fn start_over(self, reason: &str) -> Result<Self, EnsembleError> {
        let limits = self.replica.read(|tree| *tree.limits());
        self.replace(Tree::new(limits), 0).await?;
        let cache = empty_cache(&self.cache.close().await, limits, reason, &self.view).await?;
        Ok(Self { cache, last: None, membership: TypedMembership::default(), ..self })
    }

    pub(super) fn next_index(&self) -> u64 {
        self.last.map_or(0, |last| last.index + 1)
    }

    /// Appends and applies the next entries, each of which is given with its encoding.
    pub(super) async fn extend(&mut self, entries: Vec<(Entry, Bytes)>) -> Result<(), EnsembleError> {
        if entries.is_empty() {
            return Ok(());
        }
        let stored = entries.iter().map(|(entry, payload)| LogEntry { id: id_of(entry), payload: payload.clone() });
        // No callback is needed, because the follower task stops the observer if the log fails.
        let appended = self.cache.log.append(stored.collect(), |_written| ()).await;
        appended.map_err(|error| EnsembleError::Log(error.into()))?;
        let before = self.version_of_members();
        for (entry, _) in entries {
            self.apply(entry).await?;
        }
        let number = self.proposals.incarnation();
        if number != NOT_ENROLLED && self.replica.read(|tree| tree.next_in_lane(MemberId::OBSERVER, number)).is_none() {
            // The tree has closed the stream, so the pending proposals will never be applied in it. Re-enroll them.
            self.proposals.renumber(NOT_ENROLLED);
        }
        if before == self.version_of_members() { Ok(()) } else { self.note_members().await }
    }

    async fn apply(&mut self, entry: Entry) -> Result<(), EnsembleError> {
        let id = id_of(&entry);
        let commands = match entry.payload {
            EntryPayload::Blank => Vec::new(),
            EntryPayload::Membership(membership) => {
                self.membership = TypedMembership::new(Some(entry.log_id), membership);
                Vec::new()
            }
            EntryPayload::Normal(BatchBytes(batch)) => {
                decode_batch(batch).map_err(|error| unreadable(id, error))?.commands
            }
        };
        let mut left = &commands[..];
        if is_injected("skip-an-entry-in-an-observer") && id.index == 60 && self.view.quarantine.lock().is_none() {
            left = &[];
        }
        loop {
            left = &left[self.replica.apply(id.index, left, &mut |of| self.proposals.take(of)).applied..];
            if left.is_empty() {
                break;
            }
            tokio::task::yield_now().await;
        }
        self.last = Some(id);
        tokio::task::coop::consume_budget().await;
        Ok(())
    }

    /// Replaces the replica with `tree`, which was loaded from a snapshot that is on disk.
    pub(super) async fn install(&mut self, snapshot: StoredSnapshot, tree: Tree) -> Result<(), EnsembleError> {
        let id = snapshot.id();
        self.replace(tree, id.index).await?;
        if self.cache.log.term(id.index).is_none() {
            self.cache.log.purge(id);
        }
        self.last = Some(id);
        self.membership = snapshot.meta.last_membership.clone();
        self.cache.snapshots.install(snapshot);
        self.note_members().await
    }

    async fn replace(&self, tree: Tree, index: u64) -> Result<(), EnsembleError> {
        let replica = self.replica.clone();
        spawn_blocking(move || replica.install(tree, index)).await?;
        self.proposals.abandon();
        Ok(())
    }

    fn version_of_members(&self) -> impl PartialEq + use<> {
        let of_tree = self.replica.read(|tree| (tree.ensemble_id(), tree.roster().map(|desired| desired.zxid)));
        (*self.membership.log_id(), of_tree)
    }

    /// Publishes the member list for the status, and saves it so that `quorate recover` can contact the members.
    async fn note_members(&self) -> Result<(), EnsembleError> {
        let (ensemble_id, desired) = self.replica.read(|tree| (tree.ensemble_id(), tree.roster().cloned()));
        let members = self.view.set_members(self.membership.membership(), desired);
        let (Some(ensemble_id), dir) = (ensemble_id, self.cache.dir.clone()) else { return Ok(()) };
        Ok(spawn_blocking(move || dir.set_joined(ensemble_id, &list::text(&members))).await??)
    }

    /// Whether the log since the last snapshot is larger than both `bytes_min` and that snapshot.
    pub(super) fn has_grown(&self, bytes_min: u64) -> bool {
        let (index, bytes) = self.cache.snapshots.current().map(|last| (last.index(), last.bytes)).unzip();
        self.cache.log.bytes_after(index) > bytes.unwrap_or_default().max(bytes_min)
    }

    /// Starts writing a snapshot of the current state. Entries may be applied meanwhile, but no snapshot installed.
    pub(super) fn write_snapshot(
        &self,
        stop: CancellationToken,
    ) -> BlockingTask<Result<StoredSnapshot, SnapshotWriteError>> {
        let point = self.last.map(|last| {
            let (zxid, digest) = self.replica.with_tree_mut(|tree| {
                tree.freeze();
                (tree.zxid(), tree.digest())
            });
            SnapshotPoint {
                applied: codec::log_id_of(last.term, last.index),
                membership: self.membership.clone(),
                zxid,
                digest,
            }
        });
        let replica = self.replica.clone();
        let snapshots = self.cache.snapshots.clone();
        let space = self.cache.space.clone();
        spawn_blocking(move || {
            let point = point.ok_or(SnapshotWriteError::Nothing)?;
            // Do not throttle, because no client waits for this log to be flushed.
            let pace = DiskRateLimiter::new(|| None, stop);
            let room = snapshots.make_room(replica.read(Tree::node_bytes), &space).map_err(SnapshotWriteError::from);
            let written = room.and_then(|()| snapshot_writer::walk(&snapshots, &replica, point, pace, || true));
            replica.with_tree_mut(Tree::thaw);
            written.map(|(snapshot, _)| snapshot)
        })
    }

    /// Installs a new snapshot, and purges the log only up to the previous one, for lagging downstream observers.
    pub(super) async fn snapshot_written(&self, snapshot: StoredSnapshot) {
        info!(index = snapshot.index(), zxid = %snapshot.zxid, bytes = snapshot.bytes, "snapshot written");
        let before = self.cache.snapshots.current();
        self.cache.snapshots.install(snapshot);
        if let Some(before) = before {
            self.cache.log.purge(before.id());
        }
    }
}

async fn empty_cache(path: &Path, limits: Limits, reason: &str, view: &UpstreamView) -> Result<Cache, EnsembleError> {
    let (cache, kept) = Cache::open_empty(path, limits, reason).await?;
    warn!(reason, kept = %kept.display(), "quarantined this observer's replica; fetching a new one");
    *view.quarantine.lock() = Some(kept);
    Ok(cache)
}

fn id_of(entry: &Entry) -> EntryId {
    EntryId { index: entry.log_id.index, term: entry.log_id.leader_id.term }
}

fn unreadable(id: EntryId, error: impl std::error::Error) -> EnsembleError {
    EnsembleError::Log(codec::undecodable(id.index, error))
}
