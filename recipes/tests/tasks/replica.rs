//! A service with one task, whose runs the test controls.

use std::{
    convert::Infallible,
    sync::mpsc as std_mpsc,
    thread,
    time::{Duration, SystemTime},
};

use futures_util::FutureExt;
use quorate::{Client, metrics::PrometheusRecorder};
use quorate_recipes::{
    App, CancellationToken, Election, Hold, Instance, Job, Leadership, Locks, Partition, Partitions, SharedGuard,
    app::Running,
    job,
    task::{self, OnOverrun, TaskKind, TaskState, TaskStatus},
};
use quorate_sidecar::testing::TestEnsemble;
use quorate_testkit::wait::{PATIENCE, eventually, soon};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::DropGuard;

/// It takes one session timeout to detect a blocked runtime.
pub(super) const SHORT_SESSION: Duration = Duration::from_secs(4);
pub(super) const JOB_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn ensemble() -> TestEnsemble {
    TestEnsemble::builder().members(1).tick(SHORT_SESSION / 2).start().await.unwrap()
}

#[derive(Clone)]
pub(super) struct Settings {
    pub(super) endpoint: String,
    pub(super) kind: TaskKind,
    pub(super) name: String,
    pub(super) session_timeout: Duration,
    /// `run_within` for a job or a lock, and the time to stop for other tasks.
    pub(super) limit: Duration,
    pub(super) on_overrun: OnOverrun,
    /// How far the clock of a job is behind.
    pub(super) clock_lag: Duration,
}

impl Settings {
    pub(super) fn new(endpoint: String, kind: TaskKind, name: String) -> Self {
        Self {
            endpoint,
            kind,
            name,
            session_timeout: PATIENCE,
            limit: PATIENCE,
            on_overrun: OnOverrun::Warn,
            clock_lag: Duration::ZERO,
        }
    }
}

/// An `App` on its own single-threaded runtime, which exists until this is dropped.
pub(super) struct Replica {
    pub(super) client: Client,
    pub(super) app: Running,
    pub(super) shutdown: CancellationToken,
    /// Cancelled when `App::run` has returned.
    pub(super) exited: CancellationToken,
    pub(super) runs: mpsc::Receiver<Run>,
    name: String,
    metrics: PrometheusRecorder,
    _runtime: DropGuard,
}

impl Replica {
    pub(super) async fn start(settings: Settings) -> Self {
        let metrics = PrometheusRecorder::default();
        let builder = Client::builder(settings.endpoint.clone()).session_timeout(settings.session_timeout);
        let owner = builder.recorder(metrics.clone()).connect().await.unwrap();
        let client = owner.unowned();
        let name = settings.name.clone();
        let [shutdown, exited, dropped] = [(); 3].map(|()| CancellationToken::new());
        let (started, runs) = mpsc::channel(64);
        let (sender, receiver) = oneshot::channel();

        let instance = Instance::builder("orders").id(uuid::Uuid::new_v4().to_string()).address("127.0.0.1").port(8080);
        let stop_within = if settings.kind == TaskKind::Background { settings.limit } else { PATIENCE };
        let app: App = App::new(&owner, instance).drain_for(Duration::ZERO).stop_within(stop_within).stop_on(&shutdown);
        let serve = move |app: Running| {
            Work(started).spawn(&app, &owner, settings);
            sender.send(app.clone()).unwrap();
            app.stopping().map(Ok::<_, Infallible>)
        };
        let on_exit = exited.clone();
        let _runtime = dropped.clone().drop_guard();
        thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(dropped.run_until_cancelled(Box::pin(app.run(serve)))).transpose().unwrap();
            on_exit.cancel();
            runtime.block_on(dropped.cancelled());
        });
        Self { client, app: receiver.await.unwrap(), shutdown, exited, runs, name, metrics, _runtime }
    }

    pub(super) async fn next_run(&mut self) -> Run {
        soon(&format!("a run of {}", self.name), self.runs.recv()).await.unwrap()
    }

    pub(super) fn status(&self) -> Option<TaskStatus> {
        task::statuses(&self.client).into_iter().find(|task| task.name == self.name)
    }

    pub(super) async fn reaches(&self, state: TaskState) -> TaskStatus {
        let what = format!("{} is {state:?}", self.name);
        eventually(&what, async || self.status().filter(|task| task.state == state)).await
    }

    /// Waits until the liveness probe returns this status and text.
    pub(super) async fn probes(&self, status: u16, text: &str) {
        eventually(&format!("the probe of {} returns {status} {text}", self.name), async || {
            let response = self.app.health().liveness();
            response.0 == status && response.1.contains(text)
        })
        .await;
    }

    /// Waits until a series that starts with `prefix` has at least the value `min`.
    pub(super) async fn measures(&self, prefix: &str, min: u64) {
        let value = |line: &str| line.strip_prefix(prefix)?.rsplit(' ').next()?.parse::<u64>().ok();
        let what = format!("{} has {prefix} {min}", self.name);
        eventually(&what, async || self.metrics.render().lines().filter_map(value).any(|value| value >= min)).await;
    }
}

