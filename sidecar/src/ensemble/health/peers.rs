//! Polls the other members with handshakes, and records their health for operators. Consensus does not depend on this,
//! because Raft detects failures itself. The responses also reveal whether this member's disk is stale
//! ([`stale_disk`](crate::ensemble::identity::stale_disk)).
//!
//! Task: [`monitor_peers`], with one handshake in flight per peer.

use std::{collections::BTreeMap, pin::pin, sync::Arc, time::Duration};

use parking_lot::Mutex;
use quorate_proto::peer::Greeting;
use quorate_tree::MemberId;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::status::{PeerReport, STALLED_AFTER, StatusView};
use crate::{
    clock::sleep_with_others,
    config::MemoryBudget,
    ensemble::{
        peers::{link::PeerLink, links::Links},
        topology::member_feeds::FeedDirectory,
    },
    status::Condition,
    telemetry::metrics::EnsembleMetrics,
};

/// How often a peer is polled.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The delay before a failed poll is retried.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A peer counts as down after this many consecutive failed polls, or once a handshake has had no response for 1.5
/// election timeouts.
const UNANSWERED_MAX: u32 = 3;

/// An unreachable peer is logged only after this long, which is more than a restart takes.
const WARN_AFTER: Duration = Duration::from_secs(3);

/// The last known health of each peer.
#[derive(Debug)]
pub(crate) struct PeerHealth {
    peers: Mutex<BTreeMap<MemberId, Health>>,
    metrics: EnsembleMetrics,
}

/// The result of the last poll of a member.
#[derive(Clone, Debug, Default)]
pub(crate) struct Health {
    pub(crate) condition: Condition,
    /// Describes a condition that is not healthy.
    pub(crate) trouble: Option<String>,
    /// The member's last report, even if it is down now.
    pub(crate) report: Option<PeerReport>,
    round_trip: Duration,
    /// The duration of the fastest recent poll, if even that was slow.
    slow_round_trip: Option<Duration>,
}

impl Health {
    /// The health of a member that has responded with this report.
    pub(crate) fn reported(member: MemberId, report: Option<PeerReport>) -> Self {
        let trouble = report.as_ref().and_then(|report| report.stalled_disk.as_ref()).map(|dir| {
            format!(
                "the disk of member {member} is stalled: a write to {dir} has been pending for over {STALLED_AFTER:?}"
            )
        });
        let condition = if trouble.is_some() { Condition::DiskStalled } else { Condition::Healthy };
        Self { condition, trouble, report, ..Self::default() }
    }
}

impl PeerHealth {
    pub(crate) fn new(metrics: EnsembleMetrics) -> Self {
        Self { peers: Mutex::default(), metrics }
    }

    pub(crate) fn of(&self, peer: MemberId) -> Health {
        self.peers.lock().get(&peer).cloned().unwrap_or_default()
    }

    /// The peers that took at least `limit` to respond to the last poll.
    pub(crate) fn slower_than(&self, limit: Duration) -> Vec<MemberId> {
        self.peers.lock().iter().filter(|(_, health)| health.round_trip >= limit).map(|(peer, _)| *peer).collect()
    }

    /// The smallest budget that a peer has reported. A peer that is down still counts, because it must catch up later.
    pub(crate) fn smallest_budget(&self) -> Option<(MemoryBudget, MemberId)> {
        self.peers.lock().iter().filter_map(|(peer, health)| Some((health.report.as_ref()?.budget?, *peer))).min()
    }

    /// A warning about the slowest peer, if any is slow.
    pub(crate) fn slow_round_trip(&self) -> Option<String> {
        let (took, peer) =
            self.peers.lock().iter().filter_map(|(peer, health)| Some((health.slow_round_trip?, *peer))).max()?;
        Some(format!(
            "a round trip to member {peer} takes {} ms; check the network and both members' CPU, or raise \
             --election-timeout-ms to ten round trips",
            took.as_millis()
        ))
    }

    fn answered(&self, peer: MemberId, handshake: Greeting, round_trip: Duration, slow_round_trip: Option<Duration>) {
        let report = handshake.report.and_then(PeerReport::from_proto);
        let stalled_disk = report.as_ref().and_then(|report| report.stalled_disk.clone());
        let health = Health { round_trip, slow_round_trip, ..Health::reported(peer, report) };
        let before = self.peers.lock().insert(peer, health);
        // The peer's own log may be on that disk.
        if let Some(dir) = stalled_disk
            && before.and_then(|before| before.report?.stalled_disk).is_none()
        {
            warn!(%peer, dir, "disk of a peer is stalled; it counts as failed, so stop no other member");
        }
        self.metrics.peer_is_up(peer, true);
    }

