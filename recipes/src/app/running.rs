//! The handle through which application code observes and controls its running service.

use std::{fmt::Display, panic::Location, time::Duration};

use futures_util::{FutureExt, TryFutureExt};
use quorate::{Client, RetryPolicy, internal::inherited_since};
use tokio::runtime::Handle;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{Health, state::SharedState};
use crate::{
    discovery::{Freshness, Status},
    task::{Attempt, Backoff, Code, StopPolicy, Supervisor, TaskError, TaskKind, describe},
};

/// A handle to a running service, which [`App::run`](super::App::run) passes to the server. It is cheap to clone.
#[derive(Clone, Debug)]
pub struct Running {
    /// Provides timers, and does not keep the session open.
    client: Client,
    state: SharedState,
    stop_within: Duration,
    pub(super) leaving: CancellationToken,
    pub(super) stopping: CancellationToken,
    pub(super) work: TaskTracker,
    /// Aborts the background work that is still running.
    pub(super) abort: CancellationToken,
    /// Cancelled when the requests and `work` have finished.
    pub(super) drained: CancellationToken,
    /// The background work that runs until then.
    pub(super) late_work: TaskTracker,
    /// Whether this handle spawns such work.
    is_late: bool,
}

impl Running {
    pub(super) fn new(client: &Client, state: SharedState, stop_within: Duration) -> Self {
        Self {
            client: client.unowned(),
            state,
            stop_within,
            leaving: CancellationToken::new(),
            stopping: CancellationToken::new(),
            work: TaskTracker::new(),
            abort: CancellationToken::new(),
            drained: CancellationToken::new(),
            late_work: TaskTracker::new(),
            is_late: false,
        }
    }

    /// Returns the id of the instance. It changes only if another process registers with the same id.
    #[must_use]
    pub fn id(&self) -> String {
        self.state.read(|state| state.id.clone())
    }

    /// Returns the status that results from the application's own status, the health checks and an operator's override.
    /// The [module documentation](super#status-and-readiness) gives their precedence.
    #[must_use]
    pub fn status(&self) -> Status {
        self.state.read(|state| state.status().0)
    }

    /// Sets the application's own status. Readiness changes immediately, and the registration is updated in the
    /// background. [`Status::Up`] does not override failing health checks or an operator.
    ///
    /// To warm up before receiving calls, build the instance with `.status(Status::Starting)`, and then:
    ///
    /// ```
    /// # use quorate_recipes::discovery::Status;
    /// # async fn fill_cache() {}
    /// # async fn example(app: quorate_recipes::app::Running) {
    /// fill_cache().await;
    /// app.set_status(Status::Up);
    /// # }
    /// ```
    pub fn set_status(&self, status: Status) {
        self.state.update(|state| state.own = status);
    }

    /// Returns whether the service is connected to the ensemble. While it is not, its registration, its views and its
    /// settings are stale.
    #[must_use]
    pub fn freshness(&self) -> Freshness {
        let since = inherited_since(&self.client).or_else(|| self.state.read(|state| state.stale_since));
        since.map_or(Freshness::Fresh, |since| Freshness::Stale { since })
    }

    /// Returns the readiness of the service, for probes.
    #[must_use]
    pub fn health(&self) -> Health {
        Health::new(&self.client, self.state.clone())
    }

    /// Completes when the server should stop accepting requests and finish those in flight.
    ///
    /// Work under a lock or a role must not wait for this, because the [shutdown](super#shutdown) can wait for that work
    /// first, until its time limit. Such work should wait for [`Running::leaving`] instead.
    pub fn stopping(&self) -> impl Future<Output = ()> + Send + use<> {
        self.stopping.clone().cancelled_owned()
    }

    /// Returns a token that is cancelled as soon as the shutdown starts.
    #[must_use]
    pub fn leaving(&self) -> CancellationToken {
        self.leaving.child_token()
    }

    /// Returns a handle whose background work is asked to stop only after the requests and the other work have finished.
    /// It then has its own [`Running::stop_within`]. Use it for work that the handlers depend on, such as the writer of
    /// a queue. Restarting work that has failed gets one last run with a cancelled token, so that it can still flush.
    ///
    /// ```
    /// # async fn write_queue(_: quorate_recipes::CancellationToken) -> std::io::Result<()> { Ok(()) }
    /// # fn example(app: &quorate_recipes::app::Running) {
    /// app.outlasting_requests().spawn_restarting("audit", write_queue);
    /// # }
    /// ```
    #[must_use]
    pub fn outlasting_requests(&self) -> Self {
        Self { leaving: self.drained.clone(), work: self.late_work.clone(), is_late: true, ..self.clone() }
    }

    /// Returns how long background work may take to stop, as set with [`App::stop_within`](super::App::stop_within). An
    /// election gives leader code only one second unless you pass this on: `Election::builder(..).grace(app.stop_within())`.
    #[must_use]
    pub fn stop_within(&self) -> Duration {
        self.stop_within
    }

    /// Runs background work, such as an election or a job, until the service shuts down.
    ///
    /// The work receives [`Running::leaving`], and should return soon after that token is cancelled. The shutdown waits
    /// for it for [`Running::stop_within`] after [`Running::stopping`], and drops it before closing the client.
    /// If the work returns an error or panics,
    /// that is logged and the service keeps running, but [`Health::liveness`] fails. To restart the work instead, use
    /// [`Running::spawn_restarting`].
    ///
    /// ```
    /// # fn example(app: &quorate_recipes::app::Running, election: quorate_recipes::Election) {
    /// # async fn lead(_: quorate_recipes::Leadership) -> std::io::Result<()> { Ok(()) }
    /// app.spawn(async move |leaving| election.try_run(leaving, lead).await);
    /// # }
    /// ```
    #[track_caller]
    pub fn spawn<W, E>(&self, work: impl FnOnce(CancellationToken) -> W)
    where
        W: Future<Output = Result<(), E>> + Send + 'static,
        E: Display + Send,
    {
        self.spawn_named(&Location::caller().to_string(), work);
    }

