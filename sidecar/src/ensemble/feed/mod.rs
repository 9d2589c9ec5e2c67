//! Serves the observers that replicate from this server, which may be a member or a relay
//! (`docs/decisions/0022-observers.md`).
//!
//! [`listener`] admits them. [`relay`] handles their proposals, keepalives and read barriers. [`sender`] sends them
//! committed entries and snapshots, at the rate that [`pace`] allows.

pub(super) mod listener;
mod pace;
mod relay;
mod sender;

/// No observer is further from a voter.
pub(super) const HOPS_MAX: usize = 8;
