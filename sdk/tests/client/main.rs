//! The SDK, on real members and on a scripted one.

mod calls;
mod connector;
mod ensemble;
mod moving;
mod mzxid;
mod mzxid_races;
mod old_server;
mod other_ensemble;
mod peer;
mod runtime;
mod session;
mod silent;
mod slow_link;
mod watch;
