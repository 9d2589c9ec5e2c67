//! Sends the entries that are applied here to one observer, as fast as it reads them.
//!
//! Limits: one log position and one frame. The log is not retained for a slow observer, which gets a snapshot instead.

use std::{io, time::Duration};

use futures_util::{Sink, SinkExt, Stream, StreamExt};
use quorate_proto::peer::{self, follow_frame::Content};
use tokio::{
    sync::{Semaphore, oneshot},
    time::{Instant, sleep_until, timeout},
};
use tracing::{info, warn};

use super::pace::Pace;
use crate::{
    blocking::{ClosedOnPool, spawn_blocking},
    ensemble::{
        error::SnapshotStoreError,
        handle::Ensemble,
        store::{applied_log::Reached, snapshots::StoredSnapshot},
        topology::slots::Slot,
    },
    injection::held_at,
    storage::{EntryId, Log},
};

/// A frame carries at most this many bytes of entries, or a single entry.
const FRAME_BYTES_MAX: usize = 256 << 10;

/// The minimum interval between frames, unless the observer is waiting for its own write or read. Without it, every
/// entry would cost one message per observer.
const SPACING: Duration = Duration::from_millis(10);

/// The replication stream to one observer.
pub(super) struct LogSender<'a> {
    pub(super) ensemble: &'a Ensemble,
    pub(super) slot: &'a Slot,
    pub(super) pace: &'a Pace,
    pub(super) snapshot_turns: &'a Semaphore,
}

/// What an observer needs in order to catch up.
#[derive(Debug, PartialEq, Eq)]
enum Need {
    Entries,
    Snapshot,
    /// The observer is ahead of this server.
    Nothing,
    /// The observer's log conflicts with the committed log here, so it must discard its replica.
    Reset,
}

trait Frames: Sink<peer::FollowFrame, Error = io::Error> + Unpin {}

impl<S: Sink<peer::FollowFrame, Error = io::Error> + Unpin> Frames for S {}

impl LogSender<'_> {
    /// Replicates until the connection closes. Cancel safe.
    pub(super) async fn run(
        &self,
        mut requests: impl Stream<Item = io::Result<peer::FollowRequest>> + Unpin,
        mut frames: impl Sink<peer::FollowFrame, Error = io::Error> + Unpin,
    ) -> io::Result<()> {
        let Some(request) = requests.next().await.transpose()? else { return Ok(()) };
        let mut last =
            request.last.map(|last| EntryId { index: last.index, term: last.leader.unwrap_or_default().term });
        let source = &self.ensemble.parts.source;
        let log = source.log();
        let mut reached = source.reached();
        let mut awaited = self.slot.awaited.subscribe();
        loop {
            let Some(goal) = *reached.borrow_and_update() else { return Ok(()) };
            let has_snapshot = || source.snapshots().current().is_some();
            match need(last, goal.id, |index| log.term(index), has_snapshot) {
                Need::Entries => {
                    held_at(self.ensemble.parts.process, "before-entries").await;
                    last = send_entries(&log, last, goal, &mut frames).await?;
                    held_at(self.ensemble.parts.process, "after-entries").await;
                }
                Need::Snapshot => {
                    last = Some(self.send_snapshot(last, &mut frames).await?);
                    held_at(self.ensemble.parts.process, "after-snapshot").await;
                    continue;
                }
                Need::Nothing if self.is_committed(last.map_or(0, |last| last.index)).await? => {}
                Need::Nothing | Need::Reset => {
                    send(&mut frames, Content::OtherHistory(peer::Blank {})).await?;
                    // Wait for the observer to close the connection, which shows that it has read the frame.
                    return requests.next().await.transpose().map(drop);
                }
            }
            let next_at = Instant::now() + SPACING;
            reached.changed().await.map_err(io::Error::other)?;
            let turn = async {
                if Instant::now() < next_at {
                    sleep_until(next_at).await;
                }
                self.pace.turn().await;
                held_at(self.ensemble.parts.process, "at-turn").await;
            };
            tokio::select! {
                biased;
                _ = awaited.wait_for(|awaited| *awaited > goal.id.index) => {}
                () = turn => {}
            }
        }
    }

    /// Whether the ensemble has committed `index`, which is not applied here yet. An observer can be ahead of the whole
    /// ensemble if the same backup was restored twice, because both restores continue with the same term.
    async fn is_committed(&self, index: u64) -> io::Result<bool> {
        let mut applied = self.ensemble.parts.replica.applied();
        let catching_up =
            timeout(self.ensemble.parts.timing.contact_lost(), applied.wait_for(|applied| applied.log_index >= index));
        if catching_up.await.is_ok() {
            return Ok(true);
        }
        Ok(self.ensemble.barrier().await.map_err(io::Error::other)? >= index)
    }

    /// Sends the current snapshot, and returns the id of its last included entry.
    async fn send_snapshot(&self, last: Option<EntryId>, frames: &mut impl Frames) -> io::Result<EntryId> {
        let _turn = self.snapshot_turns.acquire().await.map_err(io::Error::other)?;
        let store = self.ensemble.parts.source.snapshots();
        let is_news = |snapshot: &StoredSnapshot| last.is_none_or(|last| last.index < snapshot.index());
        let snapshot = store
            .current()
            .filter(is_news)
            .ok_or_else(|| io::Error::other("no newer snapshot is available while the log is being replaced"))?;
        let id = snapshot.id();
        info!(index = id.index, bytes = snapshot.bytes, "sending snapshot to observer");
        send(frames, Content::Snapshot(snapshot.to_proto())).await?;
        held_at(self.ensemble.parts.process, "before-snapshot").await;
        let mut reader = spawn_blocking(move || store.open(&snapshot).map(ClosedOnPool::new))
            .await?
            .map_err(|error| self.unreadable(error))?;
        loop {
            held_at(self.ensemble.parts.process, "in-snapshot").await;
            let chunk;
            (chunk, reader) = spawn_blocking(move || (reader.next_chunk(), reader)).await?;
            match chunk.map_err(|error| self.unreadable(error.into()))? {
                Some(chunk) => send(frames, Content::Chunk(chunk)).await?,
                None => return Ok(id),
            }
        }
    }

    fn unreadable(&self, error: SnapshotStoreError) -> io::Error {
        warn!(%error, "failed to read the snapshot for sending; writing a new one (check the disk)");
        // A full queue means that a snapshot has already been requested.
        _ = self.ensemble.parts.snapshot_requests.try_send(oneshot::channel().0);
        error.into()
    }
}

