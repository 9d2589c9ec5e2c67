//! Drains a member's clients during a graceful shutdown.
//!
//! Clients with other endpoints move immediately. A client whose only endpoint is this member, such as a service next
//! to its sidecar, is usually shutting down at the same time, and is served until it has deleted its nodes, released
//! its locks and closed its session. The server cannot tell these cases apart, because one address may stand for
//! several members. It therefore disconnects all clients, and assumes that those that reconnect have no other endpoint.
//!
//! The drain also waits for the crash delay of a client whose process has exited, because only this server knows of that exit.
//!
//! There is no task: the shutdown sequence awaits [`Sessions::drain`], which has a time limit.

use std::{collections::HashMap, time::Duration};

use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::info;

use super::Sessions;
use crate::clock::{Clock, Moment};

/// The delay before ZooKeeper clients are disconnected. Their requests in flight, including `closeSession`, would be
/// lost with the connection.
const UNNUMBERED_AFTER: Duration = Duration::from_secs(2);
/// How long to wait for a disconnected client to reconnect or attach elsewhere. ZooKeeper clients sleep for up to two
/// seconds before they reconnect to their only server.
const RECONNECT_WITHIN: Duration = Duration::from_secs(3);
/// The minimum wait, even for clients without ephemeral nodes, because signals reach processes at different times.
const DRAIN_MIN: Duration = Duration::from_millis(300);
/// The drain is abandoned after this long without a quorum, because no client can be served.
const LEADERLESS_MAX: Duration = Duration::from_secs(1);
/// The interval at which the remaining clients are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The tokens that disconnect clients at each stage of a shutdown.
#[derive(Debug)]
pub(crate) struct Drain {
    /// Disconnects all clients, at the end of the drain.
    end: CancellationToken,
    /// Disconnects clients that number their writes, and can therefore retry them safely.
    numbered: CancellationToken,
    /// Disconnects the other clients.
    unnumbered: CancellationToken,
    /// Counts the sessions whose process has exited, until they have expired.
    pub(super) pending_expiries: TaskTracker,
}

impl Drain {
    pub(crate) fn new(end: CancellationToken) -> Self {
        let numbered = end.child_token();
        let unnumbered = end.child_token();
        Self { end, numbered, unnumbered, pending_expiries: TaskTracker::new() }
    }
}

/// A session that has been attached to this member at some time during the drain.
#[derive(Clone, Copy, Debug)]
struct RemainingClient {
    seen_at: Moment,
    /// Whether the session has requests in flight.
    waits: bool,
}

impl Sessions {
    /// Cancelled when this member starts to shut down. From then on, it only resumes its own sessions.
    pub(crate) fn leaving(&self) -> &CancellationToken {
        &self.drain.numbered
    }

    /// The token that disconnects a new connection. A client that reconnects during the drain may stay until it ends.
    pub(crate) fn disconnect(&self, numbers_its_writes: bool) -> CancellationToken {
        let Drain { end, numbered, unnumbered, .. } = &self.drain;
        let disconnect = if numbers_its_writes { numbered } else { unnumbered };
        if disconnect.is_cancelled() { end.clone() } else { disconnect.clone() }
    }

    /// Disconnects all clients, and waits up to `within` until those that reconnect have finished their cleanup.
    ///
    /// # Cancel safety
    /// Cancel safe: the drain is not undone.
    pub(crate) async fn drain(&self, within: Duration) {
        // Record the attached sessions before any of them is disconnected.
        let mut clients = HashMap::new();
        self.note(&mut clients, Clock::now());
        self.drain.numbered.cancel();
        let is_needed = !clients.is_empty() || !self.drain.pending_expiries.is_empty();
        if is_needed && tokio::time::timeout(within, self.all_left(clients)).await.is_err() {
            info!(?within, "drain timed out; disconnecting clients that have no other endpoint");
        }
    }

    async fn all_left(&self, mut clients: HashMap<quorate_tree::SessionId, RemainingClient>) {
        let began = Clock::now();
        let mut led_at = began;
        // The clients of the only member have nowhere to go, and a Curator client would report a second outage.
        let is_alone = self.ensemble.member_list().entries.iter().all(|entry| entry.member == self.replica.member());
        let mut poll = tokio::time::interval(POLL_INTERVAL);
        loop {
            poll.tick().await;
            let now = Clock::now();
            if !self.has_lost_majority() {
                led_at = now;
            }
            if now.since(led_at) >= LEADERLESS_MAX {
                info!("quorum is lost; shutting down without waiting for clients to drain");
                return;
            }
            if now.since(began) >= UNNUMBERED_AFTER && !is_alone {
                self.drain.unnumbered.cancel();
            }
            self.note(&mut clients, now);
            let has_clients = self.any_client_remains(&mut clients, now, now.since(began) < DRAIN_MIN);
            if !has_clients && self.drain.pending_expiries.is_empty() {
                return;
            }
        }
    }

    fn note(&self, clients: &mut HashMap<quorate_tree::SessionId, RemainingClient>, now: Moment) {
        let attached = self.replica.attached_sessions_waiting();
        clients.extend(attached.into_iter().map(|(session, waits)| (session, RemainingClient { seen_at: now, waits })));
    }

    /// Whether any client still needs this member. Removes the clients that have left from the map.
    fn any_client_remains(
        &self,
        clients: &mut HashMap<quorate_tree::SessionId, RemainingClient>,
        now: Moment,
        early: bool,
    ) -> bool {
        self.replica.read(|tree| {
            clients.retain(|session, client| {
                let is_here = client.seen_at == now;
                let elsewhere = || tree.session(*session).is_none_or(|view| view.member != self.replica.member());
                is_here || now.since(client.seen_at) < RECONNECT_WITHIN && !elsewhere()
            });
            let owns = |session| tree.ephemeral_count(session) > 0;
            clients.iter().any(|(session, client)| early || owns(*session) || client.waits && client.seen_at == now)
        })
    }
}
