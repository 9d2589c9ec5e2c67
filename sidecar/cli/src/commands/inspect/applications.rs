//! The part of `quorate check` that reports the problems of applications.

use clap::Args;
use quorate_reports::{Area, Findings, Problem, Unchecked};

use super::StuckAfter;
use crate::{
    ensemble::Ensemble,
    exit::{Exit, Failure},
    namespace,
};

#[derive(Args, Debug)]
pub(crate) struct Applications {
    /// Check only the members and observers, and open no session
    #[arg(long)]
    ensemble_only: bool,

    #[command(flatten)]
    stuck_after: StuckAfter,
}

impl Applications {
    /// An area that cannot be read completely is a warning too.
    pub(crate) async fn problems(&self, ensemble: &Ensemble) -> Vec<Problem> {
        if self.ensemble_only {
            return Vec::new();
        }
        let findings = ensemble.with_client(async |client| {
            let prefix = namespace::prefix();
            if !prefix.is_empty() && matches!(client.exists("/").await, Ok(None)) {
                return Err(Failure::new(Exit::NotFound, format_args!("namespace {prefix} does not exist")));
            }
            ensemble
                .within(quorate_reports::check_applications(client, &ensemble.admin()?, self.stuck_after.get()))
                .await
        });
        let Findings { problems, unchecked } = findings.await.unwrap_or_else(|failure| {
            let areas = [Area::Settings, Area::Jobs, Area::Services, Area::Locks];
            let unchecked = areas.map(|area| Unchecked { area, reason: failure.line() }).into();
            Findings { problems: Vec::new(), unchecked }
        });
        problems.into_iter().chain(unchecked.into_iter().map(Problem::from)).collect()
    }
}