    /// Like [`Running::spawn`], but logs and reports use `name` instead of the caller's source location.
    pub fn spawn_named<W, E>(&self, name: &str, work: impl FnOnce(CancellationToken) -> W)
    where
        W: Future<Output = Result<(), E>> + Send + 'static,
        E: Display + Send,
    {
        let supervisor = Supervisor::new(&self.client, TaskKind::Background, name);
        let run = supervisor.run(self.attempt("is not restarted"), (), || code(&supervisor, work(self.leaving())));
        self.work.spawn(async move {
            if run.await.failure().is_some() {
                supervisor.mark_stopped();
            }
        });
    }

    /// Like [`Running::spawn`], but restarts the work after an error or a panic, with a backoff from 50 ms to 5 s. `name`
    /// identifies it in logs, metrics and [reports](crate::task).
    ///
    /// ```
    /// # async fn consume(_: quorate_recipes::CancellationToken) -> std::io::Result<()> { Ok(()) }
    /// # fn example(app: &quorate_recipes::app::Running) {
    /// app.spawn_restarting("consumer", consume);
    /// # }
    /// ```
    pub fn spawn_restarting<W, E>(&self, name: &str, mut work: impl FnMut(CancellationToken) -> W + Send + 'static)
    where
        W: Future<Output = Result<(), E>> + Send + 'static,
        E: Into<TaskError> + 'static,
    {
        let app = self.clone();
        let supervisor = Supervisor::new(&self.client, TaskKind::Background, name);
        self.spawn_loop(async move {
            let mut backoff = Backoff::new(&app.client, &RetryPolicy::forever());
            loop {
                let may_flush = app.is_late && !app.leaving.is_cancelled();
                let start = || work(app.leaving()).map_err(describe).boxed();
                let ended = supervisor.run(app.attempt("is restarted unless the service stops"), (), start).await;
                if ended.failure().is_none() {
                    return;
                }
                let delay = backoff.next_delay();
                if !backoff.pause(delay, &app.leaving).await && !may_flush {
                    return;
                }
                supervisor.count_restart();
            }
        });
    }

    /// Runs background work only while the service is ready. A replica that is out of service or unhealthy thereby gives
    /// up its leaderships and partitions, and competes for them again when it is back. For a job, use `Job::while_ready`
    /// instead, which lets a run finish.
    ///
    /// Each time the service becomes ready, a clone of `work` is called with a token that is cancelled when the service
    /// stops being ready. The work then has [`Running::stop_within`] to return before it is dropped. Two runs never
    /// overlap. Work that returns without being asked to is not started again. Shutdown and errors are handled as in
    /// [`Running::spawn`].
    ///
    /// ```
    /// # fn example(app: &quorate_recipes::app::Running, election: quorate_recipes::Election) {
    /// # async fn lead(_: quorate_recipes::Leadership) -> std::io::Result<()> { Ok(()) }
    /// app.spawn_while_ready(async move |stop| election.try_run(stop, lead).await);
    /// # }
    /// ```
    #[track_caller]
    pub fn spawn_while_ready<W, E>(&self, work: impl FnOnce(CancellationToken) -> W + Clone + Send + 'static)
    where
        W: Future<Output = Result<(), E>> + Send + 'static,
        E: Display + Send + 'static,
    {
        self.spawn_named_while_ready(&Location::caller().to_string(), work);
    }

    /// Like [`Running::spawn_while_ready`], but logs and reports use `name` instead of the caller's source location.
    pub fn spawn_named_while_ready<W, E>(
        &self,
        name: &str,
        work: impl FnOnce(CancellationToken) -> W + Clone + Send + 'static,
    ) where
        W: Future<Output = Result<(), E>> + Send + 'static,
        E: Display + Send + 'static,
    {
        let supervisor = Supervisor::new(&self.client, TaskKind::Background, name);
        let app = self.clone();
        let health = self.health();
        self.spawn_loop(async move {
            while app.leaving.run_until_cancelled(health.ready()).await.is_some() {
                let attempt = app.attempt("is not restarted, unless it was asked to stop");
                let stop = app.leaving();
                let grace = attempt.stop.clone();
                let mut run = supervisor.run(attempt, (), || code(&supervisor, work.clone()(stop.clone())));
                tokio::select! {
                    biased;
                    ended = &mut run => return ended.failure().map_or((), |_| supervisor.mark_stopped()),
                    () = health.not_ready() => stop.cancel(),
                }
                // During a shutdown, `App::run` enforces the limit.
                if !app.state.read(|state| state.is_shutting_down) {
                    grace.cancel();
                }
                run.await;
            }
        });
    }

    fn spawn_loop(&self, main: impl Future<Output = ()> + Send + 'static) {
        self.work.spawn(self.abort.clone().run_until_cancelled_owned(main));
    }

    fn attempt(&self, consequence: &'static str) -> Attempt {
        let policy = StopPolicy { grace: self.stop_within, ..StopPolicy::default() };
        let runtime = Handle::try_current().ok();
        Attempt { abort: self.abort.child_token(), policy, runtime, consequence, ..Attempt::default() }
    }
}

fn code<E: Display>(supervisor: &Supervisor, work: impl Future<Output = Result<(), E>> + Send + 'static) -> Code {
    Box::pin(supervisor.as_parent(async { work.await.map_err(|error| format!("{error:#}")) }))
}
