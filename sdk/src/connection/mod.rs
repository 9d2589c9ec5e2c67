//! Session management: connecting, heartbeats, and the requests and watches that are in flight.

pub(crate) mod children;
pub(crate) mod cleanup;
pub(crate) mod closing;
pub(crate) mod core;
pub(crate) mod deferred;
pub(crate) mod delayed_releases;
pub(crate) mod janitor;
pub(crate) mod link;
mod membership;
pub(crate) mod outbox;
mod probe;
pub(crate) mod request;
pub(crate) mod saved;
pub(crate) mod session;
pub(crate) mod state;
mod timing;
pub(crate) mod watches;
