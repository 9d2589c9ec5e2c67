//! Connections between servers: sockets, framed streams, and one authenticated link to each peer.

pub(super) mod caller_proof;
pub(super) mod direct;
mod early_connections;
pub(super) mod faults;
pub(super) mod link;
pub(super) mod links;
mod names;
pub(super) mod socket;
pub(super) mod stream;
