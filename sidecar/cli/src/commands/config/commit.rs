//! Prints, commits and awaits an edit, for all commands that change settings.

use std::{collections::BTreeSet, time::Duration};

use clap::Args;
use quorate::Client;
use quorate_recipes::config::{Committed, ConfigError, Edit, KeyChange, Rollback};
use quorate_reports::shell_word;
use serde_json::json;
use tokio::time::timeout;

use super::{
    differences::differences,
    health::{Health, HealthOptions},
    remedy::remedy,
    replicas::{self, Scope},
    rollout::{self, Rollout, Verdict},
    secrets::Secrets,
    target::Target,
    undo::undo,
};
use crate::{
    ensemble::duration,
    exit::{Exit, Failure},
    output::{self, Format},
    signals::Stop,
    suggestion,
};

/// How long an edit without --wait waits for the replicas. They collect changes for 300 ms, and report once a second.
const REJECTIONS_WITHIN: Duration = Duration::from_secs(3);

/// How to commit an edit, and whether to wait for its effect.
#[derive(Args, Debug)]
pub(super) struct Wait {
    /// The reason for the change, which `quorate config history` shows
    #[arg(short, long, value_name = "TEXT")]
    message: Option<String>,

    #[command(flatten)]
    pub(super) secrets: Secrets,

    /// Wait until the running replicas have applied the change; exit with code 1 if one rejects it, 13 if one needs a
    /// restart, or 14 if one overrides it locally
    #[arg(long)]
    wait: bool,

    /// How long --wait waits for the replicas, or for an unavailable ensemble
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration, requires = "wait")]
    wait_timeout: Duration,

    /// Also wait for the replicas of these comma-separated applications, which read the changed settings too
    #[arg(long, value_name = "APPLICATION,...", value_delimiter = ',', requires = "wait")]
    read_by: Vec<String>,

    /// Undo the change if a replica rejects it or instances become unhealthy, and exit with code 11, or with 12 if it
    /// cannot be undone
    #[arg(long, requires = "wait")]
    rollback_on_failure: bool,

    #[command(flatten)]
    health: HealthOptions,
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
    fn message(self, message: &str) -> Self;
    fn preview(&self) -> Result<Vec<KeyChange>, ConfigError>;
    async fn apply(self) -> Result<Committed, ConfigError>;
}

impl Transaction for Edit {
    fn message(self, message: &str) -> Self {
        self.message(message)
    }

    fn preview(&self) -> Result<Vec<KeyChange>, ConfigError> {
        self.preview()
    }

    async fn apply(self) -> Result<Committed, ConfigError> {
        self.apply().await
    }
}

impl Transaction for Rollback {
    fn message(self, message: &str) -> Self {
        self.message(message)
    }

    fn preview(&self) -> Result<Vec<KeyChange>, ConfigError> {
        self.check().map(|()| self.changes().to_vec())
    }

    async fn apply(self) -> Result<Committed, ConfigError> {
        self.apply().await
    }
}

impl Wait {
    /// Prints the differences, commits them, and reports their effect.
    pub(super) async fn commit(
        &self,
        target: &Target,
        client: &Client,
        application: &str,
        Change { edit, contexts, keys }: Change<impl Transaction>,
    ) -> Result<(), Failure> {
        let edit = self.message.as_deref().into_iter().fold(edit, Transaction::message);
        let changes = edit.preview()?;
        let format = target.ensemble.output;
        // Fail before the change if its effect cannot be observed.
        let applications = match self.wait {
            true => replicas::concerned(target, client, application, &self.read_by).await?,
            false => BTreeSet::new(),
        };
        let scope = Scope { applications, contexts, keys };
        let reports = replicas::read(target, client, &scope.applications).await?;
        for name in &scope.applications {
            let own = || reports.iter().filter(|report| report.application == *name);
            if let Some(other) = own().next()
                && !own().any(|report| scope.includes(report))
            {
                warn(format_args!("the replicas of {name} read other contexts: {}", other.contexts.join(", ")));
            }
        }
        let health = match self.rollback_on_failure && !changes.is_empty() {
            true => self.health.start(target, client, application, &scope, &reports).await?,
            false => None,
        };
        if format == Format::Table {
            output::line(&differences(&changes, self.secrets))?;
        }
        // A signal during the commit is handled afterwards, when it is known whether the change is stored.
        let stop = self.wait.then(Stop::listen).transpose()?;
        // The client's request timeout applies, and reports whether the outcome is unknown.
        let committed = edit.apply().await?;
        let printed = match format == Format::Table && !committed.changes.is_empty() {
            true => output::line(&format!("committed as revision {}", committed.revision)),
            false => Ok(()),
        };
        if let Some(warning) = &committed.warning {
            warn(warning);
        }
        if let Some(stop) = stop {
            // A closed standard output must not prevent a rollback.
            let rollout = Rollout::new(target, client, application, &committed, scope, &reports);
            self.follow(rollout, health, stop).await?;
        } else {
            if format == Format::Json {
                output::json(&json!({ "revision": committed.revision, "changes": committed.changes }))?;
            }
            let scope = Scope { applications: [application.to_owned()].into(), ..scope };
            self.warn_of_problems(Rollout::new(target, client, application, &committed, scope, &[])).await;
        }
        Ok(printed?)
    }

