//! Consensus: the proposals of all members go in, and every replica applies what a quorum has on disk. No other module
//! names openraft, and this one knows nothing about session ordering or watches.
//!
//! The modules form layers, which ARCHITECTURE.md describes and `sidecar/tests/layers.rs` enforces. The re-exports
//! below are for the rest of the crate: code in here imports from the defining module.

pub(crate) mod backup;
mod codec;
mod config;
mod dispatch;
mod distance;
mod error;
mod feed;
mod forward;
mod handle;
mod health;
mod identity;
mod leader;
mod leadership;
mod membership;
#[cfg(test)]
mod micro;
mod observer;
mod peers;
mod pending;
mod raft;
mod start;
mod store;
#[cfg(test)]
mod tests;
mod topology;
mod watchdog;

pub(crate) use config::EnsembleConfig;
pub(crate) use error::EnsembleError;
pub(crate) use feed::listener::FeedListener;
pub(crate) use handle::{
    Ensemble,
    members::{MemberList, MembersError},
};
pub(crate) use health::{
    liveness::Part,
    status::{NotReady, Readiness, STALLED_AFTER, Status},
};
pub(crate) use leader::expiry_log::{ExpiryLog, Owned};
pub(crate) use membership::preflight::replace_disk;
pub(crate) use peers::faults::Faults;
pub(crate) use pending::proposal_stream::NewProposal;
pub(crate) use raft::compaction::SNAPSHOT_LOG_BYTES_MIN;
pub(crate) use store::{
    disk::{DiskOptions, EnsembleDisk},
    snapshots::SnapshotCopy,
};
pub(crate) use topology::load::Measurement;
