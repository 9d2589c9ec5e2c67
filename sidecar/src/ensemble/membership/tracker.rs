//! Updates the [known members](crate::ensemble::identity::known) from the log, and saves the desired membership.
//!
//! A starting member applies nothing until there is a leader, and needs the saved membership to find the other voters.

use std::{sync::Arc, time::Duration};

use openraft::async_runtime::watch::WatchReceiver;
use quorate_tree::{DesiredMembership, Zxid};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::{
    blocking::spawn_blocking,
    ensemble::{
        identity::{MemberIdentity, list},
        raft::state_machine::Raft,
    },
    storage::{DataDir, SavedAddresses},
};

/// How often the peers' reports of leaving members are checked for expiry.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Reads the desired membership that was last saved in the directory for this ensemble. Blocks on disk I/O.
pub(crate) fn saved_membership(dir: &std::path::Path, ensemble_id: u64) -> Option<DesiredMembership> {
    let saved = SavedAddresses::read_membership(dir).filter(|saved| saved.ensemble_id == ensemble_id)?;
    Some(DesiredMembership { members: list::parse(&saved.list)?, zxid: Zxid(saved.version) })
}

/// Runs until stopped.
pub(crate) async fn track(raft: Raft, identity: Arc<MemberIdentity>, dir: Arc<DataDir>, stop: CancellationToken) {
    let mut metrics = raft.server_metrics();
    let mut changes = identity.known().subscribe();
    let mut saved = Zxid(0);
    loop {
        let logged = metrics.borrow_and_update().membership_config.clone();
        identity.known().set_logged_membership(logged.membership());
        let known = changes.borrow_and_update().clone();
        if identity.joined() && known.version > saved {
            let desired = SavedAddresses {
                ensemble_id: identity.ensemble_id(),
                version: known.version.0,
                list: known.text.clone(),
            };
            let dir = dir.clone();
            match spawn_blocking(move || dir.save_membership(&desired)).await {
                Ok(Ok(())) => saved = known.version,
                Ok(Err(error)) => {
                    warn!(
                        %error,
                        "failed to save the desired membership; the next start will use the addresses in the Raft log"
                    )
                }
                Err(_cancelled) => return,
            }
        }
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            // The metrics of a follower also change with every request from its leader.
            changed = metrics.wait_until(|now| now.membership_config.log_id() != logged.log_id()) => if changed.is_err() { return },
            _ = changes.changed() => {}
            () = tokio::time::sleep(EXPIRY_CHECK_INTERVAL), if !known.others.is_empty() => {}
        }
    }
}
