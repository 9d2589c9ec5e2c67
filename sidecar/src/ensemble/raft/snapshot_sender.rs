//! Sends snapshots from the leader to a follower that needs entries which have been purged.
//!
//! Each attempt transfers the whole file, so a rejected snapshot (a full disk or a damaged file) is
//! retried with a growing delay. An unreachable follower is retried at the usual rate.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use quorate_common::Backoff;
use quorate_proto::peer;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tracing::{info, warn};

use crate::{
    blocking::spawn_blocking,
    ensemble::{
        codec::{self, types::Vote},
        error::SnapshotStoreError,
        peers::link::{LinkError, PeerLink},
        store::{
            snapshot_writer::PARTS_MAX,
            snapshots::{SnapshotRequest, SnapshotStore, StoredSnapshot},
        },
    },
    storage::SnapshotError,
};

/// The delays after failed transfers.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(10));

/// Sends snapshots to one follower.
#[derive(Debug)]
pub(crate) struct SnapshotSender {
    snapshot_store: Arc<SnapshotStore>,
    /// Requests a new snapshot from the compactor.
    requests: mpsc::Sender<SnapshotRequest>,
    /// The number of failed transfers since the follower was last unreachable.
    failures: u32,
}

impl SnapshotSender {
    pub(crate) fn new(snapshot_store: Arc<SnapshotStore>, requests: mpsc::Sender<SnapshotRequest>) -> Self {
        Self { snapshot_store, requests, failures: 0 }
    }

    /// Sends a snapshot. If the transfer fails, this waits for the backoff delay before it returns.
    ///
    /// # Cancel safety
    /// Cancel safe: the follower discards an incomplete snapshot.
    pub(crate) async fn send(
        &mut self,
        link: &PeerLink,
        vote: &Vote,
        snapshot: StoredSnapshot,
    ) -> Result<peer::SnapshotReply, LinkError> {
        let disk_id = link.replication_disk_id().await.inspect_err(|_away| self.failures = 0)?;
        let sent = self.send_all(link, disk_id, vote, snapshot).await;
        if let Err(error) = &sent {
            let pause = BACKOFF.delay(self.failures);
            self.failures = self.failures.saturating_add(1);
            warn!(peer = %link.peer(), %error, ?pause, "failed to send snapshot to peer; retrying after a pause");
            tokio::time::sleep(pause).await;
        }
        sent
    }

    /// Streams the snapshot's header, followed by the chunks of its file.
    async fn send_all(
        &self,
        link: &PeerLink,
        disk_id: u64,
        vote: &Vote,
        snapshot: StoredSnapshot,
    ) -> Result<peer::SnapshotReply, LinkError> {
        info!(peer = %link.peer(), index = snapshot.index(), bytes = snapshot.bytes, "sending snapshot");
        // A full channel pauses reading the file.
        let (parts, queue) = mpsc::channel(PARTS_MAX);
        let head = peer::SnapshotHead { vote: Some(codec::vote_to_proto(vote)), meta: Some(snapshot.to_proto()) };
        let snapshot_store = self.snapshot_store.clone();
        let reading = spawn_blocking(move || {
            let read = read(&snapshot_store, &snapshot, head, &parts);
            if matches!(read, Err(SnapshotStoreError::File(SnapshotError::Damaged { .. }))) {
                // Quarantine the damaged file, so that compaction keeps an older, intact snapshot.
                snapshot_store.quarantine(&snapshot);
            }
            read
        });
        let request = link.request(ReceiverStream::new(queue), disk_id);
        let reply = link
            .for_snapshot(self.failures)
            .install_snapshot(request)
            .await
            .map_err(|status| link.failed("snapshot", status));
        match reading.await {
            Ok(Ok(())) => {}
            // This is a local failure. The peer received fewer bytes than the header stated, and discards them.
            Ok(Err(error)) => {
                warn!(%error, "failed to read the snapshot for sending; writing a new one (check the disk)");
                self.request_new_snapshot();
            }
            Err(panicked) => warn!(%panicked, "snapshot reader task panicked; report this as a bug"),
        }
        Ok(reply?.into_inner())
    }

    fn request_new_snapshot(&self) {
        let (request, _) = oneshot::channel();
        // A full queue means that a snapshot has already been requested.
        let _ = self.requests.try_send(request);
    }
}

fn read(
    snapshot_store: &SnapshotStore,
    snapshot: &StoredSnapshot,
    head: peer::SnapshotHead,
    parts: &mpsc::Sender<peer::SnapshotPart>,
) -> Result<(), SnapshotStoreError> {
    let mut reader = snapshot_store.open(snapshot)?;
    let head = peer::SnapshotPart { head: Some(head), data: Bytes::new() };
    // The send fails only if the RPC has ended, and the RPC reports the cause.
    let mut open = parts.blocking_send(head).is_ok();
    while let (true, Some(data)) = (open, reader.next_chunk()?) {
        open = parts.blocking_send(peer::SnapshotPart { head: None, data }).is_ok();
    }
    Ok(())
}
