//! The side of the Raft crate: its log store, its state machine, its network, and the translation between its types and
//! those of the log.

pub(super) mod append_memory;
pub(super) mod batched_commits;
pub(super) mod batched_replies;
pub(super) mod codec;
pub(super) mod command_codec;
pub(super) mod early_commits;
pub(super) mod heartbeats;
mod log_line;
pub(super) mod log_store;
pub(super) mod network;
pub(super) mod state_machine;
pub(super) mod types;
