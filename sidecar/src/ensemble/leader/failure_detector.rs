//! Checks whether an unreachable leader's process has exited, and campaigns immediately if it has.
//!
//! A host that refuses connections shows that the process which listened there has exited. Packet loss, a slow or
//! paused leader and a partition never cause a refusal, so those cases are left to the election timeout. If the leader
//! has exited, this member discards its lease so that it can grant votes, and campaigns when its turn comes. An
//! election needs a majority that has reached the same conclusion: the other members reject the pre-vote, which has no
//! side effects.
//!
//! Waiting for the lease would block writes for about one election timeout after every crash, while the rest of a
//! failover takes tens of milliseconds. Without any lease, a member that was partitioned would depose a working leader.
//! To avoid split votes, the voters campaign in order of their ids, at intervals that are longer than an election.
//!
//! No guarantee depends on the lease, so a refusal by a firewall or through a wrong DNS record is safe. A write is
//! acknowledged only when a quorum has it on disk in the leader's term. A keepalive or a linearizable read is confirmed
//! by a quorum that has not elected another leader, unless the separate read lease covers the read, and that one is
//! never discarded (`docs/decisions/0017-fewer-round-trips.md`). The next leader has everything that was committed at
//! the confirmation, and grants each session a full timeout.
//!
//! A follower whose replication is stuck campaigns in the same way when the heartbeats stop: its leader is stepping down.
//!
//! openraft has no call that discards a lease, but `Raft::handle_transfer_leader` with another member as the target has
//! that effect. The lease stays discarded for the term, even if the leader is alive after all.
//!
//! Limits: detection starts only after the kernel has freed the process's memory and reset its connections. An exit
//! behind a proxy that keeps accepting connections is left to the election timeout.

use std::sync::Arc;

use openraft::async_runtime::watch::WatchReceiver;
use quorate_tree::MemberId;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tracing::{debug, info};

use crate::ensemble::{
    codec::types::Vote,
    config::Timing,
    identity::MemberIdentity,
    leadership::{Contact, Leadership, Stuck},
    peers::{link::STREAMS_OF_A_LEADER, links::Links},
    raft::{on_behalf, state_machine::Raft},
};

/// Detects that the leader's process has exited, and starts an early election.
#[derive(Clone)]
pub(crate) struct FailureDetector {
    raft: Raft,
    identity: Arc<MemberIdentity>,
    links: Links,
    timing: Timing,
    /// The term whose leader was found to have exited, and the time of that detection.
    gone: Option<(u64, Instant)>,
}

/// This member's position in the staggered order of campaigns, which avoids split votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct CampaignDelay {
    rank: u32,
    of: u32,
}

impl FailureDetector {
    pub(crate) fn new(raft: Raft, identity: Arc<MemberIdentity>, links: Links, timing: Timing) -> Self {
        Self { raft, identity, links, timing, gone: None }
    }

    /// Probes the unreachable leader of `term`, and campaigns if it has exited. Returns when it is time to reconnect.
    ///
    /// # Cancel safety
    /// Cancel safe: an election that was started continues in openraft.
    pub(crate) async fn probe(&mut self, term: u64, leader: MemberId) {
        match self.turn(leader) {
            Some(turn) if self.is_gone(leader).await => self.replace_leader(term, leader, turn).await,
            Some(_) | None => sleep(self.timing.retry()).await,
        }
    }

    /// Campaigns briefly, once per term, if the heartbeats stop while replication is stuck.
    pub(crate) async fn campaign_when_stuck(
        self,
        mut contact: watch::Receiver<Contact>,
        leadership: watch::Receiver<Leadership>,
    ) {
        let is_stuck = |contact: &watch::Receiver<Contact>| contact.borrow().stuck == Some(Stuck::Replication);
        let mut campaigned_in = None;
        loop {
            // Poll, because `contact` changes with every response.
            sleep(self.timing.heartbeat_every()).await;
            let Some((term, leader)) = leadership.borrow().term_and_leader() else { continue };
            // openraft does not restore a discarded lease within the term, so keep it while the leader is heard.
            while is_stuck(&contact)
                && timeout(self.timing.lease() / 2, contact.changed()).await.is_ok_and(|heard| heard.is_ok())
            {
            }
            if !is_stuck(&contact) || campaigned_in.replace(term) == Some(term) {
                continue;
            }
            let until = Instant::now() + self.timing.lease();
            while Instant::now() < until
                && let Some(turn) = self.turn(leader)
            {
                self.campaign_in_turn(term, leader, turn).await;
            }
        }
    }

