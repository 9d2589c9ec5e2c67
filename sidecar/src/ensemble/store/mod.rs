//! The log, the snapshots and the free space of this server's data directory, as the other layers use them.

pub(super) mod applied_log;
pub(super) mod disk;
pub(super) mod election_pause;
pub(super) mod free_space;
pub(super) mod log;
pub(super) mod rate_limiter;
pub(super) mod snapshot_writer;
pub(super) mod snapshots;
