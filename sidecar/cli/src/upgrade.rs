//! `quorate upgrade`: the final step of a rolling upgrade.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use quorate::FinishedUpgrade;
use serde::Serialize;

use super::{
    ensemble::Ensemble,
    exit::Failure,
    output::{self, Format},
};

/// Finish a rolling upgrade
#[derive(Debug, Subcommand)]
pub(super) enum Upgrade {
    Finish(Finish),
}

/// Raise the feature level to the highest that all members support
///
/// Some features stay disabled until this runs. Before it, any member can be downgraded to the previous version; after
/// it, members of earlier versions are rejected. All members must be reachable.
#[derive(Args, Debug)]
pub(super) struct Finish {
    #[command(flatten)]
    ensemble: Ensemble,
}

#[derive(Serialize)]
struct UpgradeOutput {
    level: u32,
    level_before: u32,
}

impl Upgrade {
    pub(super) fn format(&self) -> Format {
        match self {
            Self::Finish(finish) => finish.ensemble.output,
        }
    }

    pub(super) async fn run(self) -> Result<ExitCode, Failure> {
        let Self::Finish(Finish { ensemble }) = self;
        let FinishedUpgrade { level, level_before, .. } = ensemble.within(ensemble.admin()?.finish_upgrade()).await??;
        match ensemble.output {
            Format::Json => output::json(&UpgradeOutput { level, level_before })?,
            Format::Table if level == level_before => {
                output::line(&format!("nothing to do: the feature level is already {level}"))?
            }
            Format::Table => output::line(&format!("raised the feature level from {level_before} to {level}"))?,
        }
        Ok(ExitCode::SUCCESS)
    }
}
