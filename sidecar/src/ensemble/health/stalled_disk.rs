//! Logs when this member's disk stalls, and moves clients away from it.
//!
//! Any change of leader blocks Raft until the disk has stored a vote. No session can be renewed here meanwhile, so the
//! clients are disconnected while they still have time to move.
//!
//! Under the same leader, the member serves from memory until 8 MiB of writes wait for its disk. Once it stops serving,
//! it disconnects its clients within half of their session timeout, or within a second after a change of leader. Its
//! liveness probe fails after 30 s.

use std::{sync::Arc, time::Duration};

use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};

use super::status::{STALLED_AFTER, StatusView};
use crate::{clock::sleep_with_others, replica::QueueEnd};

pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The task that reacts to a stall of this member's disk.
pub(crate) struct StalledDiskMonitor {
    pub(crate) view: Arc<StatusView>,
}

impl StalledDiskMonitor {
    /// Runs until stopped.
    pub(crate) async fn run(self, stop: CancellationToken) {
        let monitor = async {
            loop {
                sleep_with_others(CHECK_INTERVAL).await;
                if self.view.is_disk_stalled() {
                    self.handle_stall().await;
                }
            }
        };
        stop.run_until_cancelled(monitor).await;
    }

    /// Returns when the disk has recovered.
    async fn handle_stall(&self) {
        let member = self.view.identity.member();
        let dir = self.view.free_space.dir().display();
        error!(
            %member, %dir, pending_s = STALLED_AFTER.as_secs(),
            "disk is stalled; this member counts as failed until its write completes, so check the volume and stop no \
             other member"
        );
        let mut has_disconnected = false;
        while self.view.is_disk_stalled() {
            if !has_disconnected && self.view.is_blocked_by_disk() {
                warn!(%member, "cannot follow the new leader until the disk recovers; disconnecting all clients");
                self.view.replica.close_queues(QueueEnd::DiskStalled);
                has_disconnected = true;
            }
            sleep_with_others(CHECK_INTERVAL).await;
        }
        info!(%member, %dir, "disk is no longer stalled");
    }
}
