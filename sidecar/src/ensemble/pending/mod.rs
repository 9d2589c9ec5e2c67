//! The requests of this server that wait for the leader or the upstream: proposals, keepalives and read barriers.
//!
//! They outlive any connection, and are sent again on the next one. Members and observers use the same types.

pub(super) mod barriers;
pub(super) mod keepalives;
pub(super) mod proposal_stream;
pub(super) mod relayed;
