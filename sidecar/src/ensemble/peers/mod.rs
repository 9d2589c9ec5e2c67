//! Connections between members: who is at the other end, and what that one may ask.

pub(super) mod caller_proof;
pub(super) mod distance;
mod early_connections;
pub(super) mod faults;
pub(super) mod identity;
pub(super) mod link;
pub(super) mod links;
pub(super) mod listener;
pub(super) mod refusal;
mod refusal_log;
pub(super) mod service;
mod sightings;
pub(super) mod socket;
pub(super) mod stream;
