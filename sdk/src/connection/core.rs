//! State shared by the handles, the link task and the background tasks of one client.

use std::{any::Any, sync::Arc, time::Duration};

use parking_lot::{Mutex, RwLock};
use quorate_proto::v1::{self, request::Op};
use tokio::sync::oneshot;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{
    deferred::DeferredTasks,
    delayed_releases::DelayedReleases,
    outbox::{Entry, Outbox, Shut, Waiter},
    saved::SavedSession,
    session::SessionView,
    state::{ChangeReason, SessionState, StateLog},
    watches::WatchTable,
};
use crate::{
    clock::Clock,
    error::{Error, LostReason, Result},
    holdings::Holdings,
    metrics::Metrics,
    retry::{RetryBudget, RetryPolicy},
    runtime::ClientRuntime,
    transport::{authorization::Authorization, endpoints::Endpoints, failure::Failure, tls::Tls},
};

#[derive(Debug)]
pub(crate) struct Core {
    pub(crate) clock: Clock,
    pub(crate) metrics: Metrics,
    pub(crate) holdings: Arc<Holdings>,
    pub(crate) endpoints: Endpoints,
    pub(crate) outbox: Arc<Outbox>,
    pub(crate) states: StateLog,
    pub(crate) watches: Arc<WatchTable>,
    pub(crate) session: RwLock<Option<SessionView>>,
    /// The latest session or, before the first, the one to resume.
    pub(crate) saved_session: RwLock<Option<SavedSession>>,
    pub(crate) retry: RetryPolicy,
    pub(crate) budget: RetryBudget,
    pub(crate) request_timeout: Duration,
    pub(crate) explain_denials: bool,
    /// The error of the last failed connection attempt.
    pub(crate) last_failure: RwLock<Option<Failure>>,
    pub(crate) tls: Tls,
    pub(crate) authorization: Authorization,
    /// Cancelled when closing begins, so that holders release their resources.
    pub(crate) shutdown: CancellationToken,
    /// Cancelled to stop the link task immediately, even with requests in flight.
    pub(crate) stop: CancellationToken,
    /// The tasks that release resources when `shutdown` is cancelled.
    pub(crate) tasks: TaskTracker,
    pub(crate) deferred: DeferredTasks,
    pub(crate) delayed_releases: DelayedReleases,
    /// The link task and the cleanup task.
    pub(crate) own_tasks: TaskTracker,
    /// The work that must finish before `shutdown` is cancelled.
    pub(crate) locked_work: TaskTracker,
    /// The other application code that runs under a lock. It stops when `shutdown` is cancelled.
    pub(crate) holders: TaskTracker,
    /// The state of the recipes, with one value per type.
    pub(crate) extensions: Mutex<Vec<Arc<dyn Any + Send + Sync>>>,
    pub(crate) runtime: ClientRuntime,
}

impl Core {
    pub(crate) fn session(&self) -> Option<SessionView> {
        self.session.read().clone()
    }

    /// Returns a check that fails once the current session is lost, so that a multi-step operation does not continue in
    /// the next session.
    pub(crate) fn in_this_session(&self) -> impl Fn() -> Result<()> + use<> {
        let session = self.session().filter(|session| session.lost_reason().is_none());
        move || match session.as_ref().and_then(SessionView::lost_reason) {
            Some(reason) => Err(Error::SessionLost { reason, ambiguous: false }),
            None => Ok(()),
        }
    }

    /// Whether the client has stopped accepting requests.
    pub(crate) fn is_shut(&self) -> bool {
        self.stop.is_cancelled() || self.outbox.shut().is_some()
    }

    /// Marks the client as closed, fails pending requests and notifies holders. Idempotent.
    pub(crate) fn finish(&self) {
        let is_first = self.outbox.shut().is_none();
        if is_first {
            let session = self.session();
            self.outbox.lose_session(LostReason::ClientClosed, Some(Shut::Closed), || {
                if let Some(session) = session {
                    session.lose(LostReason::ClientClosed);
                }
            });
        } else if let Some(session) = self.session() {
            // The link task may have opened this session while the client was being abandoned.
            session.lose(LostReason::ClientClosed);
        }
        self.stop.cancel();
        if is_first {
            self.states.push(SessionState::Closed, ChangeReason::Closed);
        }
    }

    /// Closes the session after all queued requests.
    pub(crate) async fn close_session(&self) -> Result<()> {
        if matches!(self.states.state(), SessionState::Connecting | SessionState::Lost { .. }) {
            return Ok(());
        }
        let (reply, result) = oneshot::channel();
        let entry = Entry::new(Op::Close(v1::CloseRequest {}), Waiter::Caller(reply));
        match self.outbox.push(entry) {
            Ok(()) => {}
            Err(Error::SessionLost { .. } | Error::Closed) => return Ok(()),
            Err(error) => return Err(error),
        }
        match result.await {
            Ok(Ok(_) | Err(Error::SessionLost { .. } | Error::Closed)) => Ok(()),
            Ok(Err(error)) => Err(error),
            Err(_) => Err(Shut::Closed.error(false)),
        }
    }
}
