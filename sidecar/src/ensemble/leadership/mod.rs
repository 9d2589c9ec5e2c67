//! Which member is the leader, when this member last heard from it, and the state behind its read lease.

pub(super) mod changes;
pub(super) mod heartbeat_quorum;
pub(super) mod reports;
pub(super) mod vote_promise;

use std::time::Duration;

use quorate_proto::peer;
use quorate_tree::MemberId;
use tokio::{sync::watch, time::Instant};

use super::config::Timing;

/// The current term and its leader, as far as this member knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Leadership {
    pub(crate) term: u64,
    /// The leader of that term, once a majority has voted for it.
    pub(crate) leader: Option<MemberId>,
    /// Whether this member is the leader.
    pub(crate) leads: bool,
}

/// The state of this member's contact with the leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Contact {
    /// When this member last heard from a leader that had a quorum.
    pub(crate) heard: Option<Instant>,
    /// Whether the leader rejects writes because too many disks are nearly full.
    pub(crate) writes_refused: bool,
    /// Whether the leader's next heartbeat is overdue.
    pub(crate) is_overdue: bool,
    /// A term, and since when this member has had no working forwarding stream to its leader.
    pub(crate) unreachable_since: Option<(u64, Instant)>,
    /// Changes while a large frame from this member is arriving at the leader.
    pub(crate) forwarded_parts: u64,
    /// The number of the last keepalive from this member that has arrived at the leader.
    pub(crate) forwarded_keepalive: u64,
    /// Why this member cannot serve clients although the leader's heartbeats arrive.
    pub(crate) stuck: Option<Stuck>,
}

/// The direction in which a follower and its leader make no progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Stuck {
    #[error(
        "forwarding to the leader is stuck although its heartbeats arrive; check the network path to its peer port"
    )]
    Forwarding,
    #[error("replication from the leader is stuck although its heartbeats arrive; check the network path and its MTU")]
    Replication,
}

impl Contact {
    /// Records the state in a leader's heartbeat. It reflects the previous round, so one interval is discounted. A
    /// member that is `stuck` loses its contact, so that its clients move.
    pub(crate) fn record(
        contact: &watch::Sender<Self>,
        leader: &peer::LeaderState,
        stuck: Option<Stuck>,
        timing: Timing,
    ) {
        let silent = Duration::from_millis(leader.silent_ms.into()).saturating_sub(timing.heartbeat_every());
        let heard = Instant::now().checked_sub(silent);
        contact.send_modify(|known| {
            known.stuck = stuck;
            known.writes_refused = leader.writes_refused;
            known.forwarded_parts = leader.forwarded_parts;
            known.forwarded_keepalive = leader.forwarded_keepalive;
            if stuck.is_none() {
                known.heard = known.heard.max(heard);
                known.is_overdue = false;
            }
        });
    }

    /// The time at which the leader counts as lost unless it is heard again; `None` if no leader was heard yet.
    pub(crate) fn lost_at(self, timing: Timing) -> Option<Instant> {
        self.heard.map(|heard| heard + timing.contact_lost())
    }

    /// Whether this member recently heard from a leader that had a quorum.
    pub(crate) fn is_held(self, timing: Timing) -> bool {
        self.lost_at(timing).is_some_and(|lost_at| Instant::now() < lost_at)
    }
}

impl Leadership {
    /// The leader and its term, if there is one.
    pub(crate) fn term_and_leader(self) -> Option<(u64, MemberId)> {
        Some((self.term, self.leader?))
    }
}
