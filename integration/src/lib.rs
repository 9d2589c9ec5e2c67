//! Support for tests that verify an ensemble's guarantees under crashes, partitions and data loss.
//!
//! - [`harness`] runs ensembles, as processes or in this one, and injects faults.
//! - [`workloads`] runs clients against an ensemble and records what they observe.
//! - [`checkers`] verifies those observations.
//!
//! Workloads use the other two, which are independent of each other. The modules are re-exported here to keep the
//! imports of tests short.

pub mod checkers;
pub mod harness;
pub mod workloads;

pub use quorate_testkit::{peers, process, wait};

pub use self::{
    checkers::{history, holders, linearizable, model, order},
    harness::{admin, cluster, ensemble, local, pki, proxy, raw},
    workloads::{self as work, load},
};

/// The waits that return an error, which scenarios use.
pub mod eventually {
    pub use quorate_testkit::wait::{PATIENCE as SOON, TooLate, never, try_eventually as eventually};
}

/// The directory of this package, which contains the files that tests read.
pub const DIRECTORY: &str = env!("CARGO_MANIFEST_DIR");
