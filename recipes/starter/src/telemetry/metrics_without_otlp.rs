//! The metrics of a service that is built without the OpenTelemetry crates.

use std::sync::Arc;

use quorate::metrics::{PrometheusRecorder, Recorder};
use quorate_common::otel::Variables;

use super::{Warnings, variable};

#[derive(Clone)]
pub(crate) struct Metrics(PrometheusRecorder);

impl Metrics {
    pub(crate) fn local() -> Self {
        Self(PrometheusRecorder::default())
    }

    pub(super) fn exported(_service: &str, warnings: &mut Warnings) -> Self {
        let signals = [("traces", Variables::for_traces(variable)), ("metrics", Variables::for_metrics(variable))];
        for (signal, variables) in signals {
            if variables.selects_exporter() && variables.off().is_none() {
                warnings.not_exported.push((signal, "enable the `otlp` feature of quorate-starter".into()));
            }
        }
        Self::local()
    }

    pub(crate) fn recorder(&self) -> Arc<dyn Recorder> {
        Arc::new(self.0.clone())
    }

    pub(crate) fn render(&self) -> String {
        self.0.render()
    }
}
