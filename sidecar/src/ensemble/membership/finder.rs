//! Finds out who the members are where only the addresses of some are known: of a machine that is to join, or of one that was away for
//! so long that nobody is left where it looks.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use quorate_tree::MemberId;
use tokio::{sync::watch, time::sleep};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::ensemble::{
    config::Timing,
    leader::leadership::Contact,
    peers::{identity::MemberIdentity, link, socket::PeerSockets},
};

/// How often they are asked.
const ASKED_EVERY: Duration = Duration::from_secs(1);

/// Asks at addresses that operators name.
pub(crate) struct MemberFinder {
    pub(crate) identity: Arc<MemberIdentity>,
    pub(crate) sockets: PeerSockets,
    pub(crate) join: Vec<String>,
    pub(crate) contact: watch::Receiver<Contact>,
    pub(crate) timing: Timing,
}

impl MemberFinder {
    /// Runs until stopped; idle while a leader is heard, and where there is nothing to ask.
    pub(crate) async fn run(self, stop: CancellationToken) {
        if !self.join.is_empty() {
            stop.run_until_cancelled(self.find()).await;
        }
    }

    async fn find(&self) {
        let (me, mut told) = (self.identity.member(), None);
        loop {
            if !self.contact.borrow().is_held(self.timing) {
                let found = join_all(self.join.iter().map(|address| self.ask(address))).await;
                let known = self.identity.known().now();
                let state = match found.iter().find_map(|found| found.as_ref().err()) {
                    _ if known.members.contains_key(&me) => None,
                    Some(reason) if found.iter().all(Result::is_err) => Some(format!("no member is found: {reason}")),
                    _ => Some(format!(
                        "this member waits until it is added: `quorate member add {me}=HOST:PORT`, with the address at which the \
                         others find it"
                    )),
                };
                if state != told {
                    match &state {
                        Some(state) => warn!(member = %me, join = self.join.join(","), "{state}"),
                        None => info!(member = %me, members = known.text, "found the members"),
                    }
                    told = state;
                }
            }
            sleep(ASKED_EVERY).await;
        }
    }

    /// Asks whoever is there; what it says of the members is believed.
    async fn ask(&self, address: &str) -> Result<(), String> {
        let anybody = self.sockets.connector(MemberId(0), &[address.to_owned()]);
        let answer = link::greet_anybody(anybody, self.identity.greeting(None, 0), self.timing).await;
        let answer = answer.map_err(|status| format!("{address}: {}", status.message()))?;
        if answer.joined {
            // Whether they speak with each other is found out by the link to it.
            _ = self.identity.hear(&answer);
        }
        Ok(())
    }
}
