//! Metrics, the audit log, trace context and logging helpers.
//!
//! Several members can run in one process, so each has its own [`metrics::Metrics`]. The embedding program decides
//! where logs and spans go.

use std::error::Error;

pub(crate) mod audit;
mod log_throttle;
pub(crate) mod metrics;
pub(crate) mod traces;

pub(crate) use log_throttle::LogThrottle;

/// The version of this build.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Formats an error with its sources, omitting those that an outer message already includes.
pub fn error_chain(error: &dyn Error) -> String {
    let sources = std::iter::successors(error.source(), |error| (*error).source()).map(ToString::to_string);
    sources
        .fold(error.to_string(), |text, source| if text.contains(&source) { text } else { format!("{text}: {source}") })
}
