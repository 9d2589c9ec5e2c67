//! Monitors the health of this member and its peers, for readiness, liveness and `quorate status`.

pub(super) mod disk_space;
pub(super) mod divergence;
pub(super) mod liveness;
pub(super) mod low_level;
pub(super) mod memory;
pub(super) mod peers;
pub(super) mod progress;
pub(super) mod readiness;
pub(super) mod slowness;
pub(super) mod stall;
pub(super) mod stalled_disk;
pub(super) mod status;
pub(super) mod step_down;
