//! `quorate job run`, `pause`, `resume` and `reset`.

use std::{pin::pin, time::Duration};

use clap::Args;
use quorate::Client;
use quorate_recipes::{
    CancellationToken, FencingToken,
    job::{ControlError, JobControl, JobInfo, Outcome},
};
use quorate_reports::jobs;
use serde_json::json;
use tokio::time::timeout;

use crate::{
    commands::inspect::{absolute, failure, or_dash, span},
    ensemble::{Ensemble, duration},
    exit::{Exit, Failure},
    output::{self, Format},
    signals::Stop,
};

/// How long an interrupted command waits for its request to be withdrawn.
const WITHDRAWAL_MAX: Duration = Duration::from_secs(5);
const CONTINUES: &str = "interrupted: the run continues; `quorate job show` reports its outcome";

#[derive(Args, Debug)]
pub(crate) struct Target {
    /// Path of the job; a name without a leading slash is below /jobs
    path: String,

    #[command(flatten)]
    ensemble: Ensemble,
}

/// Run a job once on one of its replicas, even if it is paused, and wait for the outcome
#[derive(Args, Debug)]
pub(crate) struct Run {
    /// Withdraw the request if no replica has started the run after this long
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration)]
    start_within: Duration,

    /// Exit when the run has started, without waiting for its outcome
    #[arg(long)]
    no_wait: bool,

    #[command(flatten)]
    job: Target,
}

impl Target {
    pub(super) async fn set_paused(self, paused: bool) -> Result<(), Failure> {
        let path = absolute("/jobs", &self.path);
        let change = async |client: &Client| {
            let control = JobControl::new(client, &path).map_err(failure)?;
            let changed = if paused { control.pause().await } else { control.resume().await };
            changed.map_err(control_failure)
        };
        let changed = self.ensemble.with_client(change).await?;
        let text = match (paused, changed) {
            (true, true) => format!("paused job {path}"),
            (true, false) => format!("job {path} is already paused"),
            (false, true) => format!("resumed job {path}"),
            (false, false) => format!("job {path} is not paused"),
        };
        Ok(output::print(self.ensemble.output, json!({"path": path, "paused": paused, "changed": changed}), |_| text)?)
    }

    pub(super) async fn reset(self) -> Result<(), Failure> {
        let path = absolute("/jobs", &self.path);
        let reset = async |client: &Client| {
            JobControl::new(client, &path).map_err(failure)?.reset().await.map_err(control_failure)
        };
        let changed = self.ensemble.with_client(reset).await?;
        let text = if changed {
            format!("reset job {path}")
        } else {
            format!("job {path} needs no reset by the clock of this machine or of the ensemble's leader")
        };
        Ok(output::print(self.ensemble.output, json!({"path": path, "changed": changed}), |_| text)?)
    }
}

impl Run {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let command = async |client: &Client, stop: &mut Stop| self.request(client, stop).await;
        self.job.ensemble.with_client_until_signal(Stop::listen()?, command).await
    }

    async fn request(&self, client: &Client, stop: &mut Stop) -> Result<(), Failure> {
        let path = absolute("/jobs", &self.job.path);
        let format = self.job.ensemble.output;
        let control = JobControl::new(client, &path).map_err(failure)?;
        if let Some(replica) = stop.or(running_replica(client, &path)).await? {
            self.progress(&format!("waiting for the run in progress on {replica}"));
        }
        let started = self.start(&control, stop).await?;
        if matches!(started, Err(ControlError::NotStarted { .. }))
            && let Some(replica) = stop.or(running_replica(client, &path)).await?
        {
            let message = format!("job {path} is still running on {replica}, so the request was withdrawn");
            return Err(Failure::new(Exit::NotAcquired, message).next("retry later, or pass a larger --start-within"));
        }
        let token = started.map_err(control_failure)?;
        let text = format!("started job {path} with token {token}");
        if self.no_wait {
            return Ok(output::print(format, json!({"token": token.get()}), |_| text)?);
        }
        self.progress(&text);
        let finished = stop.or(async { Ok(control.outcome(token).await) }).await;
        let run = finished.inspect_err(|_| self.progress(CONTINUES))?.map_err(control_failure)?;
        report(&path, &jobs::Run::from(&run), format)
    }

    /// Requests the run. On a signal, withdraws the request and returns the outer error.
    async fn start(
        &self,
        control: &JobControl,
        stop: &mut Stop,
    ) -> Result<Result<FencingToken, ControlError>, Failure> {
        let withdraw = CancellationToken::new();
        let deadline = async { _ = timeout(self.start_within, withdraw.cancelled()).await };
        let mut start = pin!(control.start(deadline));
        let started = stop.or(async { Ok(start.as_mut().await) }).await;
        if started.is_err() {
            withdraw.cancel();
            self.progress(match stop.or(async { Ok(timeout(WITHDRAWAL_MAX, start).await) }).await {
                Ok(Ok(Ok(_))) => CONTINUES,
                Ok(Ok(Err(ControlError::NotStarted { .. }))) => "interrupted: the request was withdrawn",
                _ => "interrupted: the job may still run; `quorate job show` lists its runs",
            });
        }
        started
    }

    /// With JSON output, standard error is reserved for the error object.
    fn progress(&self, text: &str) {
        if self.job.ensemble.output == Format::Table {
            output::message(text);
        }
    }
}

/// The replica on which a run is in progress, escaped for the terminal.
async fn running_replica(client: &Client, path: &str) -> Result<Option<String>, Failure> {
    let job = JobInfo::read(client, path).await.map_err(failure)?.ok_or_else(|| not_found(path))?;
    Ok(job.runs.into_iter().next().filter(|run| run.outcome == Outcome::Running).map(|run| output::plain(run.replica)))
}

/// Prints a finished run, and fails unless it succeeded.
fn report(path: &str, run: &jobs::Run, format: Format) -> Result<(), Failure> {
    let replica = output::plain(run.replica.clone());
    if format == Format::Json {
        output::json(run)?;
    } else if run.outcome == Outcome::Succeeded {
        output::line(&format!("job {path} succeeded on {replica} in {}", or_dash(run.duration_ms.map(span))))?;
    }
    let exit = match run.outcome {
        Outcome::Succeeded => return Ok(()),
        Outcome::Lost => Exit::Lost,
        _ => Exit::Refused,
    };
    let reason = quorate_reports::jobs::failure_reason(run.outcome, run.error.as_deref());
    let message = format!("job {path} failed on {replica}: {}", output::plain(reason));
    Err(Failure::new(exit, message).next("check the log of that replica; the run is not retried"))
}

fn control_failure(error: ControlError) -> Failure {
    match error {
        ControlError::Request(error) => failure(error),
        ControlError::NotFound { path, .. } => not_found(&path),
        ControlError::NotStarted { .. } => Failure::new(Exit::TimedOut, error),
        _ => Failure::new(Exit::Lost, error),
    }
}

fn not_found(path: &str) -> Failure {
    Failure::new(Exit::NotFound, format_args!("there is no job at {path}"))
        .in_command()
        .next("run `quorate job list` to see the jobs")
}
