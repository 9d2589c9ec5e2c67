//! Reads a member's identity, newest snapshot and log at startup.

use std::{collections::BTreeMap, sync::Arc};

use openraft::RaftLogReader;
use quorate_tree::{DesiredMembership, MemberId, StreamPosition, Tree};
use tracing::info;

use crate::{
    blocking::spawn_blocking,
    ensemble::{
        config::EnsembleConfig,
        error::EnsembleError,
        identity::{MemberIdentity, list, registered_disks::RegisteredDisks},
        membership::tracker,
        store::{
            disk::EnsembleDisk,
            log::LogStore,
            snapshots::{SnapshotStore, align_log},
        },
    },
    replica::Replica,
    storage::{DataDir, DiskSpace, Log},
};

/// A member's open data directory, and the state that was read from it.
pub(super) struct LoadedDisk {
    pub(super) dir: Arc<DataDir>,
    pub(super) log: Log,
    pub(super) space: DiskSpace,
    pub(super) snapshots: Arc<SnapshotStore>,
    pub(super) identity: Arc<MemberIdentity>,
    pub(super) disks: Arc<RegisteredDisks>,
    /// The newest position of each proposal stream in the log.
    pub(super) logged_positions: BTreeMap<MemberId, StreamPosition>,
    /// The ensemble in which the snapshot has this disk registered.
    pub(super) registered_in: Option<u64>,
}

impl LoadedDisk {
    /// Loads the newest snapshot into the replica, and reads the identity and the disk registrations.
    pub(super) async fn on(
        disk: EnsembleDisk,
        config: &EnsembleConfig,
        replica: &Arc<Replica>,
    ) -> Result<Self, EnsembleError> {
        let accepted = list::parse(&disk.dir.identity().list);
        let identity = Arc::new(MemberIdentity::new(config, disk.credentials(), accepted));
        let EnsembleDisk { dir, log, snapshots, space } = disk;
        if !identity.joined() && !config.peers.contains_key(&config.member) && config.join.is_empty() {
            log.close().await;
            return Err(EnsembleError::NotListed { member: config.member, list: list::text(&config.peers) });
        }
        let saved = tracker::saved_membership(dir.path(), identity.ensemble_id());
        let disks = Arc::new(RegisteredDisks::new(identity.known().clone()));
        let snapshots = Arc::new(SnapshotStore::new(snapshots, config.limits));
        let logged_positions = load(&snapshots, &log, replica, &identity, &disks, saved).await;
        if logged_positions.is_err() {
            // Release the directory, which the caller may quarantine next.
            log.close().await;
        }
        let logged_positions = logged_positions?;
        let known = identity.known().now();
        if identity.joined() && !list::still_matches(&known.members, &config.peers) && !config.peers.is_empty() {
            let settings = list::text(&config.peers);
            let members = &known.text;
            info!(
                settings,
                members,
                "the configured member list differs from the ensemble's membership; using it only to discover \
                     members"
            );
        }
        if disks.registered(config.member) == Some(identity.disk_id()) {
            // This member may have acknowledged entries, and then stopped before applying its registration.
            identity.let_vote();
        }
        let own = (config.member, identity.disk_id());
        let registered_in = replica.read(|tree| tree.ensemble_id().filter(|_| tree.disks().any(|disk| disk == own)));
        if let Some(ensemble_id) = registered_in.filter(|_| !identity.joined()) {
            identity.claim(ensemble_id);
        }
        Ok(Self { dir: Arc::new(dir), log, space, snapshots, identity, disks, logged_positions, registered_in })
    }
}

/// Loads the newest usable snapshot into the replica, and truncates the log if it conflicts. Returns the newest
/// position of each proposal stream in the log.
async fn load(
    snapshot_store: &Arc<SnapshotStore>,
    log: &Log,
    replica: &Arc<Replica>,
    identity: &MemberIdentity,
    disks: &RegisteredDisks,
    saved: Option<DesiredMembership>,
) -> Result<BTreeMap<MemberId, StreamPosition>, EnsembleError> {
    let loading = {
        let snapshot_store = snapshot_store.clone();
        let log = log.clone();
        let replica = replica.clone();
        move || -> Result<(), EnsembleError> {
            if let Some((snapshot, tree)) = snapshot_store.load_newest(&log)? {
                replica.install(tree, snapshot.index());
            }
            Ok(())
        }
    };
    spawn_blocking(loading).await??;
    identity.set_level(replica.read(Tree::level));
    identity.set_first_zxid(replica.read(Tree::first_zxid));
    if let Some(desired) = saved.filter(|desired| identity.is_own_version(desired.zxid)) {
        identity.known().agreed(&desired);
    }
    let mut behind = 0;
    if let Some(snapshot) = snapshot_store.current() {
        align_log(log, &snapshot).await?;
        if let Some(desired) = replica.read(|tree| tree.roster().cloned()) {
            identity.known().agreed(&desired);
        }
        replica.read(|tree| disks.refresh(tree));
        behind = snapshot.index() + 1;
    }
    let mut log = LogStore::new(log.clone());
    let entries = log.entries_stream(behind..).await;
    disks.scan_log(entries).await.map_err(EnsembleError::Log)
}
