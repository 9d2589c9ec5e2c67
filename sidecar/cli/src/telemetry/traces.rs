//! Exports traces to an OTLP collector.
//!
//! At most [`SPANS_QUEUED_MAX`] spans are queued; the exporter drops further ones and reports how many. It runs on its
//! own thread, which [`Traces::flush`] stops.

use std::{env, path::PathBuf, time::Duration};

use opentelemetry::{KeyValue, trace::TracerProvider};
use opentelemetry_otlp::{
    ExporterBuildError, OTEL_EXPORTER_OTLP_TIMEOUT_DEFAULT, SpanExporter, WithExportConfig, WithTonicConfig,
};
use opentelemetry_sdk::{
    Resource,
    error::OTelSdkResult,
    resource::TelemetryResourceDetector,
    trace::{BatchConfigBuilder, BatchSpanProcessor, Sampler, SdkTracerProvider},
};
use quorate_common::otel::Variables;
use quorate_tls::{Certificates, LoadError, Own, Sources};
use tonic::transport::Channel;
use tracing::{Subscriber, level_filters::LevelFilter};
use tracing_subscriber::{Layer, filter::Targets, registry::LookupSpan};

use super::collector;

/// Spans that wait for the exporter; further ones are dropped and counted by the exporter.
const SPANS_QUEUED_MAX: usize = 4_096;

/// A running exporter.
#[derive(Debug)]
pub(crate) struct Traces {
    provider: SdkTracerProvider,
}

