//! One caller's wait for a lock, and its lease on it.
//!
//! Unless the holder releases the lock or an operator intervenes, the node outlives every deadline that a response has
//! promised. A deadline is therefore never later than the session's lease, nor than the hold's expiry less a margin.
//!
//! A restart recovers every hold whose node and session file exist. A hold therefore finishes only once the node
//! or the file is gone.

use std::{
    fmt,
    future::pending,
    ops::Not,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use axum::http::StatusCode;
use parking_lot::Mutex;
use quorate::{
    LostReason, SessionView,
    clock::BootInstant,
    internal::{Deletions, track_deletions},
};
use quorate_recipes::{Error, FencingToken, HolderInfo, LockGuard, lock::WaitEvent};
use quorate_sidecar::internal::is_injected;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{contender::Contender, loss::LossReason, store::Store};
use crate::{ApiError, Gateway, Pooled, Principal, waiters::WaitPermit};

/// How long a request waits for the ensemble to confirm a queue entry or a release.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);
/// Why no lock is granted directly after a restore or recovery.
const LEASE_WAIT: &str =
    "the ensemble was just restored or recovered, and grants no locks until the leases from before have run out";
/// How often a hold checks for the end of that wait.
const POLL: Duration = Duration::from_millis(100);

/// What a caller acquires. A repeated request must name the same target.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) path: String,
    pub(super) kind: Kind,
    pub(super) ttl: Duration,
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self.kind {
            Kind::Lock => "the lock",
            Kind::Election => "the leadership of",
        };
        write!(f, "{kind} {:?} with a TTL of {:?}", self.path, self.ttl)
    }
}

#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(rename_all = "lowercase")]
pub(super) enum Kind {
    Lock,
    Election,
}

/// The guarantee that a caller holds the lock for `valid_for_ms` after its request arrived.
#[derive(Serialize)]
#[cfg_attr(test, derive(JsonSchema))]
pub(super) struct Lease {
    /// The id with which to renew and release the lock.
    pub(super) id: String,
    #[serde(flatten)]
    pub(super) promise: Promise,
}

/// What a response guarantees to the holder.
#[derive(Serialize)]
#[cfg_attr(test, derive(JsonSchema))]
pub(super) struct Promise {
    /// The fencing token, which is higher for each later holder.
    token: u64,
    /// The TTL that was granted, which can be shorter than the requested one.
    ttl_ms: u128,
    /// The caller holds the lock for this long after it sent the request.
    valid_for_ms: u128,
    /// Present while the sidecar is shutting down. Keep renewing until the deadline: the lock survives a restart.
    #[serde(skip_serializing_if = "Not::not")]
    leaving: bool,
    #[serde(skip)]
    deadline: BootInstant,
}

impl Promise {
    /// The same guarantee, in the response to a request that arrived at another time.
    pub(super) fn counted_from(self, arrival: BootInstant) -> Self {
        Self { valid_for_ms: self.deadline.saturating_duration_since(arrival).as_millis(), ..self }
    }
}

/// What all holds of a gateway share.
pub(super) struct Context {
    pub(super) store: Store,
    pub(super) gateway: Gateway,
    /// Whether no restart is expected after a shutdown, so that waiters should leave their queues.
    pub(super) stops_for_good: bool,
    pub(super) losses: opentelemetry::metrics::Counter<u64>,
}

pub(super) struct Hold {
    context: Arc<Context>,
    principal: Principal,
    client: Pooled,
    /// The nodes of this hold.
    deletions: Deletions,
    pub(super) target: Target,
    /// Whether it was still waiting when this process recovered it.
    pub(super) is_recovered_waiter: bool,
    is_renewed: AtomicBool,
    state: watch::Sender<State>,
    release: CancellationToken,
    reported: Mutex<Reported>,
    /// A caller whose renewals wait needs a connection between them too.
    pub(super) permit: Mutex<Option<WaitPermit>>,
}

/// What the responses have reported to the caller.
#[derive(Clone, Copy, Default)]
struct Reported {
    deadline: Option<BootInstant>,
    /// The caller's deadline if it has missed the latest response.
    earlier_deadline: Option<BootInstant>,
    leaving: bool,
}

