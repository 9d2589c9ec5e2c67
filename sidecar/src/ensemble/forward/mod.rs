//! Sends this member's pending proposals, keepalives and read barriers to the current leader.

pub(super) mod stream;
pub(super) mod stream_restart;
