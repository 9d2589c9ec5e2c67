//! Restarts this member's proposal stream when the tree has forgotten it.
//!
//! That happens when another disk is registered for the member: a disk that returns may propose before it is registered
//! again, and a registration may be applied after the member has moved to another disk. The tree then expects the first
//! sequence number, and would ignore every pending proposal as following a gap. The member therefore records another
//! start on disk, and continues with that incarnation.

use std::sync::{Arc, atomic::Ordering};

use tokio_util::sync::CancellationToken;
use tracing::info;

use crate::{
    blocking::spawn_blocking,
    ensemble::{
        error::Failure,
        identity::{MemberIdentity, registered_disks::RegisteredDisks},
        pending::proposal_stream::ProposalStream,
        store::{disk::incarnation, snapshots::SnapshotStore},
    },
    injection::is_injected,
    replica::Replica,
    storage::{DataDir, DataDirError},
};

/// Compares the proposal stream with the tree whenever a disk is registered or the initial no-op is applied.
pub(crate) struct StreamRestarter {
    pub(crate) proposals: Arc<ProposalStream>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) identity: Arc<MemberIdentity>,
    pub(crate) disks: Arc<RegisteredDisks>,
    pub(crate) dir: Arc<DataDir>,
    pub(crate) snapshots: Arc<SnapshotStore>,
    pub(crate) failure: Arc<Failure>,
}

/// The state of this member's proposal stream according to the tree.
enum StreamState {
    /// The tree has the stream of another disk or of a later incarnation. The stale disk check handles this.
    Another,
    /// The tree expects a sequence number that it had already applied.
    Forgotten,
    /// The tree knows the stream. `registered` is whether this member's disk is the registered one.
    Known { registered: bool },
}

impl StreamRestarter {
    /// Runs until stopped.
    pub(crate) async fn run(self, stop: CancellationToken) {
        let mut installs = 0;
        loop {
            let just_registered = tokio::select! {
                biased;
                () = stop.cancelled() => return,
                () = self.disks.changed() => true,
                () = self.proposals.begun() => false,
            };
            if let Err(error) = self.follow(just_registered, &mut installs).await {
                return self.failure.fail(error.into());
            }
        }
    }

    /// Acts on the stream's state. `installs` is the number of installed snapshots when the current stream started.
    async fn follow(&self, just_registered: bool, installs: &mut u64) -> Result<(), DataDirError> {
        match self.stream_state() {
            StreamState::Another => {}
            StreamState::Known { registered } => {
                if registered {
                    self.proposals.registered(just_registered);
                }
            }
            StreamState::Forgotten => {
                let dir = self.dir.clone();
                // Persist the new incarnation before using it, so that no later start can reuse it.
                let start = spawn_blocking(move || dir.next_incarnation()).await;
                let incarnation = incarnation(self.identity.disk_id(), start.expect("the task does not panic")?);
                info!(
                    member = %self.identity.member(),
                    "this member's previous disk was replaced; resending pending proposals"
                );
                let now = self.snapshots.installs.load(Ordering::Acquire);
                if std::mem::replace(installs, now) != now {
                    // A snapshot may include proposals from before the tree forgot the stream, so do not resend them.
                    self.proposals.forget_sent();
                }
                self.identity.set_incarnation(incarnation);
                self.proposals.start_over(incarnation);
            }
        }
        Ok(())
    }

    /// Reads the state under the replica's lock, so that the tree and the stream are consistent.
    fn stream_state(&self) -> StreamState {
        let member = self.identity.member();
        self.replica.read(|tree| match tree.next_in_lane(member, self.proposals.incarnation()) {
            None => StreamState::Another,
            Some(expected) if self.proposals.is_forgotten(expected) && !is_injected("drop-the-lane") => {
                StreamState::Forgotten
            }
            Some(_) => StreamState::Known { registered: tree.disk_of(member) == Some(self.identity.disk_id()) },
        })
    }
}