enum State {
    Waiting {
        /// When the latest request's wait runs out.
        until: BootInstant,
        /// The number of open requests, and when it last changed.
        requests: (usize, BootInstant),
        /// Whether another contender is known to be ahead.
        is_queued: bool,
    },
    Held {
        token: FencingToken,
        session: SessionView,
        /// Cancelled when the lock is lost.
        lost: CancellationToken,
        expires: BootInstant,
    },
    /// The nodes are about to be deleted, so nothing more is promised.
    Releasing(Ending),
    Finished(Ending),
}

/// Why a hold is over, or the error of a wait that was not granted.
type Ending = Result<LossReason, ApiError>;

impl State {
    fn held(guard: &LockGuard, expires: BootInstant) -> Self {
        Self::Held { token: guard.token(), session: guard.session().clone(), lost: guard.cancellation(), expires }
    }

    /// Whether a request that does not get the lock can fail now. Otherwise, it waits until the nodes are deleted.
    fn is_reportable(&self) -> bool {
        match self {
            Self::Waiting { .. } | Self::Finished(_) | Self::Releasing(Ok(LossReason::PermissionDenied)) => true,
            Self::Held { .. } | Self::Releasing(Ok(_)) => false,
            // The ensemble would not confirm a deletion either.
            Self::Releasing(Err(error)) => error.status().is_server_error(),
        }
    }
}

impl Hold {
    pub(super) fn new(
        context: Arc<Context>,
        principal: Principal,
        client: Pooled,
        deletions: Deletions,
        target: Target,
        contender: &Contender,
    ) -> Self {
        let now = client.clock().now();
        let waiting = |wait| State::Waiting { until: now + wait, requests: (0, now), is_queued: false };
        let state = watch::Sender::new(match contender {
            Contender::New { wait, .. } => waiting(*wait),
            Contender::Waiter(_) => waiting(target.ttl),
            Contender::Holder(guard, _) if is_injected("expire-recovered-locks-early") => {
                State::held(guard, now + POLL)
            }
            Contender::Holder(guard, _) => State::held(guard, now + target.ttl),
        });
        Self {
            context,
            principal,
            client,
            deletions,
            target,
            is_recovered_waiter: matches!(contender, Contender::Waiter(_)),
            is_renewed: AtomicBool::new(false),
            state,
            release: CancellationToken::new(),
            reported: Mutex::default(),
            permit: Mutex::default(),
        }
    }

    pub(super) fn is_waiting(&self) -> bool {
        matches!(*self.state.borrow(), State::Waiting { .. })
    }

    /// Whether a renewal has shown that the caller knows of its grant, so that no `acquire` can be its retry.
    pub(super) fn is_renewed(&self) -> bool {
        self.is_renewed.load(Relaxed)
    }

    /// Returns a guard that releases the lock, or leaves the queue, unless it is disarmed.
    pub(super) fn release_on_drop(&self) -> DropGuard {
        self.release.clone().drop_guard()
    }

    /// Waits up to `wait` for the grant. If the future is dropped, the queue entry is kept for one TTL.
    pub(super) async fn acquire(&self, wait: Duration) -> Result<Promise, ApiError> {
        let arrival = self.now();
        if let Some(_open) = OpenRequest::new(self, arrival + wait) {
            _ = self.state.subscribe().wait_for(|state| !matches!(state, State::Waiting { .. })).await;
        }
        self.respond("acquire", arrival, self.now()).await
    }

    /// Responds after `wait`, or as soon as the lock is lost or a shutdown begins. Only a success restarts the TTL.
    pub(super) async fn renew(&self, wait: Duration) -> Result<Promise, ApiError> {
        let arrival = self.now();
        self.is_renewed.fetch_or(!self.is_waiting(), Relaxed);
        let reported = *self.reported.lock();
        // The caller needs the other half for the response, and for a retry.
        let left =
            reported.earlier_deadline.map_or(Duration::ZERO, |deadline| deadline.saturating_duration_since(arrival));
        let wait = wait.min(self.target.ttl / 3).min(left / 2);
        if !wait.is_zero() {
            let mut state = self.state.subscribe();
            tokio::select! {
                biased;
                _ = state.wait_for(|state| !matches!(state, State::Held { .. })) => {}
                () = self.context.gateway.leaving().cancelled(), if !reported.leaving => {}
                () = self.client.sleep(wait) => {}
            }
        }
        self.respond("renew", arrival, arrival).await
    }

    /// Waits until another contender is known to be ahead, or the wait is over.
    pub(super) async fn queued(&self) {
        _ = self.state.subscribe().wait_for(|state| !matches!(state, State::Waiting { is_queued: false, .. })).await;
    }

