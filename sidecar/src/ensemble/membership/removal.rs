//! Stops a member that an operator has removed, or whose ensemble was superseded by a restore or recovery.
//!
//! The leader stops replicating to a removed member, so its own log may never show the removal. It finds out from the
//! leader's handshake response, and polls often once it is not a desired member, so that its clients move on quickly.

use std::sync::Arc;

use futures_util::future::join_all;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::{
    blocking::spawn_blocking,
    ensemble::{
        config::Timing,
        error::{EnsembleError, Failure},
        identity::{Dismissal, MemberIdentity},
        peers::links::Links,
    },
    storage::{DataDir, DataDirError},
};

/// The task that waits for this member's dismissal.
pub(crate) struct Removal {
    pub(crate) identity: Arc<MemberIdentity>,
    pub(crate) links: Links,
    pub(crate) dir: Arc<DataDir>,
    pub(crate) timing: Timing,
}

impl Removal {
    /// Waits for a dismissal, then marks the directory so that it is not used again, and stops the member.
    pub(crate) async fn stop_member(self, failure: Arc<Failure>, stop: CancellationToken) {
        let mut dismissal = self.identity.dismissal();
        // The sender lives as long as the identity.
        let dismissed = async { dismissal.wait_for(Option::is_some).await.ok().and_then(|found| *found) };
        let dismissal = tokio::select! {
            biased;
            () = stop.cancelled() => return,
            Some(dismissal) = dismissed => dismissal,
            () = self.poll_while_leaving() => return,
        };
        let dir = self.dir;
        let member = self.identity.member();
        let marked = spawn_blocking(move || match dismissal {
            Dismissal::Removed => (dir.mark_removed(), EnsembleError::Removed { member }),
            Dismissal::Superseded { successor } => {
                let successor = format!("{successor:016x}");
                (dir.mark_superseded(&successor), DataDirError::Superseded { dir: dir.path().into(), successor }.into())
            }
        });
        let Ok((marked, reason)) = marked.await else { return };
        if let Err(error) = marked {
            warn!(
                %error,
                "failed to record in the data directory that it must not be used again; move it away before restarting"
            );
        }
        failure.fail(reason);
    }

    async fn poll_while_leaving(&self) {
        let me = self.identity.member();
        let mut known = self.identity.known().subscribe();
        while known.wait_for(|known| self.identity.joined() && !known.members.contains_key(&me)).await.is_ok() {
            // Poll all peers, because any of them may be the leader by now. The identity processes the responses.
            join_all(self.links.all().values().map(|link| link.poll_handshake(None))).await;
            tokio::time::sleep(self.timing.reconcile_every()).await;
        }
    }
}
