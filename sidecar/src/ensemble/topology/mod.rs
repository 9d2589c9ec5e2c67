//! This server's position in the replication tree of observers: its upstream, its downstream observers, and the
//! members' feed addresses.

pub(super) mod member_feeds;
pub(super) mod slots;
pub(super) mod upstream;
