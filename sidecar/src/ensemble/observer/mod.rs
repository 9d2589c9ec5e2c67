//! A sidecar without a vote: it applies what its upstream has applied, and sends up what its clients want
//! (`docs/decisions/0022-observers.md`). It runs no Raft core.
//!
//! - [`search`]: finds an upstream;
//! - [`uplink`]: speaks with it, and looks for another one when it has to;
//! - [`follower`]: takes in the log, into the [`copy`], which is kept in a [`cache`];
//! - [`view`]: what is known of all that, and whether clients can be served;
//! - [`start`]: how it is put together.

mod cache;
mod copy;
mod follower;
mod search;
pub(super) mod start;
mod uplink;
pub(super) mod view;
