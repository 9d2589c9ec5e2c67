//! Decides when a snapshot is due, writes it while entries are applied, and purges the log.
//!
//! A snapshot is due when the log has grown by more than both a minimum and the size of the last snapshot, plus a
//! random share so that members do not write theirs at the same time. An idle member writes one at half that size,
//! because it disturbs no client and a snapshot loads faster than the log replays. While the log is in use, a snapshot
//! gets a quarter of the disk's time ([`DiskRateLimiter`]).
//!
//! The log is kept from the previous snapshot on, for lagging members and in case the new snapshot is damaged. A member
//! that lags further receives the snapshot, even while it is reading the log: openraft purges nothing that an open
//! stream may still need, so the network closes that stream.
//!
//! A failed snapshot is retried later and does not stop the member. If the disk has no space for another one, all but
//! the newest are deleted. Below the disk's reserve, the log before the newest snapshot is purged too, and a snapshot
//! is due as soon as it is smaller than the log that it replaces.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::state_machine::Raft;
use crate::{
    blocking::spawn_blocking,
    clock::{Clock, sleep_with_others},
    ensemble::store::{
        rate_limiter::DiskRateLimiter,
        snapshot_writer::walk,
        snapshots::{SnapshotRequest, SnapshotStore, SnapshotWriteError, StoredSnapshot},
    },
    replica::Replica,
    storage::{DiskSpace, Log},
    telemetry::metrics::EnsembleMetrics,
};

/// The log grows by at least this much between snapshots.
pub(crate) const SNAPSHOT_LOG_BYTES_MIN: u64 = 64 << 20;

/// A generous estimate of the snapshot bytes per node or session, excluding its path and data.
const RECORD_BYTES: u64 = 128;

/// How often the log's size is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// On a disk below its reserve, a snapshot must free at least this much log, which is one default segment.
const LOW_GAIN_BYTES_MIN: u64 = 16 << 20;

/// A member counts as idle if its log grows by at most this much between two checks.
const QUIET_BYTES_MAX: u64 = 64 << 10;

/// The delay before a failed snapshot is retried.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// The timeout for openraft to record a finished snapshot.
const RECORD_TIMEOUT: Duration = Duration::from_secs(60);

/// Writes snapshots and purges the log.
pub(crate) struct Compactor {
    pub(crate) raft: Raft,
    pub(crate) replica: Arc<Replica>,
    pub(crate) snapshot_store: Arc<SnapshotStore>,
    pub(crate) space: DiskSpace,
    pub(crate) log: Log,
    pub(crate) log_bytes_min: u64,
    pub(crate) metrics: EnsembleMetrics,
    pub(crate) requests: mpsc::Receiver<SnapshotRequest>,
}

