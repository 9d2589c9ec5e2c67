//! Installs the process's `tracing` subscriber and its exporters. Logs and traces have separate filters, so the log level
//! does not affect tracing.
//!
//! As the OpenTelemetry specification requires, an unsupported `OTEL_*` value only results in a warning.

#[cfg(feature = "otlp")]
mod exporter;
mod json;
mod logs;
#[cfg_attr(not(feature = "otlp"), path = "telemetry/metrics_without_otlp.rs")]
mod metrics;
#[cfg(feature = "otlp")]
mod traces;

use std::{env, sync::OnceLock};

use quorate_common::otel::unsupported;
use quorate_recipes::Config;
use tokio_util::task::AbortOnDropHandle;
use tracing_subscriber::{layer::SubscriberExt, util::SubscriberInitExt};

#[cfg(feature = "otlp")]
pub(crate) use self::traces::continue_trace;
pub(crate) use self::{logs::report_failure, metrics::Metrics};
use crate::{Result, settings::LocalSettings};

/// The logs, traces and metrics of this process.
pub(crate) struct Telemetry {
    levels: logs::Levels,
    follower: OnceLock<AbortOnDropHandle<()>>,
    metrics: Metrics,
    #[cfg(feature = "otlp")]
    traces: traces::Traces,
}

impl Telemetry {
    /// Must be called inside the runtime, which the gRPC exporter uses. It does not wait for the collector.
    pub(crate) fn init(local: &LocalSettings) -> Result<Self> {
        let mut warnings = Warnings::default();
        let (logs, levels) = logs::layer(local, &mut warnings.ignored)?;
        let subscriber = tracing_subscriber::registry().with(logs);
        #[cfg(feature = "otlp")]
        let traces = traces::Traces::start(&local.name, &mut warnings);
        #[cfg(feature = "otlp")]
        let subscriber = subscriber.with(traces.layer());
        let metrics = Metrics::exported(&local.name, &mut warnings);
        if let Some(value) = variable("OTEL_LOGS_EXPORTER").filter(|value| !value.eq_ignore_ascii_case("none")) {
            let reason = unsupported("OTEL_LOGS_EXPORTER", &value, "none; logs go only to standard error");
            warnings.not_exported.push(("logs", reason));
        }
        subscriber.try_init().map_err(
            |_| "cannot set up telemetry: the process already has a subscriber or logger; remove it, or `.telemetry()`",
        )?;
        warnings.log();
        Ok(Self {
            levels,
            follower: OnceLock::new(),
            metrics,
            #[cfg(feature = "otlp")]
            traces,
        })
    }

    pub(crate) fn metrics(&self) -> Metrics {
        self.metrics.clone()
    }

    /// Applies the log levels of `config`, now and whenever they change.
    pub(crate) fn follow_levels(&self, config: &Config) {
        self.follower.get_or_init(|| AbortOnDropHandle::new(tokio::spawn(self.levels.follow(config))));
    }

    /// Sends the queued spans and the current metrics, within a time limit.
    pub(crate) async fn shutdown(self) {
        #[cfg(feature = "otlp")]
        tokio::join!(self.traces.flush(), self.metrics.flush());
    }
}

/// The problems that are found before there is a subscriber to log them.
#[derive(Default)]
struct Warnings {
    ignored: Vec<String>,
    /// Each signal that is not exported although the variables ask for it, with the reason.
    not_exported: Vec<(&'static str, String)>,
}

impl Warnings {
    fn log(mut self) {
        self.ignored.sort();
        self.ignored.dedup();
        for reason in self.ignored {
            tracing::warn!(reason, "ignoring a telemetry setting");
        }
        for (signal, reason) in self.not_exported {
            tracing::warn!(signal, reason, "not exporting a telemetry signal");
        }
    }
}

/// An empty variable counts as unset.
fn variable(name: &str) -> Option<String> {
    env::var(name).ok().map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
}
