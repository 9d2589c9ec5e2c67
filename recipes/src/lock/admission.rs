//! What happens before and after the work of [`Locks`](super::Locks) or a [`Semaphore`](super::Semaphore), wherever that runs.

use std::{convert::identity, sync::Arc, time::Duration};

use quorate::{
    Client,
    internal::{Deletions, locked_work, track_deletions},
};
use quorate_common::{LogThrottle, error_chain};
use tokio::task::futures::TaskLocalFuture;
use tokio_util::sync::CancellationToken;
use tracing::Span;

use super::{Interruption, Lock, LockError, LockGuard, Mutex, SharedGuard, multi::request_all};
use crate::{
    Error, Hold, HoldState, Live, Result,
    error_class::is_over_limit,
    queue::{Deadline, Permits, Waited},
    request::RequestRecord,
    task::{Attempt, Ended, Placement, StopPolicy, Supervisor, TaskKind, TrackedWork},
};

const WAIT_DEFAULT: Duration = Duration::from_secs(3);
/// Below the default of `App::stop_within`, so that a shutdown can wait for the work.
const RUN_WITHIN_DEFAULT: Duration = Duration::from_secs(10);
/// With a wait of zero, how long a result waits for the release, which then continues in the background.
const RELEASE_WAIT: Duration = Duration::from_secs(1);

tokio::task_local! {
    static SCOPE: Scope;
}

/// The options that all requests of one handle share.
#[derive(Debug, Clone)]
pub(super) struct RunOptions {
    pub(super) wait: Duration,
    pub(super) live_wait: Option<Live<Option<Duration>>>,
    pub(super) policy: StopPolicy,
    supervisor: Arc<Supervisor>,
    /// Limits the warnings about failed acquisitions.
    failure_log: Arc<LogThrottle>,
}

/// One request to run work.
pub(super) struct Admission {
    pub(super) client: Client,
    claim: Claim,
    wait: Duration,
    /// The release that the result waits for, if any.
    release: Option<Deletions>,
    policy: StopPolicy,
    pub(super) supervisor: Arc<Supervisor>,
    failure_log: Arc<LogThrottle>,
    request: Option<RequestRecord>,
}

/// What the work runs under.
pub(super) enum Claim {
    Mutexes(Vec<Mutex>),
    Permits { permits: Box<Permits>, count: usize, limit: usize },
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

impl RunOptions {
    pub(super) fn new(client: &Client, name: &str) -> Self {
        Self {
            wait: WAIT_DEFAULT,
            live_wait: None,
            policy: StopPolicy {
                run_within: Some(RUN_WITHIN_DEFAULT),
                must_finish: true,
                ignores_revocation: true,
                limits_guard_clones: true,
                ..StopPolicy::default()
            },
            supervisor: Supervisor::new(client, TaskKind::Lock, name),
            failure_log: Arc::new(LogThrottle::every(Duration::from_secs(1))),
        }
    }

    pub(super) fn set_name(&mut self, client: &Client, name: &str) {
        self.supervisor = Supervisor::new(client, TaskKind::Lock, name);
        self.supervisor.declare_counters();
    }

    /// `claim` receives the client that must acquire, because it tracks the release.
    pub(super) fn admission(&self, client: &Client, claim: impl FnOnce(&Client) -> Claim) -> Admission {
        let wait = self.live_wait.as_ref().and_then(|live| *live.load()).unwrap_or(self.wait);
        let release = wait.is_zero().then(Deletions::default);
        let client = release.as_ref().map_or_else(|| client.clone(), |release| track_deletions(client, release));
        Admission {
            claim: claim(&client),
            client,
            wait,
            release,
            policy: self.policy,
            supervisor: self.supervisor.clone(),
            failure_log: self.failure_log.clone(),
            // Not in the future, which the handler may pass to another task.
            request: RequestRecord::current(),
        }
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
        let mut attempt = Attempt {
            hold: Some(guard.handle()),
            enclosing: enclosing.iter().map(|outer| outer.guard.handle()).collect(),
            policy: self.policy,
            caller_span: Some(Span::current()),
            consequence: "is not retried",
            ..Attempt::default()
        };
        if let Some(outer) = enclosing.last() {
            attempt.abort = outer.abort.child_token();
        }
        enclosing.push(Enclosing { guard: guard.clone(), abort: attempt.abort.clone() });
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
                && let Claim::Mutexes(mutexes) = &self.claim
                && let Some(held) = mutexes.iter().find(|mutex| guard.token_of(mutex).is_some())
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
            Ok(Waited::Busy) => return Err(self.busy()),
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
        let request = match &self.claim {
            Claim::Mutexes(mutexes) if mutexes.len() == 1 => mutexes[0].lock(),
            Claim::Mutexes(mutexes) => request_all(mutexes, identity),
            Claim::Permits { permits, count, limit } => Lock::of_permits(permits, *count, *limit),
        };
        request.release_delay(self.policy.release_delay).decide(Deadline::after_reply(self.wait)).await
    }

    fn busy(&self) -> LockError {
        match self.claim {
            Claim::Mutexes(_) => LockError::busy(self.path(), self.wait),
            Claim::Permits { limit, .. } => LockError::full(self.path(), limit, self.wait),
        }
    }

    /// The paths of the locks, for messages.
    fn path(&self) -> String {
        match &self.claim {
            Claim::Mutexes(mutexes) => mutexes.iter().map(Mutex::path).collect::<Vec<_>>().join(", "),
            Claim::Permits { permits, .. } => permits.path().to_owned(),
        }
    }

    fn record_acquisition(&self, error: Option<&LockError>) {
        let name = self.supervisor.name();
        let outcome = error.map_or("granted", LockError::name);
        self.client.metrics().count("quorate.lock.requests", &[("name", name), ("outcome", outcome)]);
        // A handler may reduce the error to its status.
        if let Some(error) = error.filter(|error| !matches!(error, LockError::Busy { .. } | LockError::Full { .. }))
            && self.failure_log.is_due()
        {
            tracing::warn!(name, error = %error_chain(error), "work under a lock did not start");
        }
    }
}
