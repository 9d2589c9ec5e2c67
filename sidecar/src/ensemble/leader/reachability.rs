//! Moves leadership away from a leader under which the followers are stuck.
//!
//! Such a leader still sends heartbeats, so no follower starts an election, yet followers cannot forward to it or do
//! not get its entries. They report this in their heartbeat responses (`health/progress.rs`). A follower also counts
//! as stuck while its responses outlast the lease, without which openraft accepts no entry.
//!
//! The leader steps down if fewer than a majority of the voters can serve clients under it. The followers may not get
//! its vote, so it keeps its role unless they form a quorum without it.

use std::collections::BTreeSet;

use quorate_tree::MemberId;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::transfer::LeadershipTransfer;
use crate::injection::is_injected;

/// Runs until stopped. Idle unless a follower reports that it is stuck.
pub(crate) async fn transfer_when_unreachable(transfer: LeadershipTransfer, stop: CancellationToken) {
    let mut reports = transfer.followers.cannot_forward();
    while let Some(Ok(())) = stop.run_until_cancelled(reports.changed()).await {
        let leadership = *transfer.leadership.borrow();
        let blocked = reports.borrow_and_update().clone();
        let responsive = transfer.followers.responsive(leadership.term, transfer.timing.contact_lost());
        let should_go = leadership.leads && others_would_serve_more(&transfer.voters(), &responsive, &blocked);
        if !should_go || is_injected("keep-unreachable-leader") {
            continue;
        }
        warn!(
            followers = ?blocked.iter().map(|member| member.0).collect::<Vec<_>>(),
            "transferring leadership because followers cannot connect to this leader or replication to them is stuck; check its peer address, its round trips and the MTU"
        );
        if let Some(Err(error)) = stop.run_until_cancelled(transfer.step_down(leadership.term)).await {
            warn!(%error, "failed to transfer leadership; retrying");
        }
    }
}

/// Whether fewer than a majority of the voters can serve clients under this leader, and the followers can elect another
/// one without its vote, which they cannot request.
fn others_would_serve_more(voters: &[MemberId], responsive: &BTreeSet<MemberId>, blocked: &BTreeSet<MemberId>) -> bool {
    let followers = || voters.iter().filter(|voter| responsive.contains(voter));
    let serving = 1 + followers().filter(|follower| !blocked.contains(follower)).count();
    serving <= voters.len() / 2 && followers().count() > voters.len() / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_steps_down_only_if_it_serves_no_majority_and_can_be_replaced() {
        let goes = |voters: u8, responsive: &[u8], blocked: &[u8]| {
            let set = |ids: &[u8]| ids.iter().copied().map(MemberId).collect();
            others_would_serve_more(&(1..=voters).map(MemberId).collect::<Vec<_>>(), &set(responsive), &set(blocked))
        };

        assert!(goes(3, &[2, 3], &[2, 3]) && goes(5, &[2, 3, 4, 5], &[2, 3, 4]) && goes(5, &[2, 3, 4], &[2, 3]));
        assert!(!goes(3, &[2, 3], &[2]) && !goes(5, &[2, 3, 4, 5], &[2, 3]), "a majority is served");
        assert!(!goes(3, &[2], &[2, 3]) && !goes(2, &[2], &[2]), "the followers cannot elect a leader");
        assert!(!goes(3, &[2, 3, 4], &[2, 4]), "a learner does not count");
    }
}
