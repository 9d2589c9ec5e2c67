//! Ends a member that operators have removed.
//!
//! It hears of that from the others, for the leader feeds it no more as soon as it has no vote. As long as a leader is heard it goes
//! on: who says that it was removed may be behind, and it may have been added again.

use std::{sync::Arc, time::Duration};

use quorate_tree::MemberId;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::{
    clock::{Clock, Moment},
    ensemble::{EnsembleError, Failure, config::Timing, leader::leadership::Contact},
    storage::DataDir,
};

/// So long the others must have said it.
const CERTAIN_AFTER: Duration = Duration::from_secs(3);

/// What is looked at.
pub(crate) struct Removal {
    pub(crate) member: MemberId,
    /// Since when the others say it.
    pub(crate) removed: watch::Receiver<Option<Moment>>,
    pub(crate) contact: watch::Receiver<Contact>,
    pub(crate) dir: Arc<DataDir>,
    pub(crate) timing: Timing,
}

impl Removal {
    /// Runs until this member was removed, or is stopped. Its directory is not used again.
    pub(crate) async fn end_member(mut self, failure: Arc<Failure>, stop: CancellationToken) {
        if stop.run_until_cancelled(self.is_certain()).await.is_none() {
            return;
        }
        let (dir, member) = (self.dir, self.member);
        let marked = tokio::task::spawn_blocking(move || dir.mark_removed()).await;
        if let Ok(Err(error)) = marked {
            warn!(%error, "the data directory could not be marked as that of a removed member");
        }
        failure.fail(EnsembleError::Removed { member });
    }

    async fn is_certain(&mut self) {
        loop {
            // The sender lives as long as this member.
            let Ok(since) = self.removed.wait_for(Option::is_some).await.map(|since| *since) else { return };
            let said_for = since.map_or(Duration::ZERO, |since| Clock::now().since(since));
            if said_for >= CERTAIN_AFTER && !self.contact.borrow().is_held(self.timing) {
                return;
            }
            tokio::time::sleep(CERTAIN_AFTER / 10).await;
        }
    }
}