/// The reason why the exporter could not be started.
#[derive(Debug, thiserror::Error)]
pub(super) enum StartError {
    #[error(transparent)]
    Exporter(#[from] ExporterBuildError),
    #[error(transparent)]
    Certificates(#[from] LoadError),
    #[error(transparent)]
    Address(#[from] tonic::transport::Error),
}

/// The collector endpoint from the standard variables, if any.
pub(crate) fn otlp_endpoint_of_env() -> Option<String> {
    Variables::for_traces(|name: &str| env::var(name).ok()).of_exporter("ENDPOINT").map(|(_, url)| url)
}

/// Starts the exporter for the collector at `endpoint`. It connects lazily.
pub(super) fn start<F>(endpoint: &str, variables: &Variables<F>) -> Result<Traces, StartError>
where
    F: Fn(&str) -> Option<String>,
{
    let exporter = SpanExporter::builder().with_tonic().with_endpoint(endpoint);
    // The specification also enables TLS by default for an endpoint without a scheme.
    let has_tls = endpoint.starts_with("https://") || !endpoint.contains("://") && !variables.is_insecure();
    let exporter = if has_tls { exporter.with_channel(secured(endpoint, variables)?) } else { exporter };
    let exporter = exporter.build()?;
    let bounds = BatchConfigBuilder::default();
    let bounds = match variables.get("OTEL_BSP_MAX_QUEUE_SIZE") {
        // The default configuration has already read the variable.
        Some(_) => bounds,
        None => bounds.with_max_queue_size(SPANS_QUEUED_MAX),
    };
    let sampling = variables.sampling();
    let root = Sampler::TraceIdRatioBased(sampling.ratio);
    let provider = SdkTracerProvider::builder()
        .with_sampler(if sampling.follows_parent { Sampler::ParentBased(Box::new(root)) } else { root })
        .with_resource(resource(variables))
        .with_span_processor(BatchSpanProcessor::builder(exporter).with_batch_config(bounds.build()).build())
        .build();
    Ok(Traces { provider })
}

/// Builds a TLS channel from the standard certificate variables, which the exporter does not read.
fn secured<F>(endpoint: &str, variables: &Variables<F>) -> Result<Channel, StartError>
where
    F: Fn(&str) -> Option<String>,
{
    let file = |what| variables.of_exporter(what).map(|(_, path)| PathBuf::from(path));
    let own =
        file("CLIENT_CERTIFICATE").zip(file("CLIENT_KEY")).map(|(certificate, key)| Own::Files { certificate, key });
    let certificates = Certificates::load(Sources { own, authorities: file("CERTIFICATE"), ..Sources::default() })?;
    let timeout = variables.of_exporter("TIMEOUT").and_then(|(_, ms)| ms.parse().ok()).map(Duration::from_millis);
    let timeout = timeout.unwrap_or(OTEL_EXPORTER_OTLP_TIMEOUT_DEFAULT);
    Ok(collector::channel(endpoint.trim_start_matches("https://"), certificates, timeout)?)
}

/// The resource attributes. OTEL_RESOURCE_ATTRIBUTES overrides the defaults, and OTEL_SERVICE_NAME overrides both.
fn resource<F: Fn(&str) -> Option<String>>(variables: &Variables<F>) -> Resource {
    let resource = Resource::builder_empty()
        .with_detector(Box::new(TelemetryResourceDetector))
        .with_service_name("quorate")
        .with_attribute(KeyValue::new("service.version", super::VERSION))
        .with_attribute(KeyValue::new("service.instance.id", uuid::Uuid::new_v4().to_string()))
        .with_attributes(variables.resource_attributes().into_iter().map(|(key, value)| KeyValue::new(key, value)));
    match variables.get("OTEL_SERVICE_NAME") {
        Some(name) => resource.with_service_name(name).build(),
        None => resource.build(),
    }
}

impl Traces {
    /// The layer that exports Quorate's spans. It excludes those of other crates, including the exporter, because each
    /// export would otherwise create another trace.
    pub(super) fn layer<S>(&self) -> impl Layer<S> + Send + Sync + use<S>
    where
        S: Subscriber + for<'span> LookupSpan<'span> + Send + Sync,
    {
        let ours = Targets::new().with_target("quorate", LevelFilter::DEBUG);
        tracing_opentelemetry::layer().with_tracer(self.provider.tracer("quorate")).with_filter(ours)
    }

    /// Sends what is queued and stops. Blocks for at most `within`.
    pub(super) fn flush(self, within: Duration) -> OTelSdkResult {
        self.provider.shutdown_with_timeout(within)
    }
}

#[cfg(test)]
mod tests {
    use quorate_testkit::otlp::Collector;
    use quorate_tls::authority;
    use tonic::transport::{Certificate, Identity, Server, ServerTlsConfig, server::TcpIncoming};
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    #[tokio::test]
    async fn spans_reach_the_collector_with_resource_attributes() {
        let collector = Collector::default();
        let endpoint = collector.serve_grpc(Server::builder(), "http");

        let traces = start(&endpoint, &Variables::for_traces(|_: &str| None)).unwrap();
        let subscriber = tracing_subscriber::registry().with(traces.layer());
        tracing::subscriber::with_default(subscriber, || {
            drop(tracing::info_span!(target: "quorate", "write"));
            drop(tracing::info_span!(target: "tonic", "somebody else's"));
        });
        tokio::task::spawn_blocking(move || traces.flush(Duration::from_secs(20))).await.unwrap().unwrap();

        let sent = collector.batches().remove(0);
        let resource = format!("{:?}", sent.resource);
        assert!(resource.contains("service.version") && resource.contains(super::super::VERSION), "{resource}");
        let spans = &sent.scope_spans[0].spans;
        assert_eq!((spans.len(), spans[0].name.as_str()), (1, "write"));
    }

    #[tokio::test]
    async fn exporter_presents_a_certificate_that_was_replaced_after_startup() {
        let dir = tempfile::tempdir().unwrap();
        let issue = || {
            let authority = authority::Authority::new("Acme").unwrap();
            let hosts = vec!["127.0.0.1".into()];
            let request =
                authority::Request { name: "both".into(), hosts, member: None, lasts: Duration::from_secs(3_600) };
            let issued = authority.issue(&request).unwrap();
            let pems = [authority.certificate_pem(), issued.certificate_pem(), issued.key_pem()];
            for (name, pem) in ["CERTIFICATE", "CLIENT_CERTIFICATE", "CLIENT_KEY"].iter().zip(&pems) {
                std::fs::write(dir.path().join(format!("OTEL_EXPORTER_OTLP_{name}")), pem).unwrap();
            }
            pems
        };
        let file = |name: &str| Some(dir.path().join(name)).filter(|path| path.exists())?.to_str().map(String::from);
        let incoming = TcpIncoming::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        issue();
        let traces =
            start(&format!("https://{}", incoming.local_addr().unwrap()), &Variables::for_traces(file)).unwrap();

        let [ca, certificate, key] = issue();
        let tls = ServerTlsConfig::new()
            .identity(Identity::from_pem(certificate, key))
            .client_ca_root(Certificate::from_pem(ca));
        let collector = Collector::default();
        collector.serve_grpc_on(Server::builder().tls_config(tls).unwrap(), incoming);
        let subscriber = tracing_subscriber::registry().with(traces.layer());
        tracing::subscriber::with_default(subscriber, || drop(tracing::info_span!(target: "quorate", "write")));
        tokio::task::spawn_blocking(move || traces.flush(Duration::from_secs(20))).await.unwrap().unwrap();

        assert!(!collector.batches().is_empty());
    }

    #[tokio::test]
    async fn invalid_endpoint_is_rejected_and_flush_to_a_silent_collector_times_out() {
        assert!(start("not an address", &Variables::for_traces(|_: &str| None)).is_err());

        // Listens and never answers.
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("http://{}", silent.local_addr().unwrap());
        let traces = start(&endpoint, &Variables::for_traces(|_: &str| None)).unwrap();
        let subscriber = tracing_subscriber::registry().with(traces.layer());
        tracing::subscriber::with_default(subscriber, || drop(tracing::info_span!(target: "quorate", "write")));

        let flush = tokio::task::spawn_blocking(move || traces.flush(Duration::from_millis(50)));

        assert!(flush.await.unwrap().is_err(), "a flush that cannot be must say so");
    }
}
