//! Metrics, the audit log, trace context and logging helpers.
//!
//! Several members can run in one process, so each has its own [`metrics::Metrics`]. The embedding program decides
//! where logs and spans go.

pub(crate) mod audit;
pub(crate) mod metrics;
pub(crate) mod traces;

pub(crate) use quorate_common::LogThrottle;
pub use quorate_common::error_chain;

/// The version of this build.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");
