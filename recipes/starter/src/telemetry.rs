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

use quorate_recipes::Config;
use tokio_util::task::AbortOnDropHandle;
use tracing_subscriber::{layer::SubscriberExt, util::SubscriberInitExt};

pub(crate) use self::metrics::Metrics;
#[cfg(feature = "otlp")]
pub(crate) use self::traces::continue_trace;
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
        // There is no subscriber yet.
        let mut warnings = Vec::new();
        let (logs, levels) = logs::layer(local, &mut warnings)?;
        let subscriber = tracing_subscriber::registry().with(logs);
        #[cfg(feature = "otlp")]
        let traces = traces::Traces::start(&local.name, &mut warnings);
        #[cfg(feature = "otlp")]
        let subscriber = subscriber.with(traces.layer());
        let metrics = Metrics::exported(&local.name, &mut warnings);
        subscriber.try_init().map_err(
            |_| "cannot set up telemetry: the process already has a subscriber or logger; remove it, or `.telemetry()`",
        )?;
        warnings.sort();
        warnings.dedup();
        for reason in warnings {
            tracing::warn!(reason, "ignoring a telemetry setting");
        }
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

/// An empty variable counts as unset.
fn variable(name: &str) -> Option<String> {
    env::var(name).ok().map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
}
