//! Advances the zxid to the clock before the first write after a cold start, so that fencing tokens never go back.
//!
//! Stopped members cannot notice that all of their disks were returned to an earlier state, and a new ensemble knows
//! nothing of its predecessors. A leader therefore trusts its zxid only if an earlier leader has accepted a proposal of
//! this process. A failover or a rolling restart skips no zxids.

use std::sync::Arc;

use futures_util::{StreamExt, stream::FuturesUnordered};
use openraft::async_runtime::watch::WatchReceiver;
use quorate_tree::{CLOCK_LEVEL, MemberId, Op, Tree, Zxid};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::queue::LeaderHandle;
use crate::{
    clock::Clock,
    ensemble::{
        codec::log_id_of, config::Timing, identity::registered_disks::RegisteredDisks, peers::links::Links,
        pending::proposal_stream::ProposalStream, raft::state_machine::Raft,
    },
    injection::is_injected,
    replica::Replica,
};

/// The step that a leader takes before it accepts the proposals of members.
#[derive(Clone)]
pub(crate) struct ColdStart {
    pub(crate) member: MemberId,
    pub(crate) raft: Raft,
    pub(crate) replica: Arc<Replica>,
    pub(crate) proposals: Arc<ProposalStream>,
    pub(crate) disks: Arc<RegisteredDisks>,
    pub(crate) links: Links,
    pub(crate) leader: LeaderHandle,
    pub(crate) timing: Timing,
}

impl ColdStart {
    /// Whether no proposal of this process has been applied yet. Every member proposes a no-op when it starts.
    pub(super) fn is_needed(&self) -> bool {
        let incarnation = self.proposals.incarnation();
        self.replica.read(|tree| tree.next_in_lane(self.member, incarnation)).is_none_or(|next| next == 1)
            && !is_injected("trust-the-stored-zxid")
    }

    /// Resolves when the leader of `term` may accept proposals. The caller must drop it when that term ends.
    pub(super) async fn run(self, term: u64) {
        // Before that, the feature level may be stale, and a new ensemble has no quorum of clocks.
        let mut metrics = self.raft.metrics();
        let is_established =
            metrics.wait_until(|now| now.last_applied >= Some(log_id_of(term, 0)) && self.disks.writes_open());
        if is_established.await.is_err() || self.replica.read(Tree::level) < CLOCK_LEVEL {
            return;
        }
        let clocks = loop {
            match self.read_clocks().await {
                Some(clocks) => break clocks,
                None => sleep(self.timing.retry()).await,
            }
        };
        let clock_ms = agreed_clock(clocks.clone());
        let zxid = Zxid::at(clock_ms);
        if zxid <= self.replica.read(Tree::zxid) {
            return warn!(
                clocks_ms = ?clocks,
                "the clocks are behind the stored zxid, so fencing tokens can repeat if the disks were returned to an \
                 earlier state; check the members' clocks"
            );
        }
        info!(%zxid, clocks_ms = ?clocks, "advancing the zxid to the members' clocks after a cold start");
        // If the proposal is dropped, the term or the member is ending, which also ends the wait.
        self.leader.propose_own(term, vec![Op::AdvanceZxid { clock_ms }]).await;
        _ = self.replica.applied().wait_for(|applied| applied.zxid >= zxid).await;
    }

    /// Returns the clocks of at least as many members as form a quorum, or `None` if too few respond.
    async fn read_clocks(&self) -> Option<Vec<i64>> {
        let links = self.links.all();
        let responses: FuturesUnordered<_> = links.values().map(|link| link.handshake(Some(self.member))).collect();
        let mut others =
            responses.filter_map(|response| std::future::ready(response.ok().map(|theirs| theirs.clock_ms)));
        let mut clocks = vec![Clock::wall_ms()];
        while clocks.len() <= self.disks.voters() / 2 {
            clocks.push(others.next().await?);
        }
        // A third clock outvotes one that is behind, but a silent member must not delay the writes.
        while let Ok(Some(clock_ms)) = timeout(self.timing.retry(), others.next()).await {
            clocks.push(clock_ms);
        }
        Some(clocks)
    }
}

/// The latest time that a majority of the `clocks` has reached. A single clock that is ahead therefore has no effect.
pub(crate) fn agreed_clock(mut clocks: Vec<i64>) -> i64 {
    clocks.sort_unstable();
    if is_injected("trust-one-clock") { clocks[clocks.len() - 1] } else { clocks[(clocks.len() - 1) / 2] }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_wrong_clock_never_advances_the_time() {
        assert_eq!(agreed_clock(vec![100]), 100);
        assert_eq!(agreed_clock(vec![900, 100]), 100);
        assert_eq!(agreed_clock(vec![900, 100, 101]), 101);
        assert_eq!(agreed_clock(vec![100, 0, 101]), 100);
        assert_eq!(agreed_clock(vec![900, 901, 100, 101]), 101);
    }
}
