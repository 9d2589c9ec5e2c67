//! What an ensemble is started with, and the times and bounds that follow from it.

use std::{collections::BTreeMap, time::Duration};

use openraft::{Config, SnapshotPolicy};
use quorate_tree::{Limits, MemberId};

use super::error::EnsembleError;
use crate::{config::Address, net::PeerSecurity, telemetry::metrics::EnsembleMetrics};

/// The shortest election timeout: below it, one slow flush looks like a dead leader.
pub(crate) const ELECTION_TIMEOUT_MS_MIN: u64 = 50;

/// What an ensemble is started with.
#[derive(Clone, Debug)]
pub(crate) struct EnsembleConfig {
    /// This member.
    pub(crate) member: MemberId,
    /// The members that found the ensemble, and the peer address of each. Once it exists, these are only places to look for them.
    pub(crate) peers: BTreeMap<MemberId, String>,
    /// Addresses of members of an ensemble that exists, whichever they are: to find out who its members are.
    pub(crate) join: Vec<String>,
    /// Where this member listens for the others.
    pub(crate) peer_address: String,
    /// Where clients of ZooKeeper connect to this member, if they may.
    pub(crate) zookeeper_address: Option<String>,
    /// The listen address of the gRPC client port, if there is one.
    pub(crate) client_address: Option<String>,
    /// Where this sidecar replicates to observers, if it does.
    pub(crate) feed_address: Option<String>,
    /// The longest session timeout that clients can get.
    pub(crate) session_timeout_max: Duration,
    /// A silent leader is replaced within this time.
    pub(crate) election_timeout_ms: u64,
    /// Must be the same everywhere.
    pub(crate) limits: Limits,
    /// How often the leader looks for container and ttl nodes to delete.
    pub(crate) reap_period: Duration,
    /// A snapshot is due when the log has grown by more than this, or by more than the last snapshot has.
    pub(crate) snapshot_log_bytes_min: u64,
    /// What operators are told of how agreement goes.
    pub(crate) metrics: EnsembleMetrics,
    /// Set if members speak TLS.
    pub(crate) security: Option<PeerSecurity>,
}

/// The times that follow from the election timeout.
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

    /// The Raft crate's settings.
    pub(crate) fn raft(&self) -> Config {
        let election_ms = self.election_timeout_ms;
        Config {
            cluster_name: "quorate".into(),
            // The crate takes the upper bound for the length of the leader's lease as well, and lets a follower
            // campaign only after the lease and a random wait between the bounds. So the leader's lease is N/2, and
            // a silent leader is replaced after N/2 + N/3 to N/2 + N/2.
            election_timeout_min: election_ms / 3,
            election_timeout_max: election_ms / 2,
            // Which is also how long the answer to a heartbeat may take. They are sent when `HeartbeatTimer` says.
            heartbeat_interval: election_ms / 10,
            enable_pre_vote: Some(true),
            // Allowed once this disk may vote.
            enable_elect: false,
            // A restarted leader has lost what it knew to be committed, so it must be elected again.
            enable_leader_restore: Some(false),
            // Our own trigger and our own purge, both by bytes.
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX,
            replication_lag_threshold: u64::MAX,
            // A whole snapshot is sent in one call.
            install_snapshot_timeout: Duration::from_secs(60 * 60).as_millis() as u64,
            max_payload_entries: 1024,
            api_batch_linger_ms: 0,
            ..Config::default()
        }
    }
}

/// Hash of what members must agree on, for a quick comparison: their list as a text, and their limits.
pub(super) fn list_hash(list: &str, limits: Limits) -> u64 {
    // All of them, by name: a new one must come in here.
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

    /// How long a majority's answer keeps the leader's lease.
    pub(crate) fn lease(self) -> Duration {
        self.election / 2
    }

    /// How long a connection may take to be made.
    pub(crate) fn connect_timeout(self) -> Duration {
        self.election / 2
    }

    /// How soon after a failure to speak to a peer it is tried again.
    pub(crate) fn retry(self) -> Duration {
        self.election / 20
    }

    /// Those who campaign because the leader is gone follow each other at this distance: more than an election takes.
    pub(crate) fn turn(self) -> Duration {
        self.election / 20
    }

    /// A connection for calls on which nothing is heard for this long is asked for a sign of life. Longer than between two
    /// greetings, so that an idle one is not.
    pub(crate) fn ping(self) -> Duration {
        self.election * 8
    }

    /// A connection that gives no sign of life within this is closed.
    pub(crate) fn ping_timeout(self) -> Duration {
        self.election
    }

    /// What was sent to a peer must reach its system within this, and its process where the system has no more room.
    pub(crate) fn silence_max(self) -> Duration {
        self.election * 3 / 2
    }

    /// How long a call that should be answered at once may take.
    pub(crate) fn call_timeout(self) -> Duration {
        self.election / 2
    }

    /// Touches follow each other no closer than this, so that many sessions share one: each costs a majority an answer.
    pub(crate) fn touch_spacing(self) -> Duration {
        self.election / 10
    }

    /// How long a follower that has answered a heartbeat votes for nobody else. As long as it takes to find that a leader's
    /// process has ended, whatever the timeout, so that no election waits for it.
    pub(crate) fn vote_promise(self) -> Duration {
        (self.election / 15).min(Duration::from_millis(40))
    }

    /// A leader asks its followers this often whether they follow it, if nobody waits to know.
    pub(crate) fn heartbeat_every(self) -> Duration {
        self.election / 5
    }

    /// A member that the leader has not answered for this long has lost it.
    pub(crate) fn contact_lost(self) -> Duration {
        self.election
    }

    /// How often a member looks whether it has what is committed.
    pub(crate) fn lag_checked_every(self) -> Duration {
        self.election * 4
    }

    /// A member that does not have within this time what was committed at its beginning is not ready: with the usual
    /// settings after as long as ZooKeeper's followers may be behind.
    pub(crate) fn lag_max(self) -> Duration {
        self.election * 16
    }

    /// An observer gets a sign of life from its upstream this often.
    pub(crate) fn upstream_speaks_every(self) -> Duration {
        self.election / 2
    }

    /// An upstream that is silent for this long is given up.
    pub(crate) fn upstream_lost(self) -> Duration {
        self.election * 2
    }

    /// An observer is ready for this long after an upstream served: time to find another one.
    pub(crate) fn observer_contact_lost(self) -> Duration {
        self.election * 3
    }

    /// Touches of an observer follow each other no closer than this. Every hop may add it to a heartbeat.
    pub(crate) fn observer_touch_spacing(self) -> Duration {
        self.election / 60
    }

    /// How long a gap in the own stream may stay before everything is sent again.
    pub(crate) fn gap_patience(self) -> Duration {
        self.election / 2
    }

    /// How often things that should be are compared with what is.
    pub(crate) fn reconcile_every(self) -> Duration {
        self.election / 6
    }
}