/// Compares an observer's last entry with this log. `term_at` also covers the last purged entry.
fn need(
    last: Option<EntryId>,
    applied: EntryId,
    term_at: impl Fn(u64) -> Option<u64>,
    has_snapshot: impl Fn() -> bool,
) -> Need {
    let Some(last) = last else { return if has_snapshot() { Need::Snapshot } else { Need::Entries } };
    if last == applied {
        return Need::Entries;
    }
    if last.index >= applied.index {
        // The terms of committed entries never decrease.
        return if last.index > applied.index && last.term >= applied.term { Need::Nothing } else { Need::Reset };
    }
    // Right after a snapshot was installed, the log may still have entries that were never committed.
    if term_at(applied.index) != Some(applied.term) {
        return Need::Snapshot;
    }
    match term_at(last.index) {
        Some(term) if term == last.term => Need::Entries,
        Some(_) => Need::Reset,
        None => Need::Snapshot,
    }
}

/// Sends the entries up to `goal`, in at least one frame. Returns the observer's new last entry.
async fn send_entries(
    log: &Log,
    mut last: Option<EntryId>,
    goal: Reached,
    frames: &mut impl Frames,
) -> io::Result<Option<EntryId>> {
    loop {
        let from = last.map_or(0, |last| last.index + 1);
        let entries = log.read(from..goal.id.index + 1, FRAME_BYTES_MAX).await?;
        if from <= goal.id.index && entries.first().is_none_or(|first| first.id.index != from) {
            return Err(io::Error::other("the log was compacted while the observer was reading it"));
        }
        last = entries.last().map(|entry| entry.id).or(last);
        let digest = last.is_some_and(|last| last.index >= goal.id.index).then_some(goal.digest);
        let entries = entries.into_iter().map(|entry| entry.payload).collect();
        send(frames, Content::Committed(peer::Committed { entries, digest })).await?;
        if digest.is_some() {
            return Ok(last);
        }
        // Yield, because a cached log and a fast socket never block, and would starve this member's other tasks.
        tokio::task::yield_now().await;
    }
}

async fn send(frames: &mut impl Frames, content: Content) -> io::Result<()> {
    frames.send(peer::FollowFrame { content: Some(content) }).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_sent_only_to_an_observer_with_a_matching_log() {
        let id = |term, index| EntryId { index, term };
        let log = |index| (10..=20).contains(&index).then_some(2);
        let of = |last, applied| need(Some(last), applied, log, || true);

        assert_eq!(of(id(2, 10), id(2, 20)), Need::Entries);
        assert_eq!(of(id(2, 20), id(2, 20)), Need::Entries);
        assert_eq!(of(id(1, 9), id(2, 20)), Need::Snapshot);
        assert_eq!(of(id(2, 21), id(2, 20)), Need::Nothing);
        for other in [id(1, 15), id(3, 20), id(1, 21)] {
            assert_eq!(of(other, id(2, 20)), Need::Reset, "{other:?}");
        }
        assert_eq!(of(id(2, 15), id(3, 30)), Need::Snapshot, "the log is older than the replica");
    }
}
