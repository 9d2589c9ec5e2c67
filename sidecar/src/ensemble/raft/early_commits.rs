//! A member learns that what it has proposed is committed before the leader can tell.
//!
//! An entry of the leader's term is committed once a majority has it on disk. Where the leader and this member are one, as of
//! three members, that needs no third: the leader tells when it has an entry on disk, and this member knows of its own disk. It
//! then tells its Raft core what the leader would, which saves the way there and back. The core checks it like any other
//! request of that leader. The leader's reads wait for what it does not know to be committed yet (`leader/engine/reads.rs`).

use std::sync::Arc;

use openraft::{async_runtime::watch::WatchReceiver, raft::AppendEntriesRequest};
use quorate_tree::MemberId;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::state_machine::Raft;
use crate::{
    ensemble::{
        codec::{
            log_id_of,
            types::{Membership, Vote},
        },
        identity::MemberIdentity,
        leadership::Leadership,
    },
    injection::is_injected,
    storage::EntryId,
};

/// Commits what the leader and this member have on disk.
pub(crate) struct EarlyCommits {
    pub(crate) raft: Raft,
    pub(crate) identity: Arc<MemberIdentity>,
    pub(crate) leadership: watch::Receiver<Leadership>,
    /// The last entry that the leader says it has on disk.
    pub(crate) stored_by_leader: watch::Receiver<Option<EntryId>>,
    /// The last entry on this disk.
    pub(crate) stored: watch::Receiver<Option<EntryId>>,
}

impl EarlyCommits {
    /// Runs until stopped.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        // Its sender ends with the agreement.
        while let Some(Ok(())) = stop.run_until_cancelled(self.stored_by_leader.changed()).await {
            let Some(theirs) = *self.stored_by_leader.borrow_and_update() else { continue };
            if stop.run_until_cancelled(self.stored_here(theirs)).await != Some(true) {
                return;
            }
            self.commit(theirs).await;
        }
    }

    /// Waits until this disk has that entry too, and says whether it may still come to that.
    async fn stored_here(&mut self, theirs: EntryId) -> bool {
        // An entry of that term is the leader's, and so are all before it. One of a later term ends the waiting.
        let position = |entry: EntryId| (entry.term, entry.index);
        let is_stored = |mine: &Option<EntryId>| mine.is_some_and(|mine| position(mine) >= position(theirs));
        is_injected("commit-early") || self.stored.wait_for(is_stored).await.is_ok()
    }

    /// Says what the leader will say, if this is its term and no third member is needed.
    async fn commit(&self, EntryId { term, index }: EntryId) {
        let Leadership { term: current, leader: Some(leader), leads: false } = *self.leadership.borrow() else {
            return;
        };
        if current != term || !self.identity.votes_now() || !self.are_majority(leader) {
            return;
        }
        let entry = Some(log_id_of(term, index));
        let request = AppendEntriesRequest {
            vote: Vote::new_committed(term, leader.0.into()),
            prev_log_id: entry,
            leader_commit: entry,
            entries: Vec::new(),
        };
        // Whoever follows the core ends this member.
        _ = self.raft.append_entries(request).await;
    }

    fn are_majority(&self, leader: MemberId) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        are_majority(metrics.membership_config.membership(), leader, self.identity.member())
    }
}

/// Whether two members are a majority by themselves.
fn are_majority(membership: &Membership, one: MemberId, other: MemberId) -> bool {
    let both = [one, other].map(|member| u64::from(member.0));
    let mut configs = membership.get_joint_config().iter();
    configs.all(|voters| both.iter().filter(|voter| voters.contains(voter)).count() > voters.len() / 2)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn two_are_a_majority_of_three_and_not_of_more() {
        let membership = |voters: &[&[u64]]| {
            let sets: Vec<BTreeSet<u64>> = voters.iter().map(|voters| voters.iter().copied().collect()).collect();
            Membership::new_with_defaults(sets, [])
        };
        let [one, two] = [MemberId(1), MemberId(2)];

        assert!(are_majority(&membership(&[&[1, 2, 3]]), one, two));
        assert!(are_majority(&membership(&[&[1, 2]]), one, two));
        assert!(!are_majority(&membership(&[&[1, 3, 4]]), one, two));
        assert!(!are_majority(&membership(&[&[1, 2, 3, 4]]), one, two));
        assert!(!are_majority(&membership(&[&[1, 2, 3], &[2, 3, 4]]), one, two), "while members change, both count");
    }
}
