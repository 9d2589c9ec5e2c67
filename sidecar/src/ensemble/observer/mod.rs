//! A server without a vote or a Raft node. It applies the entries that its upstream has applied, and forwards its
//! clients' requests (`docs/decisions/0022-observers.md`).
//!
//! [`search`] finds an upstream, and [`uplink`] exchanges requests with it. [`follower`] applies its log to the
//! [`replica`], which is stored in a [`cache`].

mod cache;
mod follower;
mod health;
mod replica;
mod search;
mod start;
mod uplink;
