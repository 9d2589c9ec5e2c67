//! A server without a vote or a Raft node. It applies the entries that its upstream has applied, and forwards its
//! clients' requests (`docs/decisions/0022-observers.md`).
//!
//! An observer loads its data directory, and reports the last entry that it applied to its upstream, which is a member
//! or another observer. The upstream sends the entries that it has applied since, or a snapshot. The frontends,
//! sessions and replica are the same as on a member.
//!
//! [`search`] finds an upstream, and [`uplink`] exchanges requests with it. [`follower`] applies its log to the
//! [`replica`], which is stored in a [`cache`].

mod cache;
mod follower;
mod health;
mod replica;
mod search;
mod selection;
mod start;
mod uplink;
