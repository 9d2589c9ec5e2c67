//! Continues this member's proposal stream with a later incarnation after it was retired.
//!
//! That mostly follows the registration of another disk for the member: a disk that returns may propose before it is
//! registered again, and a member's address may briefly lead to another process.

use std::sync::Arc;

use tokio_util::sync::CancellationToken;
use tracing::info;

use crate::{
    blocking::spawn_blocking,
    ensemble::{
        codec::incarnation::incarnation, error::Failure, identity::MemberIdentity,
        pending::proposal_stream::ProposalStream,
    },
    storage::DataDir,
};

/// The task that records each new incarnation on disk.
pub(crate) struct StreamRestarter {
    pub(crate) proposals: Arc<ProposalStream>,
    pub(crate) identity: Arc<MemberIdentity>,
    pub(crate) dir: Arc<DataDir>,
    pub(crate) failure: Arc<Failure>,
}

impl StreamRestarter {
    /// Runs until stopped.
    pub(crate) async fn run(self, stop: CancellationToken) {
        while stop.run_until_cancelled(self.proposals.retired()).await.is_some() {
            let dir = self.dir.clone();
            // Persist the new incarnation before using it, so that no later start can reuse it.
            let incarnation =
                match spawn_blocking(move || dir.next_incarnation()).await.expect("the task does not panic") {
                    Ok(start) => incarnation(self.identity.disk_id(), start),
                    Err(error) => return self.failure.fail(error.into()),
                };
            info!(member = %self.identity.member(), "moving the pending proposals to a new stream");
            self.identity.set_incarnation(incarnation);
            self.proposals.start_over(incarnation);
        }
    }
}
