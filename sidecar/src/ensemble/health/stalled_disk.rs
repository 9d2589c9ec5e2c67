//! Logs when this member's disk stalls, and moves leadership and clients away from it.
//!
//! A leader commits without its own disk while the other voters form a quorum, but only until its log's queue is full.
//! If they form no quorum, it stays: it can still renew sessions, whereas an election would wait for the disks.
//!
//! Any change of leader blocks Raft until the disk has stored a vote. No session can be renewed here meanwhile, so the
//! clients are disconnected while they still have time to move.

use std::{sync::Arc, time::Duration};

use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};

use super::status::{STALLED_AFTER, StatusView};
use crate::{
    clock::sleep_with_others, ensemble::leader::transfer::LeadershipTransfer, replica::QueueEnd, status::Role,
};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The task that reacts to a stall of this member's disk.
pub(crate) struct StalledDiskMonitor {
    pub(crate) view: Arc<StatusView>,
    pub(crate) hand_over: LeadershipTransfer,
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
            let last_index = self.view.status().last_log_index;
            sleep_with_others(CHECK_INTERVAL).await;
            self.step_down_if_committed(last_index).await;
        }
        info!(%member, %dir, "disk is no longer stalled");
    }

    /// Transfers leadership if the others have committed `index`. Their reports alone could be out of date.
    async fn step_down_if_committed(&self, index: u64) {
        let status = self.view.status();
        let others_commit = status.may_fail.is_some() && status.commit_index >= index;
        if status.role != Role::Leader || !others_commit || !self.view.is_disk_stalled() {
            return;
        }
        // A successful transfer also times out, because this member cannot store its vote for the successor.
        if let Err(error) = self.hand_over.run(None).await
            && !self.view.is_blocked_by_disk()
        {
            warn!(%error, "failed to transfer leadership away from this member, whose disk is stalled; retrying");
            // Back off, because every attempt holds up proposals.
            tokio::time::sleep(self.view.timing.lag_checked_every()).await;
        }
    }
}