/// A run in progress. It ignores requests to stop, and succeeds when this is dropped.
pub(super) struct Run {
    /// The node of its lock or leadership.
    pub(super) node: Option<String>,
    pub(super) stop: CancellationToken,
    /// Closed when the code has been dropped.
    pub(super) steps: mpsc::Sender<Step>,
}

pub(super) enum Step {
    Fail,
    Panic,
    Block(std_mpsc::Receiver<()>),
}

impl Run {
    /// Blocks the replica's runtime until the result is dropped.
    pub(super) fn block(&self) -> std_mpsc::Sender<()> {
        let (unblock, blocked) = std_mpsc::channel();
        self.steps.try_send(Step::Block(blocked)).unwrap();
        unblock
    }
}

/// The application's code, which hands each of its runs to the test.
struct Work(mpsc::Sender<Run>);

impl Work {
    fn spawn(self, app: &Running, client: &Client, settings: Settings) {
        let Settings { kind, name, limit, on_overrun, clock_lag, .. } = settings;
        let path = format!("/tasks/{name}");
        match kind {
            TaskKind::Leader => {
                let election =
                    Election::builder(client, path).name(name).grace(limit).on_overrun(on_overrun).build().unwrap();
                let work = move |hold: Leadership| self.under(&hold);
                app.spawn(move |stop| async move { election.try_run(stop, work).await });
            }
            TaskKind::Partition => {
                let group =
                    Partitions::new(client, path, ["eu"]).unwrap().name(name).grace(limit).on_overrun(on_overrun);
                let work = move |hold: Partition| self.under(&hold);
                app.spawn(move |stop| async move { group.try_run(stop, work).await });
            }
            TaskKind::Job => {
                let job = Job::builder(client, path).name(name).every(JOB_INTERVAL).grace(PATIENCE);
                let job = job.clock(move || SystemTime::now() - clock_lag);
                let job = job.run_within(limit).on_overrun(on_overrun).build().unwrap();
                let work = move |hold: job::Run| self.under(&hold);
                app.spawn(move |stop| async move { job.run(stop, work).await });
            }
            TaskKind::Background => app.spawn_restarting(&name, move |stop| self.start(None, stop)),
            TaskKind::Lock => {
                let locks = Locks::new(client, path).unwrap().name(name).wait(PATIENCE);
                let locks = locks.run_within(limit).on_overrun(on_overrun);
                let leaving = app.leaving();
                // A caller that repeats its request, and disconnects at the shutdown.
                tokio::spawn(async move {
                    while !leaving.is_cancelled() {
                        let request = locks.run("key", |hold: SharedGuard| self.under(&hold));
                        _ = leaving.run_until_cancelled(request).await;
                    }
                });
            }
            _ => unreachable!("add {kind:?} to this test"),
        }
    }

    fn under(&self, hold: &Hold) -> impl Future<Output = anyhow::Result<()>> + Send + use<> {
        self.start(Some(hold.path().to_owned()), hold.cancellation())
    }

    fn start(
        &self,
        node: Option<String>,
        stop: CancellationToken,
    ) -> impl Future<Output = anyhow::Result<()>> + Send + use<> {
        let (steps, mut next) = mpsc::channel(1);
        _ = self.0.try_send(Run { node, stop, steps });
        async move {
            while let Some(step) = next.recv().await {
                match step {
                    Step::Fail => return Err(anyhow::anyhow!("card declined").context("cannot charge")),
                    Step::Panic => panic!("injected bug"),
                    Step::Block(blocked) => _ = blocked.recv(),
                }
            }
            Ok(())
        }
    }
}
