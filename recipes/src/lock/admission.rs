//! What happens before and after the work of [`Locks`](super::Locks), wherever that runs.

use std::{convert::identity, sync::Arc, time::Duration};

use quorate::{
    Client,
    internal::{Deletions, locked_work},
};
use quorate_common::{LogThrottle, error_chain};
use tokio::task::futures::TaskLocalFuture;
use tokio_util::sync::CancellationToken;
use tracing::Span;

use super::{Interruption, LockError, LockGuard, Mutex, SharedGuard, multi::request_all};
use crate::{
    Error, Hold, HoldState, Result,
    error_class::is_over_limit,
    queue::{Deadline, Waited},
    request::RequestRecord,
    task::{Attempt, Ended, Placement, StopPolicy, Supervisor, TrackedWork},
};

/// With a wait of zero, how long a result waits for the release, which then continues in the background.
const RELEASE_WAIT: Duration = Duration::from_secs(1);

tokio::task_local! {
    static SCOPE: Scope;
}

/// One request to run work.
pub(super) struct Admission {
    pub(super) client: Client,
    pub(super) mutexes: Vec<Mutex>,
    pub(super) wait: Duration,
    /// The release that the result waits for, if any.
    pub(super) release: Option<Deletions>,
    pub(super) policy: StopPolicy,
    pub(super) supervisor: Arc<Supervisor>,
    pub(super) failure_log: Arc<LogThrottle>,
    pub(super) request: Option<RequestRecord>,
}

/// What work needs to start.
pub(super) struct Admitted {
    pub(super) guard: SharedGuard,
    pub(super) attempt: Attempt,
    pub(super) scope: Scope,
    pub(super) placement: Placement,
}

/// The pieces of work that enclose the current code, outermost first.
#[derive(Clone, Default)]
pub(super) struct Scope(Vec<Enclosing>);

#[derive(Clone)]
struct Enclosing {
    /// Keeps the outer lock while the inner work runs.
    guard: SharedGuard,
    abort: CancellationToken,
}

impl Scope {
    pub(super) fn around<F: Future>(self, work: F) -> TaskLocalFuture<Self, F> {
        SCOPE.scope(self, work)
    }
}

impl Admission {
    pub(super) async fn admit(&self) -> Result<Admitted, LockError> {
        let Scope(mut enclosing) = SCOPE.try_with(Scope::clone).unwrap_or_default();
        let locked = self.lock(&enclosing).await;
        self.record_acquisition(locked.as_ref().err());
        let guard = locked?;
        let TrackedWork { tokens, placement } = self.supervisor.apps().track();
        // In the guard, because the work may pass a clone to a task that outlasts it.
        let guard = guard.counted(tokens).share();
        RequestRecord::add_work(self.request.as_ref());
        let abort = enclosing.last().map_or_else(CancellationToken::new, |outer| outer.abort.child_token());
        let outer_holds = enclosing.iter().map(|outer| outer.guard.handle()).collect();
        enclosing.push(Enclosing { guard: guard.clone(), abort: abort.clone() });
        let attempt = Attempt {
            hold: Some(guard.handle()),
            enclosing: outer_holds,
            abort,
            policy: self.policy,
            caller_span: Some(Span::current()),
            consequence: "is not retried",
            ..Attempt::default()
        };
        Ok(Admitted { guard, attempt, scope: Scope(enclosing), placement })
    }

    /// Succeeds if the work has returned, whatever its result.
    pub(super) async fn finish(&self, hold: &Hold, ended: Ended) -> Result<(), LockError> {
        if let Some(release) = self.release.as_ref().filter(|_| hold.now() == HoldState::Released)
            && self.client.within(RELEASE_WAIT + hold.release_delay(), release.wait()).await.is_none()
        {
            tracing::warn!(
                path = self.path(),
                "timed out releasing the lock of finished work; retrying in the background"
            );
        }
        let cause = match ended {
            Ended::Succeeded | Ended::Stopped | Ended::Failed(_) | Ended::FailedToCaller => return Ok(()),
            Ended::Panicked(_) => return Err(LockError::panicked(self.path())),
            Ended::TimedOut(limit) => Interruption::TimedOut(limit),
            Ended::Lost(reason) => Interruption::Lost(reason),
            Ended::Aborted => Interruption::Aborted,
        };
        RequestRecord::add_interruption(self.request.as_ref());
        Err(LockError::interrupted(self.path(), cause))
    }

    /// Acquires the locks, and registers the work so that a shutdown waits for it.
    async fn lock(&self, enclosing: &[Enclosing]) -> Result<LockGuard, LockError> {
        for Enclosing { guard, .. } in enclosing {
            if guard.client().same_scope(&self.client)
                && let Some(held) = self.mutexes.iter().find(|mutex| guard.token_of(mutex).is_some())
            {
                return Err(LockError::nested(held.path()));
            }
        }
        // A nested call is part of work that has started.
        let is_closing = || locked_work(&self.client).is_closed() && enclosing.is_empty();
        let acquired = if is_closing() { Err(quorate::Error::Closed.into()) } else { self.acquire().await };
        let in_flight = locked_work(&self.client).token();
        let error = match acquired {
            _ if is_closing() => quorate::Error::Closed.into(),
            Ok(Waited::Granted(guard)) => return Ok(guard.counted([in_flight])),
            Ok(Waited::Busy) => return Err(LockError::busy(self.path(), self.wait)),
            Ok(Waited::Unavailable(after)) => Error::timeout_in_outage(&self.path(), after),
            Ok(Waited::LeaseWait) => Error::LeaseWait { path: self.path() },
            Err(error) => error,
        };
        let is_closed = matches!(error, Error::Client(quorate::Error::Closed | quorate::Error::SessionLost { .. }));
        let is_temporary = is_closed || error.is_retryable() || error.is_unknown_outcome() || is_over_limit(&error);
        Err(if is_temporary {
            LockError::unavailable(self.path(), error)
        } else {
            LockError::rejected(self.path(), error)
        })
    }

    async fn acquire(&self) -> Result<Waited<LockGuard>> {
        let request = if let [mutex] = &self.mutexes[..] { mutex.lock() } else { request_all(&self.mutexes, identity) };
        request.decide(Deadline::after_reply(self.wait)).await
    }

    /// The paths of the locks, for messages.
    fn path(&self) -> String {
        self.mutexes.iter().map(Mutex::path).collect::<Vec<_>>().join(", ")
    }

    fn record_acquisition(&self, error: Option<&LockError>) {
        let name = self.supervisor.name();
        let outcome = error.map_or("granted", LockError::name);
        self.client.metrics().count("quorate.lock.requests", &[("name", name), ("outcome", outcome)]);
        // A handler may reduce the error to its status.
        if let Some(error) = error.filter(|error| !matches!(error, LockError::Busy { .. }))
            && self.failure_log.is_due()
        {
            tracing::warn!(name, error = %error_chain(error), "work under a lock did not start");
        }
    }
}
