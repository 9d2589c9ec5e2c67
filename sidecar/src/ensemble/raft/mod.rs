//! Connects openraft to the layers below: its state machine, its network, and log compaction.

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
