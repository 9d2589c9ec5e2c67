//! Locks and elections on the real sidecar, in process: what must hold, and what must hold when things die.

mod cancel;
mod company;
mod election;
mod exclusion;
mod fallback;
mod fence;
mod lock;
mod loss;
mod partitions;
mod replaced;
mod support;
