//! The last entry that this server has applied, and the log and snapshots from which observers can fetch it.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;

use super::snapshots::SnapshotStore;
use crate::{
    blocking::ClosedOnPool,
    storage::{EntryId, Log},
};

/// Publishes the last applied entry. The task that applies entries updates it.
#[derive(Debug)]
pub(crate) struct AppliedLog {
    /// The log and the snapshots. They are replaced when an observer discards its data and starts over.
    files: Mutex<(Log, Arc<SnapshotStore>)>,
    reached: watch::Sender<Option<Reached>>,
}

/// An applied entry, and the digest of the tree after it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reached {
    pub(crate) id: EntryId,
    pub(crate) digest: u64,
}

impl AppliedLog {
    pub(crate) fn new(log: Log, snapshots: Arc<SnapshotStore>) -> Self {
        Self { files: Mutex::new((log, snapshots)), reached: watch::Sender::default() }
    }

    pub(crate) fn log(&self) -> Log {
        self.files.lock().0.clone()
    }

    pub(crate) fn snapshots(&self) -> Arc<SnapshotStore> {
        self.files.lock().1.clone()
    }

    /// Switches to a new log and snapshot store, and resets the last applied entry.
    pub(crate) fn replace(&self, log: Log, snapshots: Arc<SnapshotStore>) {
        self.reached.send_replace(None);
        drop(ClosedOnPool::new(std::mem::replace(&mut *self.files.lock(), (log, snapshots))));
    }

    pub(crate) fn reach(&self, id: EntryId, digest: u64) {
        self.reached.send_replace(Some(Reached { id, digest }));
    }

    pub(crate) fn reached(&self) -> watch::Receiver<Option<Reached>> {
        self.reached.subscribe()
    }
}