    /// Restarts the TTL. Returns `None` unless the lock is held, and [`Hold::loss`] then has the reason.
    pub(super) fn renew_now(&self) -> Option<Promise> {
        let now = self.now();
        self.is_renewed.fetch_or(!self.is_waiting(), Relaxed);
        self.extend(now, now)
    }

    /// Waits until the lock is not held, and returns the error of a renewal.
    pub(super) async fn loss(&self) -> ApiError {
        _ = self.state.subscribe().wait_for(|state| !matches!(state, State::Held { .. })).await;
        self.refusal("renew").await
    }

    /// Releases the lock or leaves the queue. Returns whether the lock was held until then.
    pub(super) async fn release(&self) -> Result<bool, ApiError> {
        self.release.cancel();
        self.finished().await.ok_or_else(|| {
            ApiError::outcome_unknown(format!(
                "cannot confirm the release of {:?} within {CONFIRM_TIMEOUT:?}: it continues in the background; repeat \
                 the request to get its result",
                self.target.path
            ))
        })?;
        match *self.state.borrow() {
            State::Finished(Ok(reason)) => reason.release_result(),
            _ => Ok(false),
        }
    }

    /// Returns `None` if the hold does not finish in time.
    async fn finished(&self) -> Option<()> {
        let mut state = self.state.subscribe();
        let finished = async { drop(state.wait_for(|state| matches!(state, State::Finished(_))).await) };
        self.client.within(CONFIRM_TIMEOUT, finished).await
    }

    /// Waits for the lock, holds it until it is released, expired or lost, and calls `finish` before reporting that.
    pub(super) async fn run(&self, contender: Contender, finish: impl FnOnce(Option<LossReason>)) {
        let holder = contender.holder().clone();
        let granted = if let Contender::Holder(guard, _) = contender {
            // The caller may be working, so nothing may interrupt this.
            Ok(guard)
        } else {
            tokio::select! {
                biased;
                () = self.release.cancelled() => Err(Ok(LossReason::Released { held: false })),
                () = self.context.gateway.leaving().cancelled(), if self.context.stops_for_good => {
                    Err(Err(self.unavailable("this sidecar is shutting down")))
                }
                granted = self.contend(contender) => {
                    granted.map_err(|error| Err(error.during(format!("acquire {:?}", self.target.path))))
                }
                error = self.wait_runs_out() => Err(Err(error)),
            }
        };
        let session = granted.as_ref().map(|guard| guard.session().clone()).ok().or_else(|| self.client.session());
        let ending = match granted {
            Ok(guard) => {
                let token = guard.token();
                let reason = self.hold(guard).await;
                self.report_loss(reason, token, &holder);
                Ok(reason)
            }
            Err(ending) => ending,
        };
        self.state.send_replace(State::Releasing(ending.clone()));
        let result = if self.until_deleted(session).await {
            ending
        } else {
            self.context.gateway.pool().retire(&self.client);
            Ok(LossReason::Stranded)
        };
        // A delayed duplicate of the request must not join the queue after a release.
        let released = self.release.is_cancelled().then_some(LossReason::Released { held: false });
        finish(result.as_ref().ok().copied().or(released));
        self.state.send_replace(State::Finished(result));
    }

    /// Logs and counts the end of a hold, unless the caller released it in time or it survives this sidecar's restart.
    fn report_loss(&self, reason: LossReason, token: FencingToken, holder: &HolderInfo) {
        let (reason, _) = match reason {
            LossReason::Released { held: true } => return,
            LossReason::SessionLost if self.context.gateway.leaving().is_cancelled() => return,
            LossReason::Released { held: false } => LossReason::Expired.describe(),
            reason => reason.describe(),
        };
        self.context.losses.add(1, &[opentelemetry::KeyValue::new("reason", reason)]);
        tracing::warn!(
            path = self.target.path,
            %token,
            holder = holder.service,
            host = holder.host,
            pid = holder.pid,
            from = %self.principal.address(),
            reason,
            "an HTTP caller lost its lock or leadership"
        );
    }

    /// Waits until a restart would not find the nodes. Returns `false` if the caller may not delete them.
    async fn until_deleted(&self, session: Option<SessionView>) -> bool {
        let Some(session) = session else { return true };
        tokio::select! {
            biased;
            _ = session.lost() => self.context.store.remove(session.id()).await,
            is_deleted = self.deletions.wait() => return is_deleted,
        }
        true
    }

