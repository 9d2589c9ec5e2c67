//! The settings of the consensus layer, and the timeouts that are derived from the election timeout.

use std::{collections::BTreeMap, time::Duration};

use openraft::{Config, SnapshotPolicy};
use quorate_tree::{Limits, MemberId};

use super::error::EnsembleError;
use crate::{config::Address, net::PeerSecurity, telemetry::metrics::EnsembleMetrics};

/// The minimum election timeout. With a shorter one, a scheduling delay looks like a leader failure.
pub(crate) const ELECTION_TIMEOUT_MS_MIN: u64 = 50;

/// The consensus settings of one member or observer.
#[derive(Clone, Debug)]
pub(crate) struct EnsembleConfig {
    /// This member's id.
    pub(crate) member: MemberId,
    /// The initial members and their peer addresses. After bootstrap, these are only seed addresses.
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
    /// The feature level of a new ensemble whose members all support it.
    pub(crate) initial_level: u32,
    /// A snapshot is due once the log has grown by both this many bytes and the size of the last snapshot.
    pub(crate) snapshot_log_bytes_min: u64,
    /// The consensus metrics.
    pub(crate) metrics: EnsembleMetrics,
    /// Set if peer connections use TLS.
    pub(crate) security: Option<PeerSecurity>,
}

/// The timeouts and intervals that are derived from the election timeout.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    election: Duration,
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
        Timing { election: Duration::from_millis(self.election_timeout_ms) }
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

impl Timing {
    #[cfg(test)]
    pub(crate) fn of(election: Duration) -> Self {
        Self { election }
    }

    /// The duration of openraft's leader lease after a quorum has responded.
    pub(crate) fn lease(self) -> Duration {
        self.election / 2
    }

    /// The timeout for establishing a peer connection.
    pub(crate) fn connect_timeout(self) -> Duration {
        self.election / 2
    }

    /// The delay before a failed request to a peer is retried.
    pub(crate) fn retry(self) -> Duration {
        self.election / 20
    }

    /// The interval between the followers' campaigns after the leader has exited. An election takes less time.
    pub(crate) fn turn(self) -> Duration {
        self.election / 20
    }

    /// How long a gRPC peer connection may be silent before it is pinged. This exceeds the interval between
    /// handshakes, so a healthy idle connection is never pinged.
    pub(crate) fn ping(self) -> Duration {
        self.election * 8
    }

    /// A connection that does not respond to a ping within this time is closed.
    pub(crate) fn ping_timeout(self) -> Duration {
        self.election
    }

    /// How long sent data may remain unacknowledged by the peer's TCP stack, or blocked by a full receive buffer.
    pub(crate) fn silence_max(self) -> Duration {
        self.election * 3 / 2
    }

    /// The timeout of a peer request that is normally answered immediately.
    pub(crate) fn call_timeout(self) -> Duration {
        self.election / 2
    }

    /// The timeout of a vote request, which waits for the voter's disk.
    pub(crate) fn vote_timeout(self) -> Duration {
        self.election * 16
    }

    /// The minimum interval between keepalives. Each needs a quorum confirmation, so many sessions should share one.
    pub(crate) fn keepalive_spacing(self) -> Duration {
        self.election / 10
    }

    /// An entry that takes longer than this to commit shows that disks are slow, so reads stop waiting for entries.
    pub(crate) fn slow_commit(self) -> Duration {
        self.election / 5
    }

    /// How long a follower refuses to vote for another member after it has answered a heartbeat. The cap is about the
    /// time it takes to detect that the leader's process has exited, so that the promise does not delay a failover.
    pub(crate) fn vote_promise(self) -> Duration {
        (self.election / 15).min(Duration::from_millis(40))
    }

    /// The interval between the leader's heartbeats while no request is waiting for a confirmation.
    pub(crate) fn heartbeat_every(self) -> Duration {
        self.election / 5
    }

    /// A member that has not heard from the leader for this long considers it lost.
    pub(crate) fn contact_lost(self) -> Duration {
        self.election
    }

    /// How often a member checks whether it has caught up with the commit index.
    pub(crate) fn lag_checked_every(self) -> Duration {
        self.election * 4
    }

    /// How long a member may take to reach a given commit index before it becomes unready. With the default settings,
    /// this is about as long as ZooKeeper's followers may lag.
    pub(crate) fn lag_max(self) -> Duration {
        self.election * 16
    }

    /// The interval between an upstream's heartbeats to an observer.
    pub(crate) fn upstream_heartbeat_every(self) -> Duration {
        self.election / 2
    }

    /// An observer disconnects from an upstream that is silent for this long.
    pub(crate) fn upstream_lost(self) -> Duration {
        self.election * 2
    }

    /// How long an observer stays ready without a serving upstream, which gives it time to find another one.
    pub(crate) fn observer_contact_lost(self) -> Duration {
        self.election * 3
    }

    /// The minimum interval between an observer's keepalives. Every hop can add it to a client's heartbeat latency.
    pub(crate) fn observer_keepalive_spacing(self) -> Duration {
        self.election / 60
    }

    /// How long a gap in this server's proposal stream may persist before all pending proposals are resent.
    pub(crate) fn gap_timeout(self) -> Duration {
        self.election / 2
    }

    /// The interval of the periodic checks that compare the desired state with the actual state.
    pub(crate) fn reconcile_every(self) -> Duration {
        self.election / 6
    }
}
