//! Which ensemble this member belongs to, and who else is in it. Only this module decides that; the layers above report
//! what they have read from disk, applied or received.
//!
//! - [`MemberIdentity`]: this member's id, disk and ensemble, and whether it may vote;
//! - [`known`] and [`registered_disks`]: the members, their addresses and their disks;
//! - [`lineage`]: whether one ensemble supersedes another;
//! - [`handshake`]: what members exchange about all this, and whether a peer is accepted;
//! - [`stale_disk`]: whether this member's data directory is an outdated copy.

pub(super) mod handshake;
pub(super) mod known;
pub(super) mod lineage;
pub(super) mod list;
pub(super) mod refusal;
mod refusal_log;
pub(super) mod registered_disks;
mod sightings;
pub(super) mod stale_disk;

use std::{
    io,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering},
    },
};

use quorate_tree::{Limits, MemberId, Zxid};
use tokio::sync::watch;
use tracing::info;

use self::{
    known::KnownMembers, lineage::Lineage, list::Addresses, refusal_log::RefusalLog, sightings::Sightings,
    stale_disk::StaleDiskCheck,
};
use super::{config::EnsembleConfig, store::disk::Credentials};
use crate::{blocking::spawn_blocking, injection::is_injected, storage::DataDir};

/// This member's identity and state, as its handshakes present them to peers.
#[derive(Debug)]
pub(crate) struct MemberIdentity {
    member: MemberId,
    disk_id: u64,
    incarnation: AtomicU64,
    limits: Limits,
    known: Arc<KnownMembers>,
    zookeeper_address: String,
    feed_address: String,
    /// The listen address of the peer port; empty if it is a wildcard.
    peer_address: String,
    joined: AtomicBool,
    ensemble_id: AtomicU64,
    first_zxid: AtomicU64,
    /// Whether this disk may be part of a new ensemble: it does not replace a lost disk, and its member is listed.
    may_bootstrap: bool,
    /// The member list in the settings.
    configured: Addresses,
    sightings: Sightings,
    /// Set when this member learns that it must stop permanently.
    dismissal: watch::Sender<Option<Dismissal>>,
    /// The ensemble's feature level.
    level: AtomicU32,
    may_vote: watch::Sender<bool>,
    /// Set during startup, before this member contacts its peers.
    stale_disk: OnceLock<Arc<StaleDiskCheck>>,
    refusals: RefusalLog,
}

/// Why a member must stop and never start with its data directory again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dismissal {
    /// An operator removed it.
    Removed,
    /// A restore or recovery replaced its ensemble.
    Superseded { successor: u64 },
}

impl MemberIdentity {
    /// Creates the identity. `accepted` is the member list with which the disk joined, if it has joined.
    pub(crate) fn new(config: &EnsembleConfig, credentials: Credentials, accepted: Option<Addresses>) -> Self {
        // Prefer the configured list if it names the same members, because it may have replaced wildcard addresses.
        let accepted = accepted.filter(|accepted| !list::still_matches(accepted, &config.peers));
        let members = accepted.unwrap_or_else(|| config.peers.clone());
        let known = Arc::new(KnownMembers::new(config.member, members, config.limits));
        if credentials.ensemble_id != 0 {
            known.bind(credentials.ensemble_id);
        }
        Self {
            member: config.member,
            disk_id: credentials.disk_id,
            incarnation: AtomicU64::new(credentials.incarnation),
            limits: config.limits,
            known,
            feed_address: config.feed_address.clone().unwrap_or_default(),
            zookeeper_address: config.zookeeper_address.clone().unwrap_or_default(),
            peer_address: Some(&config.peer_address).filter(|own| !list::is_wildcard(own)).cloned().unwrap_or_default(),
            joined: AtomicBool::new(credentials.joined),
            ensemble_id: AtomicU64::new(credentials.ensemble_id),
            first_zxid: AtomicU64::new(0),
            may_bootstrap: !credentials.replaces_lost && config.peers.contains_key(&config.member),
            configured: config.peers.clone(),
            sightings: Sightings::default(),
            dismissal: watch::Sender::default(),
            level: AtomicU32::new(0),
            may_vote: watch::Sender::new(credentials.joined || is_injected("let-an-empty-disk-vote")),
            stale_disk: OnceLock::new(),
            refusals: RefusalLog::new(config.member),
        }
    }

    pub(crate) fn member(&self) -> MemberId {
        self.member
    }

    pub(crate) fn disk_id(&self) -> u64 {
        self.disk_id
    }

    pub(crate) fn incarnation(&self) -> u64 {
        self.incarnation.load(Ordering::Relaxed)
    }

    /// Switches to a new incarnation without a restart. The identity file must already record it.
    pub(crate) fn set_incarnation(&self, incarnation: u64) {
        self.incarnation.store(incarnation, Ordering::Relaxed);
    }

    pub(crate) fn joined(&self) -> bool {
        self.joined.load(Ordering::Relaxed)
    }