impl Compactor {
    /// Runs until stopped.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        let mut share = rand::random::<f64>();
        let mut pause = Duration::ZERO;
        // Start from the current size, so that a member that has just started counts as idle.
        let mut grown = self.grown();
        loop {
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                Some(request) = self.requests.recv() => {
                    let written = self.snapshot(&stop).await;
                    // The requester may have been cancelled.
                    let _ = request.send(written);
                }
                () = async {
                    tokio::time::sleep(pause).await;
                    sleep_with_others(CHECK_INTERVAL).await;
                } => {
                    pause = Duration::ZERO;
                    let grown_then = std::mem::replace(&mut grown, self.grown());
                    let quiet = grown.saturating_sub(grown_then) <= QUIET_BYTES_MAX;
                    let low = self.space.last().is_some_and(|space| space.low);
                    if low {
                        self.purge_before_newest().await;
                    }
                    if self.is_due(grown, quiet, share) || low && grown > self.bytes_expected().max(LOW_GAIN_BYTES_MIN) {
                        share = rand::random();
                        if let Err(error) = self.snapshot(&stop).await
                            && !stop.is_cancelled()
                        {
                            warn!(%error, "failed to write a snapshot; retrying");
                            pause = RETRY_AFTER;
                        }
                    }
                }
            }
        }
    }

    /// The log growth that triggers a snapshot, which is also the amount of log that is retained before one.
    fn allowance(&self) -> u64 {
        self.snapshot_store.current().map_or(0, |snapshot| snapshot.bytes).max(self.log_bytes_min)
    }

    /// The size of the applied log entries since the last snapshot, which a new snapshot would replace.
    fn grown(&self) -> u64 {
        let applied = self.replica.applied().borrow().log_index;
        let last = self.snapshot_store.current().map(|snapshot| snapshot.index());
        self.log.bytes_after(last).saturating_sub(self.log.bytes_after(Some(applied)))
    }

    fn is_due(&self, grown: u64, quiet: bool, share: f64) -> bool {
        let allowance = self.allowance();
        if quiet {
            return grown > allowance / 2;
        }
        // Add a random offset of up to a quarter.
        let offset = (allowance as f64 / 4.0 * share) as u64;
        grown > allowance + offset
    }

    /// Estimates the size of a snapshot taken now. The stored outcomes of client writes are not counted.
    fn bytes_expected(&self) -> u64 {
        // Use the smaller of two upper bounds: the tree's size, and the last snapshot plus the log since then.
        let (bytes, records) = self.replica.read(|tree| (tree.node_bytes(), tree.node_count() + tree.session_count()));
        let last = self.snapshot_store.current().map_or(0, |last| last.bytes);
        (bytes + RECORD_BYTES * records as u64).min(last + self.grown())
    }

    async fn snapshot(&self, stop: &CancellationToken) -> Result<StoredSnapshot, SnapshotWriteError> {
        let began = Clock::now();
        let (snapshot, longest_hold) = self.write(stop).await?;
        self.metrics.snapshot_written(Clock::now().since(began), longest_hold);
        self.snapshot_store.prepare(snapshot.clone());
        let noted = async {
            self.raft.trigger().snapshot().await.ok()?;
            let mut metrics = self.raft.metrics();
            while metrics.borrow_watched().snapshot.is_none_or(|noted| noted.index < snapshot.index()) {
                metrics.changed().await.ok()?;
            }
            Some(())
        };
        tokio::select! {
            biased;
            () = stop.cancelled() => return Err(SnapshotWriteError::Stopped),
            noted = tokio::time::timeout(RECORD_TIMEOUT, noted) => {
                let Ok(noted) = noted else {
                    let cause = format!("Raft did not record it at entry {} within {RECORD_TIMEOUT:?}", snapshot.index());
                    return Err(SnapshotWriteError::Aborted(cause));
                };
                if noted.is_none() {
                    return Err(SnapshotWriteError::Aborted("Raft has stopped".into()));
                }
            }
        }
        let longest_hold_us = longest_hold.as_micros();
        info!(index = snapshot.index(), zxid = %snapshot.zxid, bytes = snapshot.bytes, longest_hold_us, "snapshot written");
        self.purge(snapshot.index()).await;
        Ok(snapshot)
    }

    /// Writes a snapshot. Also returns the longest time for which it held the replica's lock.
    async fn write(&self, stop: &CancellationToken) -> Result<(StoredSnapshot, Duration), SnapshotWriteError> {
        let installs = self.snapshot_store.installs.load(Ordering::Acquire);
        let point = self.raft.with_state_machine(|machine| {
            let point = machine.freeze();
            Box::pin(std::future::ready(point))
        });
        let point = point.await.map_err(|_fatal| SnapshotWriteError::Aborted("Raft has stopped".into()))?;
        let point = point.ok_or(SnapshotWriteError::Nothing)?;
        let snapshot_store = self.snapshot_store.clone();
        let replica = self.replica.clone();
        let bytes_max = self.bytes_expected();
        let space = self.space.clone();
        let log = self.log.clone();
        let pace = DiskRateLimiter::new(move || log.state().last.map(|last| last.index), stop.clone());
        let walk = move || {
            let is_same_tree = || snapshot_store.installs.load(Ordering::Acquire) == installs;
            let room = snapshot_store.make_room(bytes_max, &space).map_err(SnapshotWriteError::from);
            let written = room.and_then(|()| walk(&snapshot_store, &replica, point, pace, is_same_tree));
            if written.is_err() {
                replica.with_tree_mut(quorate_tree::Tree::thaw);
            }
            written
        };
        spawn_blocking(walk).await.map_err(|panicked| SnapshotWriteError::Aborted(panicked.to_string()))?
    }

    /// Purges the log after a snapshot at `index`. Keeps one allowance, or up to two to reach the previous snapshot.
    async fn purge(&self, index: u64) {
        let snapshot_store = self.snapshot_store.clone();
        let before = spawn_blocking(move || snapshot_store.index_before(index)).await.ok().flatten();
        let allowance = self.allowance();
        let after = self.log.bytes_after(Some(index));
        let kept_behind = |from: u64| self.log.bytes_after(Some(from)).saturating_sub(after);
        // Binary search for the smallest purge index that retains at most one allowance.
        let mut low = self.log.state().purged.map_or(0, |purged| purged.index);
        let mut high = index;
        while low < high {
            let middle = low + (high - low) / 2;
            if kept_behind(middle) <= allowance { high = middle } else { low = middle + 1 }
        }
        if let Some(before) = before.filter(|before| *before < high && kept_behind(*before) <= 2 * allowance) {
            high = before;
        }
        self.purge_to(high).await;
    }

    /// Purges all entries that the newest snapshot on disk includes.
    async fn purge_before_newest(&self) {
        let Some(known) = self.snapshot_store.current().map(|snapshot| snapshot.index()) else { return };
        // The current snapshot may have been quarantined, in which case the log after the previous one is needed.
        let snapshot_store = self.snapshot_store.clone();
        let whole = spawn_blocking(move || snapshot_store.index_before(known + 1)).await.ok().flatten();
        let purged = self.log.state().purged.map_or(0, |purged| purged.index);
        if let Some(index) = whole.filter(|index| *index > purged) {
            self.purge_to(index).await;
        }
    }

    async fn purge_to(&self, index: u64) {
        if let Err(fatal) = self.raft.trigger().purge_log(index).await {
            return warn!(%fatal, "failed to compact the log; Raft has stopped, so check the log for a fatal error");
        }
        self.snapshot_store.mark_purged_up_to(index);
    }
}
