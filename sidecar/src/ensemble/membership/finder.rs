//! Discovers the member list from seed addresses. A new server needs this, and so does a member that was down for so
//! long that all the members it knew have been replaced.

use std::{sync::Arc, time::Duration};

use tokio::{sync::watch, time::sleep};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::ensemble::{
    config::Timing,
    identity::{MemberIdentity, list::Addresses},
    leadership::Contact,
    peers::{direct::ask_at, socket::PeerSockets},
};

/// How often the seed addresses are polled.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The task that polls the configured seed addresses.
pub(crate) struct MemberFinder {
    pub(crate) identity: Arc<MemberIdentity>,
    pub(crate) sockets: PeerSockets,
    pub(crate) join: Vec<String>,
    /// The configured member list. Its known members are skipped, because their links already poll them.
    pub(crate) listed: Addresses,
    pub(crate) contact: watch::Receiver<Contact>,
    pub(crate) timing: Timing,
}

impl MemberFinder {
    /// Runs until stopped. It is idle while a leader is reachable, or if there are no seed addresses.
    pub(crate) async fn run(self, stop: CancellationToken) {
        stop.run_until_cancelled(self.find()).await;
    }

    async fn find(&self) {
        let me = self.identity.member();
        let mut logged = None;
        let mut changes = self.identity.known().subscribe();
        loop {
            let known = changes.borrow_and_update().clone();
            let unknown = self.listed.iter().filter(|(member, _)| **member != me && known.address(**member).is_none());
            let addresses: Vec<&String> = unknown.map(|(_, address)| address).chain(&self.join).collect();
            if addresses.is_empty() && known.members.contains_key(&me) {
                // The sender lives as long as the identity.
                _ = changes.changed().await;
                continue;
            }
            if !self.contact.borrow().is_held(self.timing) {
                let found = ask_at(addresses, &self.identity, &self.sockets, self.timing.give_up()).await;
                for answer in found.iter().flatten().filter(|answer| answer.joined) {
                    // Only the member list matters here. The peer's link later decides whether to accept it.
                    _ = self.identity.hear(answer);
                }
                let known = self.identity.known().now();
                let state = match found.iter().find_map(|found| found.as_ref().err()) {
                    _ if self.identity.joined() || known.members.contains_key(&me) => None,
                    Some(reason)
                        if found.iter().all(Result::is_err) && !self.identity.sightings().has_seen_joined() =>
                    {
                        Some(format!(
                            "failed to reach any member at the peer addresses in --join or --ensemble: {reason}"
                        ))
                    }
                    _ => Some(format!(
                        "waiting to be added to the ensemble; run `quorate member add {me}=HOST:PORT` with this \
                         member's peer address"
                    )),
                };
                if state != logged {
                    match &state {
                        Some(state) => warn!(member = %me, join = self.join.join(","), "{state}"),
                        None => info!(member = %me, members = known.text, "discovered the ensemble members"),
                    }
                    logged = state;
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