    /// Only prints warnings, because without --wait, the exit code reports whether the edit is stored.
    async fn warn_of_problems(&self, mut rollout: Rollout<'_>) {
        match timeout(REJECTIONS_WITHIN, rollout.first_rejection()).await {
            Ok(Ok(Some(Verdict::Failed { summary, .. }))) => {
                warn(summary);
                rollout.read_rejected_settings().await;
                output::message(self.table(&rollout));
                output::message(suggestion::complete(&remedy(&rollout).await));
            }
            Ok(Ok(_)) => {
                rollout.await_reads().await;
                rollout.unbound().iter().for_each(warn);
                if let Err(failure) = rollout.check_effects() {
                    warn(failure.line());
                }
            }
            Ok(Err(failure)) => {
                warn(format_args!("cannot check whether the replicas accept the change: {}", failure.line()))
            }
            Err(_) => warn(format_args!(
                "not all replicas have reported on the change yet; run `quorate config show {}` to follow it",
                shell_word(rollout.application)
            )),
        }
    }

    fn table(&self, rollout: &Rollout<'_>) -> String {
        replicas::table(
            &rollout.reports,
            |report| rollout.effect(report),
            |reason| self.secrets.display_quoting(reason, rollout.values()),
        )
    }

    /// Waits for the effect of a committed edit, undoes the edit if that is requested, and prints the outcome.
    async fn follow(&self, mut rollout: Rollout<'_>, health: Option<Health>, mut stop: Stop) -> Result<(), Failure> {
        let Rollout { target, client, application, committed, .. } = rollout;
        let Committed { revision, changes, .. } = committed;
        let verdict = stop.or(async { Ok(rollout.observe(self.wait_timeout, health).await) }).await;
        let verdict = verdict.inspect_err(|_| {
            output::message(format_args!("interrupted: revision {revision} is stored, and will not be rolled back"));
        })?;
        rollout.read_rejected_settings().await;
        let stored =
            format!("the change is stored; run `quorate config show {}` to follow it", shell_word(application));
        let mut rollback = None;
        let result = match verdict {
            Verdict::Applied => {
                rollout.departures().into_iter().for_each(warn);
                let untested = rollout.untested();
                if self.rollback_on_failure && !untested.is_empty() {
                    warn(format_args!(
                        "no running replica reports that it has tested {}, so a mistake may appear only at the next start; restart one first",
                        rollout::list(&untested)
                    ));
                }
                rollout.check_effects()
            }
            Verdict::Pending(message) => Err(Failure::new(Exit::TimedOut, message).next(stored)),
            Verdict::Unobserved(failure) => {
                Err(failure.context(format_args!("cannot observe the effect of revision {revision}")).next(stored))
            }
            Verdict::Failed { summary, detail } if self.rollback_on_failure && !changes.is_empty() => {
                // The history shows the reason to others, so it is always masked.
                let detail = detail
                    .map(|detail| format!(" ({})", Secrets::default().display_quoting(&detail, rollout.values())));
                let reason = output::plain(summary + &detail.unwrap_or_default());
                let undone = undo(target, client, application, committed, &reason).await;
                rollback = undone.as_ref().ok().map(|undone| undone.revision);
                if let Some(rollback) = rollback {
                    for later in rollout.later_revisions().await.into_iter().filter(|later| *later < rollback) {
                        warn(format_args!(
                            "revision {later} has also changed the settings and may be the cause; it stays"
                        ));
                    }
                }
                Err(match undone {
                    Ok(Committed { revision, warning, .. }) => {
                        if let Some(warning) = &warning {
                            warn(warning);
                        }
                        Failure::new(Exit::RolledBack, reason)
                            .next(format!("the change was rolled back in revision {revision}"))
                    }
                    Err(problem) => Failure::new(Exit::NotRolledBack, format_args!("{reason}, and {problem}")).next(
                        format!("run `quorate config history {}`, and correct the settings", shell_word(application)),
                    ),
                })
            }
            Verdict::Failed { summary, .. } => {
                Err(Failure::new(Exit::Refused, output::plain(summary)).next(remedy(&rollout).await))
            }
        };
        let unbound = rollout.unbound();
        let printed = match target.ensemble.output {
            Format::Json => output::json(&json!({
                "revision": revision,
                "changes": changes,
                "replicas": replicas::json(&rollout.reports, |report| rollout.effect(report)),
                "unbound": unbound.iter().map(|unbound| unbound.key).collect::<Vec<_>>(),
                "rollback_revision": rollback,
            })),
            Format::Table => {
                unbound.iter().for_each(warn);
                output::line(&self.table(&rollout))
            }
        };
        result.and(printed.map_err(Failure::from))
    }
}

fn warn(warning: impl ToString) {
    output::message(format_args!("warning: {}", output::plain(suggestion::complete(&warning.to_string()))));
}