    /// Resets the detector, because the leader was reached.
    pub(crate) fn reached(&mut self) {
        self.gone = None;
    }

    async fn is_gone(&self, leader: MemberId) -> bool {
        match self.links.get(leader) {
            Some(link) => link.refuses_connections().await,
            None => false,
        }
    }

    async fn replace_leader(&mut self, term: u64, leader: MemberId, turn: CampaignDelay) {
        let since = match self.gone {
            Some((of, since)) if of == term => since,
            _ => {
                info!(%leader, term, "leader is down: its peer address refuses connections");
                self.connect_early(leader, turn);
                self.gone = Some((term, Instant::now()));
                Instant::now()
            }
        };
        if since.elapsed() > self.timing.lease() {
            // No majority has reached the same conclusion in time. Fall back to openraft's election timeout.
            return sleep(self.timing.retry()).await;
        }
        self.campaign_in_turn(term, leader, turn).await;
    }

    async fn campaign_in_turn(&self, term: u64, leader: MemberId, turn: CampaignDelay) {
        if let Err(fatal) = on_behalf::discard_lease(&self.raft, leader, term).await {
            // Raft has stopped, so `leader_watch` shuts this member down.
            debug!(%fatal, "failed to clear the leader lease");
        }
        sleep(self.timing.turn() * turn.rank).await;
        // openraft identifies the leader by its committed vote.
        self.campaign(Vote::new_committed(term, leader.0.into())).await;
        sleep(self.timing.turn() * (turn.of - turn.rank)).await;
    }

    /// Opens connections in advance. The first candidate will probably win, and then needs two streams to each other
    /// member, while each of those needs one stream to it.
    fn connect_early(&self, gone: MemberId, turn: CampaignDelay) {
        let links = self.links.all();
        let left = links.values().filter(|link| link.peer() != gone);
        if turn.rank == 0 {
            left.for_each(|link| link.expect_streams(STREAMS_OF_A_LEADER));
        } else if let Some(first) = left.min_by_key(|link| link.peer()) {
            first.expect_streams(1);
        }
    }

    /// Starts a pre-vote, unless this member has voted for another candidate while it waited for its turn.
    async fn campaign(&self, old_vote: Vote) {
        let unchanged = self.raft.with_raft_state(move |state| *state.vote_ref() == old_vote).await;
        let begun = match unchanged {
            Ok(true) => self.raft.trigger().elect(true).await,
            Ok(false) => Ok(()),
            Err(fatal) => Err(fatal),
        };
        if let Err(fatal) = begun {
            debug!(%fatal, "failed to start an election");
        }
    }

    /// This member's turn among the remaining voters; `None` if it must not campaign.
    fn turn(&self, leader: MemberId) -> Option<CampaignDelay> {
        // openraft itself would let a disk campaign that has not joined.
        if !self.identity.votes_now() {
            return None;
        }
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        turn(metrics.membership_config.voter_ids(), leader.0.into(), self.identity.member().0.into())
    }
}

/// Ranks `member` among the voters other than the leader, in order of their ids.
fn turn(voters: impl Iterator<Item = u64>, leader: u64, member: u64) -> Option<CampaignDelay> {
    let mut left: Vec<u64> = voters.filter(|voter| *voter != leader).collect();
    left.sort_unstable();
    left.dedup();
    let rank = left.iter().position(|voter| *voter == member)?;
    let small = |count: usize| u32::try_from(count).expect("a member id has eight bits");
    Some(CampaignDelay { rank: small(rank), of: small(left.len()) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remaining_voters_campaign_in_order_of_their_ids() {
        let turn_of = |leader, member| turn([3, 1, 2].into_iter(), leader, member);

        assert_eq!(turn_of(1, 2), Some(CampaignDelay { rank: 0, of: 2 }));
        assert_eq!(turn_of(1, 3), Some(CampaignDelay { rank: 1, of: 2 }));
        assert_eq!(turn_of(3, 1), Some(CampaignDelay { rank: 0, of: 2 }));
        assert_eq!(turn_of(3, 4), None, "member 4 is not a voter");
        assert_eq!(turn_of(3, 3), None, "the failed leader has no turn");
    }
}
