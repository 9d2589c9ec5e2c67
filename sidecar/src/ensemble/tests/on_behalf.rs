//! The behavior of openraft on which `raft/on_behalf.rs` relies. It is not part of openraft's documented interface.

use openraft::raft::{AppendEntriesRequest, AppendError, VoteRequest};

use super::*;
use crate::{
    ensemble::{
        codec::{
            self, log_id_of,
            types::{Entry, Vote},
        },
        raft::{on_behalf, state_machine::Raft},
    },
    storage::EntryId,
};

/// A follower that hears only from the test, and whose lease outlasts it.
struct Isolated {
    cluster: Cluster,
    raft: Raft,
    member: u8,
    leader: MemberId,
    /// The last entry of the real leader, which is committed.
    last: EntryId,
}

impl Isolated {
    async fn start() -> Self {
        let mut cluster = Cluster::started(3).await;
        let leader = cluster.leader().await;
        let member = cluster.followers(leader)[0];
        cluster.agreed("/").await;
        for any in 1..=3 {
            cluster.kill(any).await;
        }
        cluster.election_timeout_ms = 600_000;
        cluster.start(member).await;
        cluster.disable_election_timeouts();
        let ensemble = &cluster.member(member).ensemble;
        let raft = ensemble.voter().unwrap().raft.clone();
        let last = ensemble.parts.source.log().state().last.unwrap();
        let isolated = Self { cluster, raft, member, leader: MemberId(leader), last };
        on_behalf::follow(&isolated.raft, isolated.vote(isolated.term())).await.unwrap().unwrap();
        isolated
    }

    /// A term after every one that the real members have used.
    fn term(&self) -> u64 {
        self.last.term + 100
    }

    fn vote(&self, term: u64) -> Vote {
        Vote::new_committed(term, self.leader.0.into())
    }

    /// Appends two entries without committing them.
    async fn append(&self) -> [EntryId; 2] {
        let ids = [1, 2].map(|nth| EntryId { term: self.term(), index: self.last.index + nth });
        let entry =
            |id: EntryId| Entry { log_id: log_id_of(id.term, id.index), payload: openraft::EntryPayload::Blank };
        let request = AppendEntriesRequest {
            vote: self.vote(self.term()),
            prev_log_id: Some(log_id_of(self.last.term, self.last.index)),
            leader_commit: None,
            entries: ids.map(entry).into(),
        };
        self.raft.append_entries(request).await.unwrap().unwrap();
        ids
    }

    async fn committed(&self) -> Option<u64> {
        self.raft.with_raft_state(|state| state.local_committed().map(|id| id.index)).await.unwrap()
    }

    async fn current_vote(&self) -> Vote {
        self.raft.with_raft_state(|state| *state.vote_ref()).await.unwrap()
    }

    async fn grants_a_pre_vote(&self) -> bool {
        let candidate = (1..=3).find(|other| ![self.member, self.leader.0].contains(other)).unwrap();
        let request = VoteRequest {
            vote: Vote::new(self.term() + 10, candidate.into()),
            last_log_id: Some(log_id_of(self.last.term, self.last.index)),
            leadership_transfer_from: None,
        };
        self.raft.pre_vote(request).await.unwrap().vote_granted
    }
}

#[quorate_testkit::test]
async fn commit_reaches_exactly_the_entry_of_the_current_leader() {
    let follower = Isolated::start().await;
    let [first, second] = follower.append().await;
    let commit = async |entry| {
        on_behalf::commit(&follower.raft, follower.leader, entry).await;
        follower.committed().await
    };

    assert_eq!(commit(first).await, Some(first.index));
    on_behalf::follow(&follower.raft, follower.vote(follower.term() + 1)).await.unwrap().unwrap();
    assert_eq!(commit(second).await, Some(first.index), "an earlier term");
    let missing = EntryId { term: second.term + 1, index: second.index + 1 };
    assert_eq!(commit(missing).await, Some(first.index), "the new leader may not have the second entry");

    let log = follower.cluster.member(follower.member).ensemble.parts.source.log();
    assert_eq!(log.state().last, Some(second), "the log was truncated");
    follower.cluster.stop().await;
}

#[quorate_testkit::test]
async fn discarding_the_lease_of_the_current_term_allows_votes_and_starts_no_election() {
    let follower = Isolated::start().await;
    let term = follower.term();

    on_behalf::discard_lease(&follower.raft, follower.leader, term - 1).await.unwrap();
    assert!(!follower.grants_a_pre_vote().await);

    on_behalf::discard_lease(&follower.raft, follower.leader, term).await.unwrap();
    assert!(follower.grants_a_pre_vote().await);
    assert_eq!(follower.current_vote().await, follower.vote(term));
    follower.cluster.stop().await;
}

#[quorate_testkit::test]
async fn following_stores_the_vote_keeps_the_log_and_rejects_an_earlier_leader() {
    let follower = Isolated::start().await;
    let vote = follower.vote(follower.term());
    let log = follower.cluster.member(follower.member).ensemble.parts.source.log();

    let result = on_behalf::follow(&follower.raft, follower.vote(follower.term() - 1)).await.unwrap();

    assert!(matches!(result, Err(AppendError::HigherVote(current)) if current == vote), "{result:?}");
    assert_eq!(log.state().vote, Some(codec::encode_vote(&vote)));
    assert_eq!(log.state().last, Some(follower.last));
    follower.cluster.stop().await;
}
