//! One meter provider for the metrics of the application, the client and the process.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use opentelemetry::metrics::{Meter, MeterProvider};
use opentelemetry_otlp::MetricExporter;
use opentelemetry_sdk::metrics::{MeterProviderBuilder, PeriodicReader, SdkMeterProvider};
use prometheus::{Registry, TextEncoder, proto::MetricType};
use quorate::metrics::{OtelRecorder, Recorder};
use quorate_common::otel::{Variables, unsupported};

use super::{
    Warnings,
    exporter::{self, Transport},
    variable,
};

const INTERVAL_DEFAULT: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub(crate) struct Metrics {
    provider: SdkMeterProvider,
    registry: Registry,
    recorder: Arc<OtelRecorder>,
}

impl Metrics {
    /// Metrics that are only served on the management port.
    pub(crate) fn local() -> Self {
        Self::new(SdkMeterProvider::builder())
    }

    /// Metrics that also go to the collector, if there is one. The global meter provider is left to the application.
    pub(super) fn exported(service: &str, warnings: &mut Warnings) -> Self {
        let mut builder = SdkMeterProvider::builder().with_resource(exporter::resource(service));
        let variables = Variables::for_metrics(variable);
        let exporter = exporter::build("metrics", &variables, warnings, |transport| match transport {
            Transport::Grpc(grpc) => grpc.apply(MetricExporter::builder().with_tonic()).build(),
            Transport::Http(http) => http.apply(MetricExporter::builder().with_http()).build(),
        });
        if let Some(exporter) = exporter {
            let interval = export_interval(&mut warnings.ignored);
            builder = builder.with_reader(PeriodicReader::builder(exporter).with_interval(interval).build());
            if variable("OTEL_METRIC_EXPORT_TIMEOUT").is_some() {
                let reason = "OTEL_METRIC_EXPORT_TIMEOUT is not supported; set OTEL_EXPORTER_OTLP_METRICS_TIMEOUT";
                warnings.ignored.push(reason.into());
            }
        }
        Self::new(builder)
    }

    fn new(builder: MeterProviderBuilder) -> Self {
        let registry = Registry::new();
        let reader = opentelemetry_prometheus::exporter().with_registry(registry.clone());
        let reader = reader.scope_info_enabled(false).without_target_info().build();
        let provider = builder.with_reader(reader.expect("a new registry has no collector yet")).build();
        let meter = provider.meter("quorate");
        #[cfg(unix)]
        quorate_common::process::observe(&meter);
        Self { provider, registry, recorder: Arc::new(OtelRecorder::new(&meter)) }
    }

    pub(crate) fn meter(&self) -> Meter {
        self.provider.meter("application")
    }

    pub(crate) fn recorder(&self) -> Arc<dyn Recorder> {
        self.recorder.clone()
    }

    /// Returns the metrics in the Prometheus text format.
    pub(crate) fn render(&self) -> String {
        let mut families = self.registry.gather();
        for family in &mut families {
            // The exporter also appends a suffix to a name that already has it.
            family.set_name(family.name().replace("_total_total", "_total").replace("_seconds_seconds", "_seconds"));
            // Prometheus's linter requires a description.
            if family.help().is_empty() {
                family.set_help("Recorded by the application".into());
            }
            // One invalid line would make Prometheus reject the whole page.
            let reserved = if family.get_field_type() == MetricType::HISTOGRAM { "le" } else { "" };
            for metric in family.mut_metric() {
                let mut labels = metric.take_label();
                for label in &mut labels {
                    let name = label.name().replace(':', "_");
                    let is_valid = name != reserved && !name.starts_with(|first: char| first.is_ascii_digit());
                    label.set_name(if is_valid { name } else { format!("key_{name}") });
                }
                metric.set_label(labels);
            }
        }
        let mut names = BTreeSet::new();
        families.retain(|family| {
            let is_new = names.insert(family.name().to_owned());
            if !is_new {
                tracing::warn!(name = family.name(), "omitting one of two metrics with the same name; rename it");
            }
            is_new
        });
        TextEncoder::new().encode_to_string(&families).expect("gathered families have names and samples")
    }

    pub(super) async fn flush(self) {
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || self.provider.shutdown()).await {
            tracing::warn!(%error, "failed to export the last metrics; check the collector, or set OTEL_METRICS_EXPORTER=none");
        }
    }
}

/// The SDK would silently ignore an invalid value, and export without a pause for zero.
fn export_interval(warnings: &mut Vec<String>) -> Duration {
    const NAME: &str = "OTEL_METRIC_EXPORT_INTERVAL";
    let Some(value) = variable(NAME) else { return INTERVAL_DEFAULT };
    if let Ok(milliseconds @ 1..) = value.parse() {
        return Duration::from_millis(milliseconds);
    }
    warnings.push(unsupported(NAME, &value, "a positive number of milliseconds; using 60000"));
    INTERVAL_DEFAULT
}
