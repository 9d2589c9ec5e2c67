//! Rebuilds the state of a stopped member from its newest intact snapshot and its whole log.
//!
//! Entries that are not known to be committed are applied too, because clients may have seen them acknowledged.

use futures_util::StreamExt as _;
use openraft::{EntryPayload, RaftLogReader as _};
use quorate_tree::{Limits, Tree};
use tracing::warn;

use super::{BackupError, file};
use crate::{
    ensemble::{
        codec::{
            command::decode_batch,
            types::{BatchBytes, Entry},
            undecodable,
        },
        error::{EnsembleError, SnapshotStoreError},
        identity::{
            known::addresses_of,
            list::{self, Addresses},
        },
        store::log::LogStore,
    },
    storage::{EntryId, Log, StoppedDir},
};

/// The state after the last log entry.
pub(super) struct LastState {
    pub(super) tree: Tree,
    pub(super) last: EntryId,
    /// The leader's timestamp of the last command.
    pub(super) at_ms: i64,
    /// The voters at that point, or the initial members if the membership was never changed.
    pub(super) members: Addresses,
}

/// Replays the snapshot and the log without modifying the directory. Blocks on disk I/O between yields.
pub(super) async fn load(dir: &StoppedDir) -> Result<LastState, BackupError> {
    let log = dir.open_log_read_only().map_err(EnsembleError::from)?;
    let purged = log.as_ref().and_then(|log| log.state().purged);
    let (mut tree, mut last, in_snapshot) = match newest_snapshot(dir, purged).await? {
        Some(Loaded { tree, id, members }) => (tree, Some(id), members),
        None => (Tree::new(Limits::DEFAULT), None, Addresses::new()),
    };
    let mut at_ms = tree.last_written_ms();
    let mut voters = None;
    if let Some(log) = log.filter(|log| continues_snapshot(log, last)) {
        let from = last.map_or(0, |last| last.index + 1);
        last = log.state().last.filter(|end| last.is_none_or(|last| last.index < end.index)).or(last);
        let mut log = LogStore::new(log);
        let mut entries = log.entries_stream(from..).await;
        while let Some(entry) = entries.next().await {
            let Entry { log_id, payload } = entry.map_err(EnsembleError::Log)?;
            if let EntryPayload::Membership(membership) = &payload {
                let all = voters.insert(addresses_of(membership));
                all.retain(|member, _| membership.voter_ids().any(|voter| voter == u64::from(member.0)));
            }
            if let EntryPayload::Normal(BatchBytes(batch)) = payload {
                let batch =
                    decode_batch(batch).map_err(|error| EnsembleError::Log(undecodable(log_id.index, error)))?;
                for command in &batch.commands {
                    tree.apply(command);
                    at_ms = command.stamp_ms;
                }
            }
            tokio::task::yield_now().await;
        }
    }
    let last = last.ok_or_else(|| {
        BackupError::Refused(format!(
            "cannot recover from data directory {}: it contains no snapshot or log entries; recover from another \
             member or restore a backup",
            dir.path().display()
        ))
    })?;
    let members = match tree.roster() {
        Some(desired) => voters.unwrap_or_else(|| desired.members.clone()),
        None if dir.identity().joined => list::parse(&dir.identity().list).unwrap_or_default(),
        // The identity file has no member list until the disk has joined.
        None => voters.unwrap_or(in_snapshot),
    };
    Ok(LastState { tree, last, at_ms, members })
}

/// Whether the log continues the snapshot. A log that conflicts with it contains no further committed entries.
fn continues_snapshot(log: &Log, snapshot: Option<EntryId>) -> bool {
    snapshot.is_none_or(|id| log.term(id.index) == Some(id.term) || log.state().purged == Some(id))
}

/// The contents of a loaded snapshot.
struct Loaded {
    tree: Tree,
    id: EntryId,
    members: Addresses,
}

async fn newest_snapshot(dir: &StoppedDir, purged: Option<EntryId>) -> Result<Option<Loaded>, BackupError> {
    let snapshots = dir.open_snapshots_read_only();
    let ids = snapshots.ids().map_err(SnapshotStoreError::from)?;
    for id in ids.into_iter().take_while(|id| purged.is_none_or(|purged| purged.index <= id.index)) {
        let load = async {
            let reader = snapshots.read(id).map_err(SnapshotStoreError::from)?;
            let (tree, members) = file::load_from(reader).await?;
            Ok(Loaded { tree, id, members })
        };
        match load.await {
            Ok(loaded) => return Ok(Some(loaded)),
            Err(error @ BackupError::Damaged(_)) => warn!(%error, "snapshot is damaged; trying an older one"),
            Err(error) => return Err(error),
        }
    }
    match purged {
        None => Ok(None),
        Some(purged) => Err(EnsembleError::SnapshotLost { dir: snapshots.dir().into(), purged: purged.index }.into()),
    }
}
