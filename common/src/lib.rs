//! Helpers that Quorate's client and server share. They serve Quorate's own crates, and may change in any version.

#![cfg_attr(docsrs, feature(doc_cfg))]

mod backoff;
pub mod development;
#[cfg(all(feature = "files", unix))]
pub mod files;
mod forward;
mod host_name;
mod log_throttle;
pub mod otel;
#[cfg(all(feature = "process", unix))]
pub mod process;
mod race;
#[cfg(feature = "text")]
pub mod text;

use std::{error::Error, iter};

pub use self::{
    backoff::Backoff,
    host_name::{HostName, LookupStatus},
    log_throttle::LogThrottle,
    race::{Race, connect},
};

/// Formats an error with its sources, omitting those that an outer message already includes.
pub fn error_chain(error: &dyn Error) -> String {
    let sources = iter::successors(error.source(), |error| (*error).source()).map(ToString::to_string);
    sources
        .fold(error.to_string(), |text, source| if text.contains(&source) { text } else { format!("{text}: {source}") })
}

/// Strips a byte-order mark, surrounding whitespace and one pair of quotes, which editors and `.env` files add to the
/// values of variables.
pub fn unquote(text: &str) -> &str {
    let text = text.trim_start_matches('\u{feff}').trim();
    let quoted = |quote| text.strip_prefix(quote)?.strip_suffix(quote);
    quoted('"').or_else(|| quoted('\'')).unwrap_or(text)
}
