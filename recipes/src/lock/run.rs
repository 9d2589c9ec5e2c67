//! Runs work under the lock of a key, in a task that outlives its caller.

use std::{
    fmt::{Debug, Display},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::{FutureExt, future::BoxFuture};
use quorate::{
    Client,
    internal::{Deletions, locked_work, track_deletions},
};
use quorate_common::LogThrottle;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::{Interruption, LockError, LockGuard, Mutex, SharedGuard, WaitEvent, key};
use crate::{
    Error, Hold, HoldState, HolderInfo, Live, Result, paths,
    queue::{Listeners, WaitOptions, acquire},
    request::RequestRecord,
    retry::is_over_limit,
    task::{Attempt, Code, Ended, OnOverrun, StopPolicy, Supervisor, TaskKind},
};

const WAIT_DEFAULT: Duration = Duration::from_secs(3);
/// Below the default of `App::stop_within`, so that a shutdown can wait for the work.
const RUN_WITHIN_DEFAULT: Duration = Duration::from_secs(10);
/// With a wait of zero, how long a result waits for the release, which then continues in the background.
const RELEASE_WAIT: Duration = Duration::from_secs(1);
/// The longest node name that a key can have.
const NAME_BYTES_MAX: usize = 3 * key::KEY_BYTES_MAX;

tokio::task_local! {
    /// The calls of [`Locks::run`] that enclose the current task, outermost first.
    static ENCLOSING: Vec<Enclosing>;
}

#[derive(Clone)]
struct Enclosing {
    /// Keeps the outer lock while the inner work runs.
    guard: SharedGuard,
    abort: CancellationToken,
}

/// One lock for each key, such as an order ID. Use it in request handlers.
///
/// A server drops a handler when its caller disconnects. A [`LockGuard`] in the handler would then be released in the
/// middle of the work, and a retry would repeat that work. [`Locks::run`] lets it finish first.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> anyhow::Result<()> {
/// # let ensemble = quorate_sidecar::testing::TestEnsemble::start(1).await?;
/// # let client = quorate::Client::builder(ensemble.endpoints()).connect().await?;
/// use std::time::Duration;
///
/// use quorate_recipes::Locks;
///
/// let orders = Locks::new(&client, "/locks/orders")?.wait(Duration::from_secs(5));
/// let receipt = orders.run("order 42/a", |lock| async move { anyhow::Ok(format!("token {}", lock.token())) }).await?;
/// assert!(receipt.starts_with("token"));
/// # Ok(()) }
/// ```
///
/// Create it once and clone it, which is cheap.
#[derive(Debug, Clone)]
pub struct Locks {
    client: Client,
    root: Arc<str>,
    wait: Duration,
    live_wait: Option<Live<Option<Duration>>>,
    policy: StopPolicy,
    supervisor: Arc<Supervisor>,
    /// Limits the warnings about failed acquisitions.
    failure_log: Arc<LogThrottle>,
}

impl Locks {
    /// Creates a handle to the locks below `root`. It sends no request. If the keys come from users, use `root` for
    /// nothing else, because a key can name any of its children.
    ///
    /// # Errors
    ///
    /// Fails if `root` is not a valid absolute path.
    pub fn new(client: &Client, root: impl Into<String>) -> Result<Self> {
        let root = root.into();
        paths::validate(&root)?;
        paths::validate(&paths::join(&root, &"%".repeat(NAME_BYTES_MAX)))?;
        Ok(Self {
            client: client.clone(),
            wait: WAIT_DEFAULT,
            live_wait: None,
            policy: StopPolicy { run_within: Some(RUN_WITHIN_DEFAULT), ..StopPolicy::default() },
            supervisor: Supervisor::new(client, TaskKind::Lock, &root),
            failure_log: Arc::new(LogThrottle::every(Duration::from_secs(1))),
            root: root.into(),
        })
    }

    /// Sets the name of these locks in metrics, spans and reports. The default is the root path.
    #[must_use]
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.supervisor = Supervisor::new(&self.client, TaskKind::Lock, &name.into());
        self
    }

    /// Sets how long [`Locks::run`] waits for the lock. The default is 3 s. With zero, it does not wait for another
    /// holder, but still waits up to 3 s for the ensemble to respond. It then also waits for its own release, so that an
    /// immediate request to another replica does not find the lock busy.
    #[must_use]
    pub fn wait(mut self, wait: Duration) -> Self {
        self.wait = wait;
        self
    }

    /// Takes the wait of each call from a live setting. While it is not set, [`Locks::wait`] applies.
    ///
    /// ```
    /// # async fn example(config: quorate_recipes::Config, locks: quorate_recipes::Locks) -> quorate_recipes::Result<()> {
    /// let locks = locks.live_wait(config.live("orders.lock-wait").await?);
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn live_wait(mut self, wait: Live<Option<Duration>>) -> Self {
        self.live_wait = Some(wait);
        self
    }

    /// Sets the time limit of the work. The default is 10 s. Keep it below [`App::stop_within`](crate::App::stop_within).
    #[must_use]
    pub fn run_within(mut self, limit: Duration) -> Self {
        self.policy.run_within = Some(limit);
        self
    }

    /// Sets what happens if work blocks its thread or its runtime. The default is [`OnOverrun::Warn`].
    #[must_use]
    pub fn on_overrun(mut self, on_overrun: OnOverrun) -> Self {
        self.policy.on_overrun = on_overrun;
        self
    }

    /// Returns the mutex of a key, for example to pass it to [`lock_all`](crate::lock_all).
    ///
    /// Any text is a valid key, and different keys have different locks. ASCII letters, digits, `-` and `_` appear in
    /// the path unchanged, so Curator and [`Mutex::new`] share the locks of such keys. Other bytes are percent-encoded,
    /// the empty key is `%`, and a key of more than 255 bytes is `%sha256-` and its hash.
    pub fn mutex(&self, key: impl Display) -> Mutex {
        let path = paths::join(&self.root, &key::node_name(&key.to_string()));
        Mutex::new(&self.client, path).expect("the root was validated with the longest name")
    }

    /// Waits for the [lock of `key`](Locks::mutex), runs `work` under it as a separate task, and returns its result.
    ///
    /// The work is dropped at its current await point if the lock is lost or the [time limit](Locks::run_within) passes.
    /// The lock is released when the work and all clones of its guard have been dropped, so move a clone into
    /// `spawn_blocking`. [`App`](crate::App) and [`Client::close`] wait for started work. A crash can still interrupt it,
    /// so use idempotency keys and the [fencing token](crate::fence) for its effects.
    ///
    /// The result does not wait for the release to commit, unless the [wait](Locks::wait) is zero. The client's later
    /// requests follow the release, and closing the client waits for it. Other clients can briefly still see the lock as
    /// held. If the process exits without dropping the client, because it calls `process::exit` or keeps the client in a
    /// static, call [`Client::close`] first. The lock may otherwise stay held until the session expires.
    ///
    /// After work that returns `Ok`, the next waiter usually starts immediately if it uses the same client. Short work can
    /// return `Ok` before it has noticed an eviction.
    ///
    /// The work inherits the caller's span, but not its task-local values.
    ///
    /// # Errors
    ///
    /// Returns the error of the work, or a [`LockError`] converted into that type. A failed release is retried, and does
    /// not replace the result.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped during the wait, it leaves the queue and the work does not start. If it is dropped
    /// later, the work continues under its lock, and an error that it returns is logged.
    pub fn run<'a, W, Fut, T, E>(&self, key: impl Display, work: W) -> BoxFuture<'a, Result<T, E>>
    where
        W: FnOnce(SharedGuard) -> Fut + Send + 'a,
        Fut: Future<Output = Result<T, E>> + Send + 'static,
        T: Send + 'static,
        E: From<LockError> + Debug + Send + 'static,
    {
        let wait = self.live_wait.as_ref().and_then(|live| *live.load()).unwrap_or(self.wait);
        let mut locks = self.clone().wait(wait);
        let release = wait.is_zero().then(Deletions::default);
        if let Some(release) = &release {
            locks.client = track_deletions(&self.client, release);
        }
        let mutex = locks.mutex(key);
        // Not in the future, which the handler may pass to another task.
        let request = RequestRecord::current();
        Box::pin(async move {
            let (sender, mut receiver) = oneshot::channel();
            let start = |guard: SharedGuard| {
                RequestRecord::add_work(request.as_ref());
                let hold = guard.handle();
                let deliver = move |result: Result<T, E>| {
                    let outcome = if result.is_ok() { Ok(()) } else { Err(String::new()) };
                    if result.is_ok() {
                        hold.allow_handover();
                    }
                    drop(sender.send(Unclaimed { result: Some(result), hold }));
                    outcome
                };
                work(guard).map(deliver).boxed()
            };
            let executed = locks.execute(&mutex, release.as_ref(), start).await;
            if let Err(LockError::Interrupted { .. }) = executed {
                RequestRecord::add_interruption(request.as_ref());
            }
            executed?;
            let result = receiver.try_recv().ok().and_then(|mut unclaimed| unclaimed.result.take());
            result.expect("finished work has delivered its result")
        })
    }

    /// Succeeds if the work has returned, whatever its result. Waits for the `release`, if there is one.
    async fn execute(
        &self,
        mutex: &Mutex,
        release: Option<&Deletions>,
        work: impl FnOnce(SharedGuard) -> Code,
    ) -> Result<(), LockError> {
        let mut enclosing = ENCLOSING.try_with(Vec::clone).unwrap_or_default();
        let admitted = self.admit(mutex, &enclosing).await;
        self.record_acquisition(admitted.as_ref().err());
        let guard = admitted?;
        let abort = enclosing.last().map_or_else(CancellationToken::new, |outer| outer.abort.child_token());
        enclosing.push(Enclosing { guard: guard.clone(), abort: abort.clone() });
        let hold = guard.handle();
        let attempt = Attempt {
            hold: Some(guard.handle()),
            abort,
            policy: self.policy,
            consequence: "is not retried",
            ..Attempt::default()
        };
        // The task drops the last clone of the guard, which queues the release, before it finishes.
        let task =
            self.supervisor.spawn(attempt, enclosing.clone(), || ENCLOSING.scope(enclosing, work(guard)).boxed());
        let ended = task.await.unwrap_or(Ended::Aborted);
        if let Some(release) = release.filter(|_| hold.now() == HoldState::Released) {
            Box::pin(self.wait_for_release(mutex, release)).await;
        }
        let path = || mutex.path().to_owned();
        let cause = match ended {
            Ended::Succeeded | Ended::Stopped | Ended::Failed(_) => return Ok(()),
            Ended::Panicked(_) => return Err(LockError::Panicked { path: path() }),
            Ended::TimedOut(limit) => Interruption::TimedOut(limit),
            Ended::Lost(reason) => Interruption::Lost(reason),
            Ended::Aborted => Interruption::Aborted,
        };
        Err(LockError::Interrupted { path: path(), cause })
    }

    async fn wait_for_release(&self, mutex: &Mutex, release: &Deletions) {
        if self.client.within(RELEASE_WAIT, release.wait()).await.is_none() {
            tracing::warn!(
                path = mutex.path(),
                "timed out releasing the lock of finished work; retrying in the background"
            );
        }
    }

    /// Acquires the lock, and registers the work so that a shutdown waits for it.
    async fn admit(&self, mutex: &Mutex, enclosing: &[Enclosing]) -> Result<SharedGuard, LockError> {
        let path = mutex.path();
        let is_same =
            |guard: &SharedGuard| paths::parent(guard.path()) == path && guard.client().same_scope(&self.client);
        if enclosing.iter().any(|outer| is_same(&outer.guard)) {
            return Err(LockError::Nested { path: path.to_owned() });
        }
        // A nested call is part of work that has started.
        let is_closing = || locked_work(&self.client).is_closed() && enclosing.is_empty();
        let acquired = if is_closing() { Err(quorate::Error::Closed.into()) } else { self.acquire(mutex).await };
        let in_flight = locked_work(&self.client).token();
        let error = match acquired {
            _ if is_closing() => quorate::Error::Closed.into(),
            Ok(Some(guard)) => return Ok(guard.counted(in_flight).share()),
            Ok(None) => return Err(LockError::Busy { path: path.to_owned(), waited: self.wait }),
            Err(error) => error,
        };
        let is_closed = matches!(error, Error::Client(quorate::Error::Closed | quorate::Error::SessionLost { .. }));
        let is_temporary = is_closed || error.is_retryable() || error.is_unknown_outcome() || is_over_limit(&error);
        let source = Box::new(error);
        let path = path.to_owned();
        Err(if is_temporary { LockError::Unavailable { path, source } } else { LockError::Rejected { path, source } })
    }

    /// Returns `None` only if another contender is known to be ahead.
    async fn acquire(&self, mutex: &Mutex) -> Result<Option<LockGuard>> {
        if self.wait.is_zero() {
            let timeout = || Error::Timeout { path: mutex.path().to_owned(), after: WAIT_DEFAULT };
            return self.client.within(WAIT_DEFAULT, Box::pin(mutex.try_lock())).await.ok_or_else(timeout)?;
        }
        let is_queued = Arc::new(AtomicBool::new(false));
        let queued = is_queued.clone();
        let on_event = move |event| match event {
            WaitEvent::Queued { .. } => queued.store(true, Relaxed),
            WaitEvent::Requeued { .. } => queued.store(false, Relaxed),
            WaitEvent::Suspended | WaitEvent::Resumed => {}
        };
        // Not through `Mutex::lock`, whose builder copies the queue and boxes two futures.
        let options =
            WaitOptions { timeout: Some(self.wait), cancel: None, listeners: Listeners(vec![Box::new(on_event)]) };
        let request = options.run(&self.client, mutex.path(), "mutex", |mode, mut listeners| async move {
            acquire(&mutex.queue, HolderInfo::current().into(), mode, &mut listeners).await
        });
        match request.await.map(LockGuard::new) {
            Err(Error::Timeout { .. }) if is_queued.load(Relaxed) && self.client.state().is_connected() => Ok(None),
            result => result.map(Some),
        }
    }

    fn record_acquisition(&self, error: Option<&LockError>) {
        let name = self.supervisor.name();
        let outcome = error.map_or("granted", LockError::name);
        self.client.metrics().count("quorate.lock.requests", &[("name", name), ("outcome", outcome)]);
        // A handler may reduce the error to its status.
        if let Some(error) = error.filter(|error| !matches!(error, LockError::Busy { .. }))
            && self.failure_log.is_due()
        {
            tracing::warn!(name, error = error as &dyn std::error::Error, "work under a lock did not start");
        }
    }
}

/// The result of the work. It logs an error that the caller does not take.
struct Unclaimed<T, E: Debug> {
    result: Option<Result<T, E>>,
    hold: Hold,
}

impl<T, E: Debug> Drop for Unclaimed<T, E> {
    fn drop(&mut self) {
        if let Some(Err(error)) = &self.result {
            tracing::error!(
                path = paths::parent(self.hold.path()),
                error = format!("{error:?}"),
                "work under a lock failed after its caller had left; check for incomplete work"
            );
        }
    }
}
