//! Expires a session when the kernel reports that its client's process has exited, after the client's crash delay.
//!
//! The command names the attachment of that process, so it has no effect if the session has been resumed since, here or
//! on another server. A graceful shutdown waits for the expiry. If this server is killed or has no quorum,
//! the session timeout applies.
//!
//! The client sends a pidfd of its process with its first bytes, as `SCM_RIGHTS` data. Once the connection has closed
//! and the pidfd reports an exit, the server proposes the same command as for a timeout.
//! Asking a local layer for proof of a failure is an idea from Falcon (Leners et al., SOSP 2011).
//!
//! A pidfd cannot refer to a later process, and works across PID namespaces. A proxy drops it, and a client that passes
//! another process's pidfd can expire only its own session. The alternatives are weaker:
//!
//! - A proxy or a restart can close the connection while the holder still has its lease.
//! - `SO_PEERCRED` and `SO_PEERPIDFD` may identify a proxy. The first yields no id across PID namespaces, and the
//!   second needs Linux 6.5.
//! - kqueue monitors a process id, and the server runs on macOS only for development.

use std::{sync::Arc, time::Duration};

use quorate_tree::{EPHEMERALS_AT_ONCE, Op, SessionId};
use tracing::info;

use super::Sessions;
use crate::{ensemble::Owned, net::ClientProcess};

/// How often a disconnected session is checked, so that its process is no longer monitored once it has moved or expired.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The crash detection of one attachment.
#[derive(Debug)]
pub(crate) struct CrashDetection {
    pub(crate) process: Arc<ClientProcess>,
    /// How long the session outlives the process.
    pub(crate) delay: Duration,
}

impl Sessions {
    /// Monitors the process of an attachment whose stream has closed. Returns when the session has moved or expired.
    ///
    /// Cancel safe.
    pub(crate) async fn expire_on_exit(&self, session: SessionId, attachment: u64, detection: CrashDetection) {
        let current = || self.replica.read(|tree| tree.session(session)).filter(|view| view.attachment == attachment);
        let superseded = async {
            while current().is_some() {
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        };
        let expire = async {
            let CrashDetection { process, delay } = detection;
            process.exited().await;
            drop(process);
            let Some(view) = current() else { return };
            let _pending = self.drain.pending_expiries.token();
            if self.crash_log.admit() {
                let owned = self.replica.read(|tree| Owned::of(tree, session));
                info!(
                    %session,
                    client = view.client_name,
                    instances = owned.instances.join(", "),
                    locks = owned.locks.join(", "),
                    holders = owned.holders.join("; "),
                    ephemerals = view.ephemerals,
                    unexamined = owned.unexamined,
                    ?delay,
                    "client process exited; expiring its session"
                );
            }
            self.metrics.crashed.increment();
            if !delay.is_zero() {
                // Otherwise, the timeout since the last heartbeat could cut the delay short.
                drop(self.ensemble.touch(session));
                tokio::time::sleep(delay).await;
            }
            // This fails only if the server is stopping.
            _ = self.ensemble.ask(Op::ExpireSession { session, attachment, nodes_max: EPHEMERALS_AT_ONCE }).await;
        };
        tokio::select! {
            biased;
            () = superseded => {}
            () = expire => {}
        }
    }
}
