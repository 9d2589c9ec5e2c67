//! Lets a follower commit its own proposals before the leader announces the commit.
//!
//! An entry of the leader's term is committed once a majority has it on disk. With three voters, the leader and this
//! member are a majority. The leader reports when an entry is on its disk, and this member knows about its own disk. It
//! then hands openraft the AppendEntries request that the leader would send, which saves a round trip. openraft checks
//! it like any other request. The leader's reads wait for entries that may be committed (`leader/engine/reads.rs`).

use std::sync::Arc;

use openraft::async_runtime::watch::WatchReceiver;
use quorate_tree::MemberId;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::{on_behalf, state_machine::Raft};
use crate::{
    ensemble::{codec::types::Membership, identity::MemberIdentity, leadership::Leadership},
    injection::is_injected,
    storage::EntryId,
};

/// Commits the entries that both the leader and this member have on disk.
pub(crate) struct EarlyCommits {
    pub(crate) raft: Raft,
    pub(crate) identity: Arc<MemberIdentity>,
    pub(crate) leadership: watch::Receiver<Leadership>,
    /// The last entry that the leader has reported as durable.
    pub(crate) stored_by_leader: watch::Receiver<Option<EntryId>>,
    /// The last entry that is durable on this disk.
    pub(crate) stored: watch::Receiver<Option<EntryId>>,
}

impl EarlyCommits {
    /// Runs until stopped.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        // The channel closes when consensus shuts down.
        while let Some(Ok(())) = stop.run_until_cancelled(self.stored_by_leader.changed()).await {
            let Some(theirs) = *self.stored_by_leader.borrow_and_update() else { continue };
            if stop.run_until_cancelled(self.stored_here(theirs)).await != Some(true) {
                return;
            }
            self.commit(theirs).await;
        }
    }

    /// Waits until this disk also has the entry `theirs`. Returns `false` if the log has been closed.
    async fn stored_here(&mut self, theirs: EntryId) -> bool {
        // By log matching, an entry of the same term implies the same prefix. A later term also ends the wait.
        let position = |entry: EntryId| (entry.term, entry.index);
        let is_stored = |mine: &Option<EntryId>| mine.is_some_and(|mine| position(mine) >= position(theirs));
        is_injected("commit-early") || self.stored.wait_for(is_stored).await.is_ok()
    }

    /// Advances the commit index locally, if the entry is of the current term and these two members are a majority.
    async fn commit(&self, entry: EntryId) {
        let Leadership { term: current, leader: Some(leader), leads: false } = *self.leadership.borrow() else {
            return;
        };
        if current == entry.term && self.identity.votes_now() && self.are_majority(leader) {
            on_behalf::commit(&self.raft, leader, entry).await;
        }
    }

    fn are_majority(&self, leader: MemberId) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        are_majority(metrics.membership_config.membership(), leader, self.identity.member())
    }
}

/// Whether two members alone form a majority of every voter set.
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
    fn two_voters_are_a_majority_of_at_most_three() {
        let membership = |voters: &[&[u64]]| {
            let sets: Vec<BTreeSet<u64>> = voters.iter().map(|voters| voters.iter().copied().collect()).collect();
            Membership::new_with_defaults(sets, [])
        };
        let [one, two] = [MemberId(1), MemberId(2)];

        assert!(are_majority(&membership(&[&[1, 2, 3]]), one, two));
        assert!(are_majority(&membership(&[&[1, 2]]), one, two));
        assert!(!are_majority(&membership(&[&[1, 3, 4]]), one, two));
        assert!(!are_majority(&membership(&[&[1, 2, 3, 4]]), one, two));
        assert!(!are_majority(&membership(&[&[1, 2, 3], &[2, 3, 4]]), one, two), "both voter sets must agree");
    }
}
