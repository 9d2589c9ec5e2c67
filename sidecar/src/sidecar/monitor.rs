//! The health and the metrics of a member, for a program that embeds it and serves them on its own port.

use std::{path::PathBuf, sync::Arc, time::Duration};

use super::Running;
use crate::{
    front::Member,
    status::{Check, StatusSource},
    storage::DataDir,
    telemetry::metrics::Metrics,
};

/// A new member has reached the running members by then, unless they are unreachable.
const MEET_WITHIN: Duration = Duration::from_secs(3);

/// Reports on a running member from any thread. Drop it before the member starts again.
#[derive(Clone, Debug)]
pub struct Monitor {
    member: Arc<Member>,
    metrics: Metrics,
    data_dir: PathBuf,
}

impl Monitor {
    #[must_use]
    pub fn of(running: &Running) -> Self {
        Self {
            member: running.member().clone(),
            metrics: running.context.metrics.clone(),
            data_dir: running.data_dir.clone(),
        }
    }

    /// The reasons why `/readyz` fails.
    #[must_use]
    pub fn not_ready(&self) -> Vec<String> {
        failures(self.member.readiness())
    }

    /// The reasons why `/livez` fails.
    #[must_use]
    pub fn not_live(&self) -> Vec<String> {
        failures(self.member.liveness())
    }

    /// Whether the member has no data and has found no member with data, as in the first start of an ensemble.
    #[must_use]
    pub fn awaits_bootstrap(&self) -> bool {
        // The marker is removed after the first entries have arrived, so it is checked first.
        self.member.uptime() >= MEET_WITHIN
            && !DataDir::has_met_ensemble_at(&self.data_dir)
            && self.member.ensemble().status().last_log_index == 0
    }

    /// The metrics in the Prometheus text format.
    #[must_use]
    pub fn metrics(&self) -> String {
        self.metrics.render(&self.member.levels())
    }
}

fn failures(checks: Vec<Check>) -> Vec<String> {
    checks.iter().filter(|check| !check.ok).map(|check| check.detail.to_string()).collect()
}
