//! The settings of the consensus layer.

mod timing;

use std::{collections::BTreeMap, time::Duration};

use openraft::{Config, SnapshotPolicy};
use quorate_tree::{Limits, MemberId};

pub(crate) use self::timing::Timing;
use super::error::EnsembleError;
use crate::{config::Address, net::PeerSecurity, telemetry::metrics::EnsembleMetrics};

/// The minimum election timeout. With a shorter one, a scheduling delay looks like a leader failure.
pub(crate) const ELECTION_TIMEOUT_MS_MIN: u64 = 50;

/// The consensus settings of one member or observer.
#[derive(Clone, Debug)]
pub(crate) struct EnsembleConfig {
    /// This member's id.
    pub(crate) member: MemberId,
    /// The initial members and their peer addresses. Once this member has joined, these are only seed addresses.
    pub(crate) peers: BTreeMap<MemberId, String>,
    /// Seed addresses of an existing ensemble, from which this server learns the member list.
    pub(crate) join: Vec<String>,
    /// The listen address of the peer port.
    pub(crate) peer_address: String,
    /// The address of the ZooKeeper client port, if there is one.
    pub(crate) zookeeper_address: Option<String>,
    /// The listen address of the gRPC client port, if there is one.
    pub(crate) client_address: Option<String>,
    /// The address at which this server replicates to observers, if it does.
    pub(crate) feed_address: Option<String>,
    /// The longest session timeout that clients can get.
    pub(crate) session_timeout_max: Duration,
    /// A silent leader is replaced within this time.
    pub(crate) election_timeout_ms: u64,
    /// The state machine's limits, which must be the same on all members.
    pub(crate) limits: Limits,
    /// How often the leader checks for container and TTL nodes to delete.
    pub(crate) reap_period: Duration,
    /// The feature level of a new ensemble.
    pub(crate) initial_level: u32,
    /// A snapshot is due once the log has grown by both this many bytes and the size of the last snapshot.
    pub(crate) snapshot_log_bytes_min: u64,
    /// The consensus metrics.
    pub(crate) metrics: EnsembleMetrics,
    /// Set if peer connections use TLS.
    pub(crate) security: Option<PeerSecurity>,
}

impl EnsembleConfig {
    pub(crate) fn check(&self) -> Result<(), EnsembleError> {
        let listed = self.peers.keys().find(|member| [0, 255].contains(&member.0));
        if let Some(&id) = listed.or(Some(&self.member).filter(|member| member.0 == 0)) {
            return Err(EnsembleError::MemberId { id });
        }
        let is_address = |address: &&String| address.parse::<Address>().is_ok();
        if let Some((member, address)) = self.peers.iter().find(|(_, address)| !is_address(address)) {
            return Err(EnsembleError::PeerAddress { member: *member, address: address.clone() });
        }
        if self.election_timeout_ms < ELECTION_TIMEOUT_MS_MIN {
            return Err(EnsembleError::ElectionTimeout {
                ms: self.election_timeout_ms,
                ms_min: ELECTION_TIMEOUT_MS_MIN,
            });
        }
        Ok(())
    }

    pub(crate) fn timing(&self) -> Timing {
        Timing::of(Duration::from_millis(self.election_timeout_ms))
    }

    /// Derives openraft's configuration.
    pub(crate) fn raft(&self) -> Config {
        let election_ms = self.election_timeout_ms;
        Config {
            cluster_name: "quorate".into(),
            // openraft also uses the maximum as the leader lease, and a follower campaigns only after the lease plus a
            // random delay between the minimum and the maximum. With an election timeout of N, the lease is N/2, and
            // a silent leader is replaced after N/2 + N/3 to N/2 + N/2.
            election_timeout_min: election_ms / 3,
            election_timeout_max: election_ms / 2,
            // `HeartbeatTimer` schedules the heartbeats, so this only decides when openraft logs a response as late.
            heartbeat_interval: election_ms / 10,
            enable_tick: false,
            enable_pre_vote: Some(true),
            // Elections are enabled later, once this disk may vote.
            enable_elect: false,
            // The commit index is not persisted, so a restarted leader must be elected again.
            enable_leader_restore: Some(false),
            // `raft/compaction.rs` triggers snapshots and purges the log, based on its size in bytes.
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX,
            replication_lag_threshold: u64::MAX,
            // A whole snapshot is sent in one call.
            install_snapshot_timeout: Duration::from_secs(60 * 60).as_millis() as u64,
            max_payload_entries: 1024,
            api_batch_linger_ms: Some(0),
            ..Config::default()
        }
    }
}

/// Hashes the settings that members must agree on: the formatted member list and the limits.
pub(super) fn list_hash(list: &str, limits: Limits) -> u64 {
    // Destructure exhaustively, so that a new limit cannot be left out of the hash.
    let Limits {
        node_bytes_max,
        path_bytes_max,
        multi_ops_max,
        sessions_max,
        session_outcomes_max,
        session_outcome_bytes_max,
        acl_entries_max,
        acl_bytes_max,
        client_name_bytes_max,
    } = limits;
    let limits = [
        node_bytes_max,
        path_bytes_max,
        multi_ops_max,
        sessions_max,
        session_outcomes_max,
        session_outcome_bytes_max,
        acl_entries_max,
        acl_bytes_max,
        client_name_bytes_max,
    ];
    xxhash_rust::xxh3::xxh3_64(format!("{list} {limits:?}").as_bytes())
}
