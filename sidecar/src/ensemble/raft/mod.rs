//! Connects openraft to the layers below: its state machine, its network, and log compaction.
//!
//! # Undocumented behavior of openraft
//!
//! Before you change the version of openraft, check that it still behaves as these modules assume, and run 2,000 seeds
//! of the simulation.
//!
//! - `dispatch/peer_service.rs`: It handles requests in the order of their first poll, so that appends stay in order
//!   and `with_raft_state` sees an earlier heartbeat. It responds to a request without entries only after it has saved
//!   the vote.
//! - `raft/early_commits.rs`: It accepts a commit index in a request that the follower itself has built, and applies
//!   entries that the local disk does not have yet.
//! - `raft/compaction.rs`: It saves the vote of a term before it applies that term's entries, so that no snapshot is
//!   ahead of the vote.
//! - `leader/task.rs`: It has not appended an entry that it rejects for an expired lease, and rejects one for another
//!   reason only if the term is ending.
//! - `store/log.rs`: It does not need a truncation or a purge to be durable before the next write.
//! - `config/mod.rs`, `store/election_pause.rs`: It uses the longest election timeout as the leader's lease, and starts
//!   every election after a timeout with a pre-vote.
//! - `leader/failure_detector.rs`, `dispatch/peer_service.rs`: It discards the lease when it handles a transfer to
//!   another member, and waives it for a vote request that names the current leader.
//! - `raft/network.rs`, `raft/replication_stream.rs`, `raft/heartbeats.rs`: It uses a separate client for heartbeats,
//!   names the follower's matched entry in each, cancels no request, polls a stream to its end, and purges the log only
//!   after a stream has failed.
//! - `raft/state_machine.rs`, `raft/leader_watch.rs`: It builds snapshots only through `try_create_snapshot_builder`,
//!   and reports a new leader only together with a new vote.
//!
//! The first four affect safety. The simulation checks their results independently: an applied entry must be on a
//! majority of the disks, and a granted vote on the voter's disk.

pub(super) mod append_memory;
pub(super) mod batched_commits;
pub(super) mod batched_replies;
pub(super) mod compaction;
pub(super) mod early_commits;
pub(super) mod heartbeats;
pub(super) mod leader_watch;
pub(super) mod network;
pub(super) mod on_behalf;
mod replication_stream;
pub(super) mod snapshot_sender;
pub(super) mod state_machine;