    async fn contend(&self, contender: Contender) -> Result<LockGuard, ApiError> {
        if matches!(contender, Contender::New { .. }) {
            self.client.connected().await?;
            self.context.store.add(&self.principal, &self.client).await;
        }
        let state = self.state.clone();
        let on_event = move |event| {
            state.send_if_modified(|state| {
                let State::Waiting { is_queued, .. } = state else { return false };
                let now_queued = matches!(event, WaitEvent::Queued { .. } | WaitEvent::Resumed);
                std::mem::replace(is_queued, now_queued) != now_queued
            });
        };
        let client = track_deletions(&self.client, &self.deletions);
        let guard = contender.acquire(&client, &self.target, on_event).await.map_err(|error| match error {
            Error::LeaseWait { .. } => self.unavailable(LEASE_WAIT),
            Error::Lost { .. } => self.unavailable("its queue entry was lost"),
            error => recipe_error(error),
        })?;
        let guard = guard.ok_or_else(|| self.busy(Duration::ZERO))?;
        // The wait may have continued in a later session.
        self.context.store.add(&self.principal, &self.client).await;
        Ok(guard)
    }

    /// Completes when the wait has run out, or when no request has been open for one TTL.
    async fn wait_runs_out(&self) -> ApiError {
        let mut state = self.state.subscribe();
        let started = self.now();
        loop {
            let State::Waiting { until, requests, is_queued } = *state.borrow_and_update() else {
                return pending().await;
            };
            let is_in_lease_wait = self.is_in_lease_wait();
            // A short wait must not report a free lock as busy.
            let mut until = if is_queued || is_in_lease_wait { until } else { until + CONFIRM_TIMEOUT };
            if let (0, since) = requests {
                until = until.min(since + self.target.ttl);
            }
            let left = until.saturating_duration_since(self.now());
            if left.is_zero() && is_in_lease_wait {
                return self.unavailable(LEASE_WAIT);
            } else if left.is_zero() {
                let waited = self.now().saturating_duration_since(started);
                let cause = format!("the ensemble did not respond within {waited:.1?}");
                return if is_queued { self.busy(waited) } else { self.unavailable(&cause) };
            }
            self.client.within(if is_queued { left } else { left.min(POLL) }, state.changed()).await;
        }
    }

    async fn hold(&self, guard: LockGuard) -> LossReason {
        self.state.send_modify(|state| {
            if let State::Waiting { requests: (open, changed_at), .. } = *state {
                // A waiter without a request may be dead, so its TTL keeps running from the disconnection.
                let expires = if open == 0 { changed_at } else { self.now() } + self.target.ttl;
                *state = State::held(&guard, expires);
            }
        });
        let mut lost = pin!(guard.lost());
        let reason = loop {
            let State::Held { expires, .. } = *self.state.borrow() else { unreachable!("only this task changes it") };
            // From `expires` on, a renewal fails, so it cannot race with this check.
            let left = expires.saturating_duration_since(self.now());
            if left.is_zero() && matches!(*self.state.borrow(), State::Held { expires: now, .. } if now == expires) {
                break LossReason::Expired;
            }
            tokio::select! {
                biased;
                reason = &mut lost => match reason {
                    LostReason::PermissionDenied | LostReason::Unobservable => break reason.into(),
                    reason => return reason.into(),
                },
                () = self.release.cancelled() => break LossReason::Released { held: !left.is_zero() },
                () = self.context.gateway.leaving().cancelled(), if is_injected("release-http-locks-on-shutdown") => return LossReason::SessionLost,
                () = self.client.sleep(left) => {}
            }
        };
        let promised = self.state.send_replace(State::Releasing(Ok(reason)));
        if let (LossReason::PermissionDenied | LossReason::SessionLost, State::Held { expires, .. }) =
            (reason, promised)
        {
            // The caller may work until its last deadline, so the node stays until then.
            let left = expires.saturating_duration_since(self.now());
            self.release.run_until_cancelled(self.client.sleep(left)).await;
        }
        // After any other error, the client keeps deleting the nodes in the background.
        if let Err(Error::Lost { reason, .. }) = guard.release().await { reason.into() } else { reason }
    }

    /// A successful response restarts the TTL at `since`.
    async fn respond(&self, operation: &str, arrival: BootInstant, since: BootInstant) -> Result<Promise, ApiError> {
        match self.extend(arrival, since) {
            Some(promise) => Ok(promise),
            None => Err(self.refusal(operation).await),
        }
    }

