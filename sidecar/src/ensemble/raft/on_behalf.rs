//! The requests that a follower hands to its own Raft node on behalf of the leader, because openraft has no method for
//! their effects. No other module builds a message that its sender did not send.
//!
//! `tests/on_behalf.rs` has the contract that each relies on. Run it before you update openraft.

use openraft::{
    errors::{Fatal, RaftError},
    raft::{AppendEntriesRequest, AppendResult, TransferLeaderRequest},
};
use quorate_tree::MemberId;

use super::state_machine::Raft;
use crate::{
    ensemble::codec::{
        log_id_of,
        types::{Types, Vote},
    },
    storage::EntryId,
};

/// Commits the log up to `entry`, as the next request from the `leader` of its term would. The caller must know that a
/// majority has stored it. Only entries that this leader has sent or confirmed are committed, and none if a later term
/// has begun.
pub(crate) async fn commit(raft: &Raft, leader: MemberId, entry: EntryId) {
    let log_id = Some(log_id_of(entry.term, entry.index));
    let request = AppendEntriesRequest {
        vote: Vote::new_committed(entry.term, leader.0.into()),
        prev_log_id: log_id,
        leader_commit: log_id,
        entries: Vec::new(),
    };
    // A rejection is harmless. If Raft has stopped, `leader_watch` shuts this member down.
    _ = raft.append_entries(request).await;
}

/// Discards the lease of the `leader` of `term`, so that this member can grant votes, as a transfer to another member
/// would. It starts no election, and does nothing if a later term has begun.
pub(crate) async fn discard_lease(raft: &Raft, leader: MemberId, term: u64) -> Result<(), Fatal<Types>> {
    let leader = leader.0.into();
    let transfer_to_itself = TransferLeaderRequest::new(Vote::new_committed(term, leader), leader, None);
    raft.handle_transfer_leader(transfer_to_itself).await.map(drop)
}

/// Follows the leader with this `vote`, as its heartbeat would. Succeeds when the vote is on disk.
pub(crate) async fn follow(raft: &Raft, vote: Vote) -> Result<AppendResult<Types>, RaftError<Types>> {
    raft.append_entries(AppendEntriesRequest { vote, prev_log_id: None, leader_commit: None, entries: Vec::new() })
        .await
}
