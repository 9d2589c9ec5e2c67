//! The leader's work (batching proposals, confirming reads, expiring sessions), and the detection and replacement of a
//! failed leader.

pub(super) mod cold_start;
mod engine;
pub(super) mod expiry_log;
pub(super) mod failure_detector;
pub(super) mod heartbeat_timer;
pub(super) mod queue;
pub(super) mod session_changes;
mod stamps;
mod streams;
pub(super) mod task;
pub(super) mod transfer;
