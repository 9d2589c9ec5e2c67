//! Looks whether a leader that cannot be reached is gone, and campaigns at once if it is.
//!
//! A system that refuses connections says that the process which listened there has ended. Lost packets, a slow or
//! paused leader and a network that lets nothing through never say so: those are left to the lease. Of a leader that
//! is gone this member forgets the lease, so that it grants its vote, and asks for votes itself when it is its turn.
//! Whether an election comes of it is decided by a majority that has found out the same: those who have not, or whom the
//! leader still answers, refuse in the round before the vote, which changes nothing.
//!
//! No promise rests on the lease (`docs/decisions/0008-leases-of-the-dead.md`). Has no task: the forwarder calls it.

use std::sync::Arc;

use openraft::{async_runtime::watch::WatchReceiver, raft::TransferLeaderRequest};
use quorate_tree::MemberId;
use tokio::time::{Instant, sleep};
use tracing::{debug, info};

use crate::ensemble::{
    codec::types::Vote,
    config::Timing,
    identity::MemberIdentity,
    peers::{link::STREAMS_OF_A_LEADER, links::Links},
    raft::state_machine::Raft,
};

/// What is needed to look after the leader.
pub(crate) struct FailureDetector {
    raft: Raft,
    identity: Arc<MemberIdentity>,
    links: Links,
    timing: Timing,
    /// The leader that was found gone, in its term, and when that was.
    gone: Option<(u64, Instant)>,
}

/// When a member campaigns after the others, so that they do not take votes from each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct CampaignDelay {
    rank: u32,
    of: u32,
}

impl FailureDetector {
    pub(crate) fn new(raft: Raft, identity: Arc<MemberIdentity>, links: Links, timing: Timing) -> Self {
        Self { raft, identity, links, timing, gone: None }
    }

    /// Looks after the leader of a term, which could not be reached. Returns when it should be tried again.
    ///
    /// # Cancel safety
    /// Cancel safe: what was begun goes on in the Raft core.
    pub(crate) async fn look(&mut self, term: u64, leader: MemberId) {
        match self.turn(leader) {
            Some(turn) if self.is_gone(leader).await => self.succeed(term, leader, turn).await,
            Some(_) | None => sleep(self.timing.retry()).await,
        }
    }

    /// The leader was reached: whatever was found before was wrong, or is over.
    pub(crate) fn reached(&mut self) {
        self.gone = None;
    }

    async fn is_gone(&self, leader: MemberId) -> bool {
        match self.links.get(leader) {
            Some(link) => link.refuses_connections().await,
            None => false,
        }
    }

    async fn succeed(&mut self, term: u64, leader: MemberId, turn: CampaignDelay) {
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
            // There is no majority that has found out the same. From here on the crate campaigns as without this.
            return sleep(self.timing.retry()).await;
        }
        // The crate knows the leader by the vote that a majority gave it.
        let vote = Vote::new_committed(term, leader.0.into());
        self.forget_lease(vote, leader).await;
        sleep(self.timing.turn() * turn.rank).await;
        self.campaign(vote).await;
        sleep(self.timing.turn() * (turn.of - turn.rank)).await;
    }

    /// Whose turn comes first will most likely lead. It opens a stream for the log and one for heartbeats to each other member, and
    /// each of those opens one to it.
    fn connect_early(&self, gone: MemberId, turn: CampaignDelay) {
        let links = self.links.all();
        let left = links.values().filter(|link| link.peer() != gone);
        if turn.rank == 0 {
            left.for_each(|link| link.expect_streams(STREAMS_OF_A_LEADER));
        } else if let Some(first) = left.min_by_key(|link| link.peer()) {
            first.expect_streams(1);
        }
    }

    /// Stops honouring the lease of a leader, unless there is another one meanwhile.
    async fn forget_lease(&self, vote: Vote, leader: MemberId) {
        // The crate has no call of this name. This is what it does where leadership is handed to somebody else.
        let to_nobody_here = leader.0.into();
        let forget = TransferLeaderRequest::new(vote, to_nobody_here, None);
        if let Err(fatal) = self.raft.handle_transfer_leader(forget).await {
            // Whoever follows the core ends this member.
            debug!(%fatal, "failed to clear the leader lease");
        }
    }

    /// Begins the round before a vote, unless this member has given its vote to somebody while it waited for its turn.
    async fn campaign(&self, of_the_gone: Vote) {
        let unchanged = self.raft.with_raft_state(move |state| *state.vote_ref() == of_the_gone).await;
        let begun = match unchanged {
            Ok(true) => self.raft.trigger().elect(true).await,
            Ok(false) => Ok(()),
            Err(fatal) => Err(fatal),
        };
        if let Err(fatal) = begun {
            debug!(%fatal, "failed to start an election");
        }
    }

    /// This member's turn among the voters that are left; `None` if it does not campaign.
    fn turn(&self, leader: MemberId) -> Option<CampaignDelay> {
        // The crate would let a disk campaign that has not joined.
        if !self.identity.votes_now() {
            return None;
        }
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        turn(metrics.membership_config.voter_ids(), leader.0.into(), self.identity.member().0.into())
    }
}

/// The lowest id comes first.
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
    fn voters_that_are_left_take_turns_by_their_ids() {
        let turn_of = |leader, member| turn([3, 1, 2].into_iter(), leader, member);

        assert_eq!(turn_of(1, 2), Some(CampaignDelay { rank: 0, of: 2 }));
        assert_eq!(turn_of(1, 3), Some(CampaignDelay { rank: 1, of: 2 }));
        assert_eq!(turn_of(3, 1), Some(CampaignDelay { rank: 0, of: 2 }));
        assert_eq!(turn_of(3, 4), None, "it has no vote");
        assert_eq!(turn_of(3, 3), None, "a leader does not look for itself");
    }
}