    /// Forgets a removed member. Its gauge cannot be deleted, so it is set to up to avoid a false alarm.
    fn forget(&self, peer: MemberId) {
        self.peers.lock().remove(&peer);
        self.metrics.peer_is_up(peer, true);
    }

    fn is_down(&self, peer: MemberId, trouble: &str) {
        let mut peers = self.peers.lock();
        let report = peers.remove(&peer).and_then(|before| before.report);
        let trouble = Some(trouble.to_owned());
        peers.insert(peer, Health { condition: Condition::Unreachable, trouble, report, ..Health::default() });
        drop(peers);
        self.metrics.peer_is_up(peer, false);
    }
}

/// A guard that forgets a peer when its polling task ends.
struct ForgetOnDrop<'a> {
    peer: MemberId,
    view: &'a StatusView,
    feeds: &'a FeedDirectory,
    stop: &'a CancellationToken,
}

impl Drop for ForgetOnDrop<'_> {
    fn drop(&mut self) {
        self.view.peers.forget(self.peer);
        // The observers of a member that shuts down need the other members' addresses most.
        if !self.stop.is_cancelled() {
            self.feeds.remove(self.peer);
        }
    }
}

/// Polls all peers, and publishes the members' feed addresses, until stopped.
pub(crate) async fn monitor_peers(
    links: Links,
    view: Arc<StatusView>,
    feeds: Arc<FeedDirectory>,
    stop: CancellationToken,
) {
    let publish_own_feed = async {
        let identity = &view.identity;
        let mut known = view.identity.known().subscribe();
        loop {
            let me = identity.member();
            feeds.set(me, identity.feed_address(), known.borrow_and_update().address(me));
            // The sender lives as long as the identity.
            _ = known.changed().await;
        }
    };
    let watch_peers = links.for_each(|link| watch_peer(link, &view, &feeds, &stop));
    tokio::select! {
        biased;
        () = stop.cancelled() => {}
        () = watch_peers => {}
        () = publish_own_feed => {}
    }
}

async fn watch_peer(link: Arc<PeerLink>, view: &StatusView, feeds: &FeedDirectory, stop: &CancellationToken) {
    let peer = link.peer();
    let health = &view.peers;
    let _guard = ForgetOnDrop { peer, view, feeds, stop };
    let mut heard = Instant::now();
    let mut unanswered = 0;
    let mut warned = false;
    let mut round_trips = [Duration::ZERO; 3];
    loop {
        let asked_at = Instant::now();
        let mut handshake = pin!(link.handshake(None));
        let overdue_after = view.timing.silence_max();
        let response = match timeout(overdue_after, &mut handshake).await {
            Ok(response) => response,
            // Operators must learn of a silent peer soon, but the handshake may still succeed.
            Err(_elapsed) => {
                health.is_down(peer, &link.silent_for(overdue_after).to_string());
                unanswered += UNANSWERED_MAX;
                handshake.await
            }
        };
        match response {
            Ok(handshake) => {
                round_trips.rotate_right(1);
                round_trips[0] = asked_at.elapsed();
                let slow = round_trips.into_iter().min().filter(|took| *took >= view.timing.slow_round_trip());
                feeds.set(peer, &handshake.feed_address, view.identity.known().now().address(peer));
                feeds.set_free_slot_depth(peer, handshake.free_slot_depth);
                health.answered(peer, handshake, round_trips[0], slow);
                link.keep_connections_ready();
                if std::mem::take(&mut warned) {
                    info!(%peer, silent_s = heard.elapsed().as_secs(), "peer is reachable again");
                }
                heard = Instant::now();
                unanswered = 0;
            }
            Err(error) => {
                unanswered += 1;
                feeds.set_free_slot_depth(peer, 0);
                let trouble = error.to_string();
                if unanswered >= UNANSWERED_MAX {
                    health.is_down(peer, &trouble);
                }
                if !warned && unanswered >= UNANSWERED_MAX && heard.elapsed() >= WARN_AFTER {
                    warned = true;
                    warn_unreachable(peer, &trouble, view);
                }
            }
        }
        if (1..UNANSWERED_MAX).contains(&unanswered) {
            sleep(RETRY_DELAY).await;
        } else {
            sleep_with_others(POLL_INTERVAL).await;
        }
    }
}

fn warn_unreachable(peer: MemberId, reason: &str, view: &StatusView) {
    match view.status().may_fail {
        Some(0) => warn!(%peer, reason, "peer is unreachable; one more failure will lose quorum"),
        Some(may_fail) => warn!(%peer, reason, may_fail, "peer is unreachable"),
        None if view.identity.joined() => warn!(
            %peer, reason,
            "peer is unreachable and quorum is lost; writes fail until a majority of members is running"
        ),
        // A member that has not joined knows no leader, even if the others have a quorum.
        None => warn!(%peer, reason, "peer is unreachable while this member waits to join"),
    }
}
