//! Tracks rejected handshakes in both directions, and logs each rejection once when it starts and once when it stops.

use std::{collections::HashMap, time::Duration};

use parking_lot::Mutex;
use quorate_tree::MemberId;
use tracing::{info, warn};

use super::refusal::PeerRefusal;
use crate::clock::{Clock, Moment};

/// The most recent handshake rejection for each peer, in each direction.
#[derive(Debug)]
pub(super) struct RefusalLog {
    member: MemberId,
    refused_peers: Mutex<HashMap<(MemberId, Side), Refused>>,
}

/// The most recent rejection for one peer and direction.
#[derive(Debug)]
struct Refused {
    refusal: PeerRefusal,
    /// The disk that was rejected. A stray process may use the id of a healthy member.
    disk_id: u64,
    at: Moment,
    state: State,
}

/// The logging state of a rejection. One that comes and goes is logged only when it first starts and first stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Logged,
    Repeated,
    Over,
}

/// A rejection that has not recurred for this long is forgotten. Running members call several times per second.
const FORGET_AFTER: Duration = Duration::from_secs(60);

/// Which member received the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Side {
    Us,
    Them,
}

impl RefusalLog {
    pub(super) fn new(member: MemberId) -> Self {
        Self { member, refused_peers: Mutex::default() }
    }

    pub(super) fn refused(&self, peer: MemberId, side: Side, disk_id: u64, refusal: &PeerRefusal) {
        let now = Clock::now();
        let mut refused_peers = self.refused_peers.lock();
        let is_same = |before: &&Refused| refusal.repeats(&before.refusal) && now.since(before.at) < FORGET_AFTER;
        let before = refused_peers.get(&(peer, side)).filter(is_same).map(|before| before.state);
        let state = if matches!(before, None | Some(State::Logged)) { State::Logged } else { State::Repeated };
        refused_peers.insert((peer, side), Refused { refusal: refusal.clone(), disk_id, at: now, state });
        drop(refused_peers);
        if before.is_none() {
            let member = self.member;
            let reason = refusal.to_string();
            match side {
                Side::Us => warn!(%member, %peer, reason, "rejected handshake from peer"),
                Side::Them if matches!(refusal, PeerRefusal::ByPeer { .. }) => {
                    warn!(%member, %peer, reason, "peer rejected the handshake");
                }
                Side::Them => warn!(%member, %peer, reason, "rejected handshake response from peer"),
            }
        }
    }

    pub(super) fn reconciled(&self, peer: MemberId, side: Side, disk_id: u64) {
        let mut refused_peers = self.refused_peers.lock();
        let refused = refused_peers.get_mut(&(peer, side)).filter(|refused| refused.disk_id == disk_id);
        if refused.is_some_and(|refused| std::mem::replace(&mut refused.state, State::Over) == State::Logged) {
            drop(refused_peers);
            info!(member = %self.member, %peer, "peer handshake succeeds again");
        }
    }

    /// The rejections that are still in effect.
    pub(super) fn current(&self) -> Vec<PeerRefusal> {
        let now = Clock::now();
        let mut refused_peers = self.refused_peers.lock();
        refused_peers.retain(|_, refused| now.since(refused.at) < FORGET_AFTER);
        refused_peers
            .values()
            .filter(|refused| refused.state != State::Over)
            .map(|refused| refused.refusal.clone())
            .collect()
    }
}
