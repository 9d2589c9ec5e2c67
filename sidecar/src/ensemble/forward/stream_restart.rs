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

/// Compares the stream with the tree whenever a disk was registered or the stream has begun.
pub(crate) struct StreamRestarter {
    pub(crate) proposals: Arc<ProposalStream>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) identity: Arc<MemberIdentity>,
    pub(crate) disks: Arc<RegisteredDisks>,
    pub(crate) dir: Arc<DataDir>,
    pub(crate) snapshots: Arc<SnapshotStore>,
    pub(crate) failure: Arc<Failure>,
}

/// What the tree says of the stream.
enum Shown {
    /// It has the stream of another disk, or of a later start: the stale disk check detects that.
    Another,
    /// It expects the stream from its beginning, although more of it was applied.
    Forgotten,
    /// All is well; whether this member's disk is the registered one.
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

    /// `installs` were there when the present stream began.
    async fn follow(&self, just_registered: bool, installs: &mut u64) -> Result<(), DataDirError> {
        match self.shown() {
            Shown::Another => {}
            Shown::Known { registered } => {
                if registered {
                    self.proposals.registered(just_registered);
                }
            }
            Shown::Forgotten => {
                let dir = self.dir.clone();
                // Persist before publishing: no later start may use the same stream.
                let start = tokio::task::spawn_blocking(move || dir.count_start()).await;
                let incarnation = incarnation(self.identity.disk_id(), start.expect("it does not panic")?);
                info!(
                    member = %self.identity.member(),
                    "this member's previous disk was replaced; resending pending proposals"
                );
                let now = self.snapshots.installs.load(Ordering::Acquire);
                if std::mem::replace(installs, now) != now {
                    // What was applied before the tree forgot it may have been stepped over.
                    self.proposals.forget_sent();
                }
                self.identity.set_incarnation(incarnation);
                self.proposals.begin_again(incarnation);
            }
        }
        Ok(())
    }

    /// Nothing is applied meanwhile, so tree and stream belong together.
    fn shown(&self) -> Shown {
        let member = self.identity.member();
        self.replica.read(|tree| match tree.next_in_lane(member, self.proposals.incarnation()) {
            None => Shown::Another,
            Some(expected) if self.proposals.is_forgotten(expected) && !is_injected("drop-the-lane") => {
                Shown::Forgotten
            }
            Some(_) => Shown::Known { registered: tree.disk_of(member) == Some(self.identity.disk_id()) },
        })
    }
}