    /// Explains why the lock is not held.
    async fn refusal(&self, operation: &str) -> ApiError {
        if !self.state.borrow().is_reportable() {
            self.finished().await;
        }
        match &*self.state.borrow() {
            State::Releasing(Ok(reason @ LossReason::PermissionDenied)) | State::Finished(Ok(reason)) => {
                reason.error(&format!("{operation} {}", self.target))
            }
            State::Releasing(Err(error)) | State::Finished(Err(error)) => error.clone(),
            State::Waiting { .. } => lock_busy(format!(
                "cannot {operation} {}: it has not been granted yet; repeat the acquire request until it succeeds",
                self.target
            )),
            State::Held { .. } | State::Releasing(Ok(_)) => ApiError::unavailable(format!(
                "cannot {operation} {}: it has expired or is being released, which the ensemble has not confirmed yet; \
                 stop the work that it protects",
                self.target
            )),
        }
    }

    /// Returns `None` unless the lock is held. The task notices the new expiry when it wakes at the old one.
    fn extend(&self, arrival: BootInstant, since: BootInstant) -> Option<Promise> {
        let mut lease = None;
        self.state.send_if_modified(|state| {
            if let State::Held { token, session, lost, expires } = state
                && self.now() < *expires
                && session.is_live()
                && !lost.is_cancelled()
                && !self.release.is_cancelled()
            {
                *expires = (since + self.target.ttl).max(*expires);
                lease = Some(self.promise(*token, session, *expires, arrival));
            }
            false
        });
        lease
    }

    fn promise(
        &self,
        token: FencingToken,
        session: &SessionView,
        expires: BootInstant,
        arrival: BootInstant,
    ) -> Promise {
        let ttl = self.target.ttl;
        let leaving = self.context.gateway.leaving().is_cancelled();
        // The margin covers a caller whose clock runs slower.
        let mut valid_for = expires.saturating_duration_since(arrival + ttl / 10);
        if !is_injected("ignore-the-session-lease") {
            valid_for = valid_for.min(session.lease_until().saturating_duration_since(arrival));
        }
        let mut reported = self.reported.lock();
        let deadline = arrival + valid_for;
        *reported =
            Reported { deadline: Some(deadline), earlier_deadline: reported.deadline.or(Some(deadline)), leaving };
        Promise { token: token.0, ttl_ms: ttl.as_millis(), valid_for_ms: valid_for.as_millis(), leaving, deadline }
    }

    fn now(&self) -> BootInstant {
        self.client.clock().now()
    }

    fn is_in_lease_wait(&self) -> bool {
        self.client.session().is_some_and(|session| session.is_in_lease_wait())
    }

    fn busy(&self, waited: Duration) -> ApiError {
        lock_busy(format!(
            "cannot acquire {:?} within {} ms: another client holds it or is ahead in the queue; retry with a longer \
             wait_ms",
            self.target.path,
            waited.as_millis()
        ))
    }

    fn unavailable(&self, cause: &str) -> ApiError {
        ApiError::unavailable(format!("cannot acquire {:?}: {cause}; retry later", self.target.path))
    }
}

fn lock_busy(message: String) -> ApiError {
    ApiError::new(StatusCode::CONFLICT, "lock_busy", message)
}

/// An `acquire` request that is waiting for the grant.
struct OpenRequest<'a>(&'a Hold);

impl<'a> OpenRequest<'a> {
    fn new(hold: &'a Hold, wait_until: BootInstant) -> Option<Self> {
        let is_waiting = hold.state.send_if_modified(|state| {
            let State::Waiting { until, requests, .. } = state else { return false };
            *until = wait_until;
            *requests = (requests.0 + 1, hold.now());
            true
        });
        is_waiting.then(|| Self(hold))
    }
}

impl Drop for OpenRequest<'_> {
    fn drop(&mut self) {
        self.0.state.send_if_modified(|state| {
            let State::Waiting { requests, .. } = state else { return false };
            *requests = (requests.0 - 1, self.0.now());
            true
        });
    }
}

/// The caller names the operation and its path with [`ApiError::during`].
pub(super) fn recipe_error(error: Error) -> ApiError {
    match error {
        Error::Client(quorate::Error::InvalidPath { reason, .. }) => ApiError::invalid("path", reason),
        Error::Client(error) => error.into(),
        error => ApiError::conflict(error),
    }
}
