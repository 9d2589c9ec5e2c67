//! Which member is the leader, when this member last heard from it, and the state behind its read lease.

pub(super) mod heartbeat_quorum;
pub(super) mod vote_promise;

use std::time::Duration;

use quorate_proto::peer;
use quorate_tree::MemberId;
use tokio::{sync::watch, time::Instant};

use super::config::Timing;

/// Who leads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Leadership {
    pub(crate) term: u64,
    /// The leader of that term, once a majority has voted for it.
    pub(crate) leader: Option<MemberId>,
    /// Whether that is this member.
    pub(crate) leads: bool,
}

/// What the member knows from its stream to the leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Contact {
    /// When a leader last answered, with a majority behind it.
    pub(crate) heard: Option<Instant>,
    /// The disks behind the quorum are nearly full.
    pub(crate) writes_refused: bool,
    /// The leader should have been heard again by now.
    pub(crate) is_overdue: bool,
    /// A term, and since when every attempt to open a forwarding stream to its leader has failed.
    pub(crate) unreachable_since: Option<(u64, Instant)>,
}

impl Contact {
    /// Takes in what a leader says of itself with a heartbeat. That is as old as the heartbeat before.
    pub(crate) fn told(contact: &watch::Sender<Self>, leader: &peer::LeaderState, timing: Timing) {
        let silent = Duration::from_millis(leader.silent_ms.into()).saturating_sub(timing.heartbeat_every());
        let heard = Instant::now().checked_sub(silent);
        contact.send_modify(|known| {
            known.heard = known.heard.max(heard);
            known.writes_refused = leader.writes_refused;
            known.is_overdue = false;
        });
    }

    /// Whether this member has been unable to connect to the leader of `term` for two election timeouts.
    pub(crate) fn cannot_forward(self, term: u64, timing: Timing) -> bool {
        self.unreachable_since.is_some_and(|(of, since)| of == term && since.elapsed() >= timing.contact_lost() * 2)
    }

    /// From when on the leader counts as lost, unless it is heard before; `None` if none was heard yet.
    pub(crate) fn lost_at(self, timing: Timing) -> Option<Instant> {
        self.heard.map(|heard| heard + timing.contact_lost())
    }

    /// Whether a leader was heard lately, with a majority behind it.
    pub(crate) fn is_held(self, timing: Timing) -> bool {
        self.lost_at(timing).is_some_and(|lost_at| Instant::now() < lost_at)
    }
}

impl Leadership {
    /// The leader and its term, if there is one.
    pub(crate) fn reign(self) -> Option<(u64, MemberId)> {
        Some((self.term, self.leader?))
    }
}
