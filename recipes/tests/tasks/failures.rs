//! Each kind of task against each failure: the log, the metrics, the probe, and who runs the work afterwards.

use std::{panic::AssertUnwindSafe, time::Duration};

use futures_util::{FutureExt, future::join_all};
use quorate_recipes::task::{
    TaskKind::{self, Background, Job, Leader, Lock, Partition},
    TaskState,
};
use quorate_sidecar::testing::TestEnsemble;
use quorate_testkit::wait::{eventually, soon};

use self::Failure::{BlockedRuntime, Error, Hang, LostSession, Panic, Shutdown};
use super::replica::{JOB_INTERVAL, Replica, Run, SHORT_SESSION, Settings, Step, ensemble};
use crate::logs;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Failure {
    Error,
    Panic,
    Hang,
    BlockedRuntime,
    LostSession,
    Shutdown,
}

/// Returns the outcome in `quorate.task.runs`, and the parts of the log line. Without parts, no error may be logged.
fn expected(failure: Failure, kind: TaskKind) -> (&'static str, &'static [&'static str]) {
    match (failure, kind) {
        // The caller handles the error.
        (Error, Lock) => ("failed", &[]),
        (Error, _) => ("failed", &["ERROR", "failed and", "cannot charge: card declined"]),
        (Panic, _) => ("panicked", &["ERROR", "panicked and", "injected bug"]),
        (Hang, Job | Lock) => ("timed_out", &["ERROR", "timed out and"]),
        (Hang, Background) => ("aborted", &["WARN", "did not stop in time"]),
        (Hang, _) => ("aborted", &["task aborted"]),
        // The code returns after the request to stop.
        (BlockedRuntime, Job) => ("stopped", &["ERROR", "all threads of its runtime are blocked"]),
        (Shutdown, Job) => ("stopped", &[]),
        (BlockedRuntime, _) => ("succeeded", &["ERROR", "all threads of its runtime are blocked"]),
        (LostSession, Background) | (Shutdown, _) => ("succeeded", &[]),
        (LostSession, Job | Lock) => ("lost", &["ERROR", "its lock was lost"]),
        (LostSession, _) => ("lost", &["WARN", "lock or leadership lost"]),
    }
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn every_kind_of_task_copes_with_every_failure() {
    logs::capture();
    let ensemble = ensemble().await;
    let mut cells = Vec::new();
    for kind in [Leader, Partition, Job, Background, Lock] {
        for failure in [Error, Panic, Hang, BlockedRuntime, LostSession, Shutdown] {
            cells.push(Cell { ensemble: &ensemble, kind, failure, name: format!("{kind:?}-{failure:?}") });
        }
    }

    let results = join_all(cells.iter().map(|cell| AssertUnwindSafe(Box::pin(cell.check())).catch_unwind())).await;

    let failed: Vec<_> =
        cells.iter().zip(results).filter(|(_, result)| result.is_err()).map(|(cell, _)| &cell.name).collect();
    assert!(failed.is_empty(), "failed: {failed:?}");
}

struct Cell<'a> {
    ensemble: &'a TestEnsemble,
    kind: TaskKind,
    failure: Failure,
    name: String,
}

impl Cell<'_> {
    async fn check(&self) {
        // Otherwise, the first replica could win the race for every due time of a job.
        let settings = Settings { clock_lag: JOB_INTERVAL / 2, ..self.settings() };
        let mut first = Replica::start(match self.failure {
            Hang => Settings { limit: Duration::from_millis(100), ..settings },
            BlockedRuntime => Settings { session_timeout: SHORT_SESSION, ..settings },
            _ => settings,
        })
        .await;

        match (self.failure, self.kind) {
            (Error | Panic, _) | (Hang, Job | Lock) => self.keep_failing(&mut first).await,
            (LostSession, _) => self.lose_session(&mut first).await,
            // A task without a time limit can only be seen to hang when it has to stop.
            (Hang | BlockedRuntime | Shutdown, _) => self.hand_over(&mut first).await,
        }

        let name = self.name.as_str();
        let (outcome, log) = expected(self.failure, self.kind);
        first.measures(&format!("{},outcome={outcome:?}", self.series("runs_total")), 1).await;
        first.measures(&self.series("duration_seconds_count"), 1).await;
        if log.is_empty() {
            assert_eq!(logs::count(&["ERROR", name]), 0, "{name}");
        } else {
            let parts: Vec<_> = log.iter().copied().chain([name]).collect();
            eventually(&format!("the log has {parts:?}"), async || logs::count(&parts) > 0).await;
        }
    }

    /// The work is retried, is reported after three failures, and reaches a replica that can run it.
    async fn keep_failing(&self, first: &mut Replica) {
        for _ in 0..3 {
            self.fail(first.next_run().await).await;
        }
        if (self.failure, self.kind) == (Error, Lock) {
            assert_eq!(first.reaches(TaskState::Running).await.failures, 0);
        } else {
            self.is_reported(first, TaskState::Failing, 200).await;
        }
        if matches!(self.kind, Leader | Partition | Background) {
            first.measures(&self.series("restarts_total"), 2).await;
        }

        let mut second = Replica::start(self.settings()).await;
        let failing = async {
            while let Some(run) = first.runs.recv().await {
                self.fail(run).await;
            }
        };
        tokio::select! {
            _ = second.next_run() => {}
            () = failing => panic!("{} has stopped", self.name),
        }
    }

    async fn fail(&self, run: Run) {
        if self.failure != Hang {
            run.steps.try_send(if self.failure == Panic { Step::Panic } else { Step::Fail }).unwrap();
        }
        soon("the code is dropped", run.steps.closed()).await;
    }

    /// Work under a lock is dropped, and starts again on either replica. That is not a failure of the task.
    async fn lose_session(&self, first: &mut Replica) {
        let run = first.next_run().await;
        let mut second = Replica::start(self.settings()).await;

        self.ensemble.expire_session(first.client.session().unwrap().id().0).await.unwrap();

        first.measures("quorate_session_lost_total", 1).await;
        first.measures("quorate_connected", 1).await;
        if self.kind == Background {
            assert!(!run.steps.is_closed() && !run.stop.is_cancelled());
        } else {
            soon("the code is dropped", run.steps.closed()).await;
            first.measures("quorate_lock_lost_total", 1).await;
            let next = tokio::select! {
                next = first.next_run() => next,
                next = second.next_run() => next,
            };
            assert_ne!(next.node, run.node);
        }
        assert_eq!(first.status().unwrap().failures, 0);
        first.probes(200, "live").await;
    }

    /// The first replica shuts down. The second takes over, but only after the first one's code is gone.
    async fn hand_over(&self, first: &mut Replica) {
        let run = first.next_run().await;
        let mut second = Replica::start(self.settings()).await;
        eventually("the second replica has the task", async || second.status()).await;
        if self.failure == BlockedRuntime {
            let _blocked = run.block();
            self.is_reported(first, TaskState::Blocked, 503).await;
            first.measures(&self.series("blocked_total"), 1).await;
            self.assert_undisturbed(&run, &second).await;
        }
        first.probes(200, "live").await;

        first.shutdown.cancel();

        soon("the shutdown starts", first.app.stopping()).await;
        if self.kind != Lock {
            soon("the request to stop", run.stop.cancelled()).await;
        }
        if self.failure == Hang {
            second.next_run().await;
            assert!(self.kind == Background || run.steps.is_closed(), "{} runs twice", self.name);
            soon("the code is dropped", run.steps.closed()).await;
        } else {
            self.assert_undisturbed(&run, &second).await;
            assert!(!first.exited.is_cancelled());
            drop(run);
            second.next_run().await;
        }
        soon("the shutdown completes", first.exited.cancelled()).await;
        assert!(first.runs.is_empty(), "{} started during the shutdown", self.name);
    }

    async fn assert_undisturbed(&self, run: &Run, second: &Replica) {
        if let Some(node) = run.node.as_deref() {
            assert!(second.client.exists(node).linearizable().await.unwrap().is_some(), "{node} was released");
            assert!(second.runs.is_empty(), "{} runs twice", self.name);
        }
        assert!(!run.steps.is_closed(), "{} was dropped", self.name);
    }

    async fn is_reported(&self, replica: &Replica, state: TaskState, liveness: u16) {
        assert_eq!(replica.reaches(state).await.kind, self.kind);
        replica.probes(liveness, &format!("{} is {}", self.name, state.name())).await;
        replica.measures(&self.series("unhealthy"), 1).await;
    }

    fn settings(&self) -> Settings {
        Settings::new(self.ensemble.endpoint(1), self.kind, self.name.clone())
    }

    /// The start of the task's series of a metric.
    fn series(&self, metric: &str) -> String {
        format!("quorate_task_{metric}{{kind={:?},name={:?}", self.kind.name(), self.name)
    }
}
