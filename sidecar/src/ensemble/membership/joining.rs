//! Waits until an ensemble has admitted this disk, and then lets it take part in elections.
//!
//! An empty disk cannot know whether it is new or replaces a lost one, so it neither votes nor campaigns. It has joined
//! when it applies its own registration, which the leader proposes (`reconciler.rs`). Only an operator creates an
//! ensemble (`init.rs`).

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::init::Initializer;
use crate::{
    advice::EMPTY_DISK,
    ensemble::{config::Timing, identity::MemberIdentity, peers::links::Links, raft::state_machine::Raft},
    injection::is_injected,
    storage::DataDir,
};

/// The pause after the identity file could not be written.
const WRITE_RETRY_DELAY: Duration = Duration::from_secs(5);

/// The task that runs until this member may vote.
pub(crate) struct Joining {
    pub(crate) raft: Raft,
    pub(crate) identity: Arc<MemberIdentity>,
    pub(crate) links: Links,
    pub(crate) initializer: Arc<Initializer>,
    pub(crate) timing: Timing,
    pub(crate) dir: Arc<DataDir>,
    /// The ensemble in which the initial snapshot has this disk registered. That registration is not applied again.
    pub(crate) registered_in: Option<u64>,
}

impl Joining {
    /// Runs until this member has joined, or is stopped.
    pub(crate) async fn run(self, stop: CancellationToken) {
        let mut may_vote = self.identity.may_vote();
        let allow = async {
            // The sender lives as long as the identity, which this holds.
            let _ = may_vote.wait_for(|may_vote| *may_vote).await;
            self.raft.runtime_config().elect(true);
        };
        stop.run_until_cancelled(futures_util::future::join(self.wait(), allow)).await;
    }

    async fn wait(&self) {
        let mut logged = None;
        while !self.identity.joined() {
            // The responses also update the member list.
            let links = self.links.all();
            let responses = join_all(links.values().map(|link| link.poll_handshake(None))).await;
            let has_found = responses.iter().flatten().any(|response| response.joined);
            // This member may have crashed between storing a snapshot and recording that it has joined. It needs a
            // joined peer's member list for that, because the configured one may differ.
            if let Some(ensemble_id) = self.registered_in.filter(|_| has_found)
                && let Err(error) = self.identity.join(self.dir.clone(), ensemble_id).await
            {
                warn!(
                    %error,
                    "failed to record in the data directory that this member has joined; retrying (if this repeats, \
                     check the disk and its free space)"
                );
                sleep(WRITE_RETRY_DELAY).await;
            }
            if is_injected("bootstrap-on-silence")
                && !has_found
                && self.initializer.first_member() == self.identity.member()
            {
                _ = self.initializer.create(rand::random()).await;
            }
            sleep(self.timing.lease()).await;
            if let Some(advice) = self.advice(has_found).filter(|advice| logged != Some(*advice)) {
                warn!(member = %self.identity.member(), "waiting with an empty data directory: {advice}");
                logged = Some(advice);
            }
        }
    }

    /// What an operator has to do, unless a leader is going to admit this disk or `finder.rs` reports the wait.
    fn advice(&self, has_found: bool) -> Option<&'static str> {
        if !self.identity.may_bootstrap() || self.identity.ensemble_id() != 0 {
            None
        } else if has_found {
            // Replacing a voter's disk needs a majority, and with two members that includes the lost disk.
            (self.identity.known().now().members.len() == 2).then_some(
                "a two-member ensemble has no quorum to replace a disk; restore this member's data, or run `quorate \
                 recover` on the other member",
            )
        } else if self.identity.sightings().has_seen_joined() {
            Some("an ensemble exists, but --ensemble does not lead to it; restart with its members in --join")
        } else {
            Some(EMPTY_DISK)
        }
    }
}
