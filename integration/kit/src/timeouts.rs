//! The timeouts of tests that are not about them. They outlast a pause of the host of several seconds.
//!
//! A test of an expiry causes it, for example with `TestEnsemble::expire_session`. A test that has to wait for a timeout
//! sets a short one, and runs on the simulated machine.

use std::time::Duration;

use quorate_sidecar::{
    internal::limits,
    testing::{TestEnsemble, TestEnsembleBuilder},
};

/// The tick of the members. Sessions last at least two ticks, even if a client asks for less, and at most twenty.
pub const TICK: Duration = Duration::from_secs(5);

/// The election timeout of the members. A leader that is killed or shut down is replaced without waiting for it.
pub const ELECTION: Duration = Duration::from_secs(8);

/// The session timeout for a client whose default is shorter.
pub const SESSION: Duration = Duration::from_secs(30);

/// Returns a builder for an ensemble with these timeouts.
///
/// A single voter gets the default of `quorate serve` instead of [`ELECTION`], which would only delay its start. If it
/// has observers in real time, set [`ELECTION`] for them.
pub fn ensemble(members: u8) -> TestEnsembleBuilder {
    let election = if members == 1 { Duration::from_millis(limits::ELECTION_TIMEOUT_MS) } else { ELECTION };
    TestEnsemble::builder().members(members).tick(TICK).election_timeout(election)
}