    pub(crate) fn ensemble_id(&self) -> u64 {
        self.ensemble_id.load(Ordering::Relaxed)
    }

    pub(crate) fn lineage(&self) -> Lineage {
        Lineage { ensemble_id: self.ensemble_id(), first_zxid: Zxid(self.first_zxid.load(Ordering::Relaxed)) }
    }

    pub(crate) fn set_first_zxid(&self, zxid: Zxid) {
        self.first_zxid.store(zxid.0, Ordering::Relaxed);
    }

    /// Whether a version of the member list can belong to this ensemble. Version 0.2.0 could copy the list of a
    /// predecessor into a restored ensemble, and save it there.
    pub(crate) fn is_own_version(&self, version: Zxid) -> bool {
        version == Zxid(0) || version >= self.lineage().first_zxid || is_injected("trust-foreign-members")
    }

    /// The address at which this member replicates to observers; empty if it does not.
    pub(crate) fn feed_address(&self) -> &str {
        &self.feed_address
    }

    /// This member's view of the membership.
    pub(crate) fn known(&self) -> &Arc<KnownMembers> {
        &self.known
    }

    /// Whether this disk may be part of a new ensemble.
    pub(crate) fn may_bootstrap(&self) -> bool {
        let known = self.known.now();
        self.may_bootstrap && !known.is_agreed() && known.members.contains_key(&self.member)
    }

    pub(crate) fn sightings(&self) -> &Sightings {
        &self.sightings
    }

    /// Whether the leader has reported that this member was removed.
    pub(crate) fn is_removed(&self) -> bool {
        *self.dismissal.borrow() == Some(Dismissal::Removed)
    }

    /// Subscribes to the reason why this member must stop permanently.
    pub(crate) fn dismissal(&self) -> watch::Receiver<Option<Dismissal>> {
        self.dismissal.subscribe()
    }

    /// The address of this member's ZooKeeper client port; empty if it has none.
    pub(crate) fn zookeeper_address(&self) -> &str {
        &self.zookeeper_address
    }

    /// Ties this disk to an ensemble until the process exits, unless it already belongs to one. Returns whether it
    /// belongs to this one. Other ensembles are then rejected, even before the disk has joined.
    pub(crate) fn claim(&self, ensemble_id: u64) -> bool {
        let claimed = self.ensemble_id.compare_exchange(0, ensemble_id, Ordering::Relaxed, Ordering::Relaxed);
        if claimed.is_ok() {
            self.known.bind(ensemble_id);
        }
        self.ensemble_id() == ensemble_id
    }

    /// Persists that this disk has joined an ensemble with the currently known members, and allows it to vote.
    pub(crate) async fn join(&self, dir: Arc<DataDir>, ensemble_id: u64) -> io::Result<()> {
        // Bind first, so that the saved list is not one that another ensemble supplied.
        self.known.bind(ensemble_id);
        // Persist before allowing votes: after a crash, a disk that has voted must not look new.
        let list = self.known.now().text.clone();
        let recorded = spawn_blocking(move || dir.set_joined(ensemble_id, &list)).await;
        recorded.map_err(io::Error::other)?.map_err(io::Error::other)?;
        self.ensemble_id.store(ensemble_id, Ordering::Relaxed);
        self.joined.store(true, Ordering::Relaxed);
        self.may_vote.send_replace(true);
        info!(member = %self.member, ensemble = format_args!("{ensemble_id:016x}"), "joined the ensemble");
        Ok(())
    }

    /// Records the ensemble's feature level. Peers that do not support it are rejected.
    pub(crate) fn set_level(&self, level: u32) {
        self.level.store(level, Ordering::Relaxed);
    }

    /// Lets this disk vote before it has applied its registration: either it has just created the ensemble, or its log
    /// contains the registration.
    pub(crate) fn let_vote(&self) {
        self.may_vote.send_replace(true);
    }

    /// Subscribes to whether this disk may vote and campaign.
    pub(crate) fn may_vote(&self) -> watch::Receiver<bool> {
        self.may_vote.subscribe()
    }

    /// Whether this disk takes part in elections now: it may vote, and is not suspected of being stale.
    pub(crate) fn votes_now(&self) -> bool {
        *self.may_vote.borrow() && !self.stale_disk.get().is_some_and(|check| check.may_be_stale())
    }

    /// From now on this member compares its history with the peers' records of it, and reports theirs to them.
    pub(crate) fn set_stale_disk_check(&self, check: Arc<StaleDiskCheck>) {
        // This is called once per process, so the cell is empty.
        let _ = self.stale_disk.set(check);
    }

    /// Records that a leader's snapshot up to `index` is on this disk.
    pub(crate) fn received_snapshot(&self, index: u64) {
        if let Some(check) = self.stale_disk.get() {
            check.received_snapshot.fetch_max(index, Ordering::Relaxed);
        }
    }
}
