//! Prints, commits and awaits an edit, for all commands that change settings.

use std::time::Duration;

use clap::Args;
use quorate::Client;
use quorate_recipes::config::{ConfigError, Edit, KeyChange, ReplicaReport, ReplicaState};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{differences::differences, replicas, secrets::Secrets, target::Target};
use crate::{
    ensemble::duration,
    exit::{Exit, Failure},
    output::{self, Format},
};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Whether to wait for the replicas.
#[derive(Args, Debug)]
pub(super) struct Wait {
    /// Wait until the running replicas have applied the change, and fail if one rejects it
    #[arg(long)]
    wait: bool,

    /// How long --wait waits
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration, requires = "wait")]
    wait_timeout: Duration,

    #[command(flatten)]
    secrets: Secrets,
}

/// An edit, with the contexts and keys that it affects.
pub(super) struct Change<T = Edit> {
    pub(super) edit: T,
    /// The paths of the edited contexts.
    pub(super) contexts: Vec<String>,
    /// The keys that were named, whether or not their values change.
    pub(super) keys: Vec<String>,
}

/// An atomic change to the settings that has not been committed yet.
pub(super) trait Transaction {
    fn preview(&self) -> Result<Vec<KeyChange>, ConfigError>;
    async fn commit(self) -> Result<u64, ConfigError>;
}

impl Transaction for Edit {
    fn preview(&self) -> Result<Vec<KeyChange>, ConfigError> {
        self.preview()
    }

    async fn commit(self) -> Result<u64, ConfigError> {
        self.commit().await
    }
}

impl Wait {
    /// Prints the differences, commits them and, with --wait, reports how the replicas have responded.
    pub(super) async fn commit(
        &self,
        target: &Target,
        client: &Client,
        application: &str,
        Change { edit, contexts, keys }: Change<impl Transaction>,
    ) -> Result<(), Failure> {
        let (changes, is_json) = (edit.preview()?, target.ensemble.output == Format::Json);
        if self.wait {
            // Fail before the change if its effect cannot be observed.
            replicas::read(target, client, Some(application)).await?;
        }
        if !is_json {
            output::line(&differences(&changes, self.secrets))?;
        }
        // The client's request timeout applies, and reports whether the outcome is unknown.
        let revision = edit.commit().await?;
        if !is_json && !changes.is_empty() {
            output::line(&format!("committed as revision {revision}"))?;
        }
        if !self.wait {
            if is_json {
                output::json(&json!({ "revision": revision, "changes": changes }))?;
            }
            return Ok(());
        }

        let has_read = |report: &ReplicaReport| report.revision >= revision || report.state != ReplicaState::Pending;
        // Ignore earlier rejections of other keys, which this change did not cause.
        let has_rejected = |report: &&ReplicaReport| {
            let mut rejections = report.rejected.iter().filter(|_| has_read(report));
            rejections
                .any(|one| (!changes.is_empty() && one.revision >= revision) || keys.iter().any(|key| one.covers(key)))
        };
        let started = Instant::now();
        let (reports, rejected, pending) = loop {
            let mut reports = replicas::read(target, client, Some(application)).await?;
            reports.retain(|report| report.contexts.iter().any(|context| contexts.contains(context)));
            let rejected = reports.iter().filter(has_rejected).count();
            let pending = reports.iter().filter(|report| !has_read(report)).count();
            if rejected > 0 || pending == 0 || started.elapsed() >= self.wait_timeout {
                break (reports, rejected, pending);
            }
            sleep(POLL_INTERVAL).await;
        };
        match is_json {
            true => output::json(
                &json!({ "revision": revision, "changes": changes, "replicas": replicas::json(&reports) }),
            )?,
            false => {
                let values = || changes.iter().filter_map(|change| Some((&*change.key, change.after.as_deref()?)));
                output::line(&replicas::table(&reports, |reason| self.secrets.display_quoting(reason, values())))?;
            }
        }
        let total = reports.len();
        match (rejected, pending) {
            (0, 0) => Ok(()),
            (0, _) => {
                let waited = humantime::format_duration(self.wait_timeout);
                let message = format!(
                    "timed out after {waited} waiting for {pending} of {total} replicas to apply revision {revision} \
                     of the settings of {application}"
                );
                Err(Failure::new(Exit::TimedOut, message)
                    .next(format!("the change is stored; run `quorate config show {application}` to follow it")))
            }
            _ => Err(Failure::new(
                Exit::Refused,
                format_args!(
                    "{rejected} of {total} replicas rejected revision {revision} of the settings of {application}"
                ),
            )
            .next("the change is stored, and a restarted replica cannot use it; correct it with `quorate config set`")),
        }
    }
}
