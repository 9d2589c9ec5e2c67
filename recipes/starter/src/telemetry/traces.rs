//! Connects `tracing` spans to OpenTelemetry traces.

use std::{collections::HashMap, time::Duration};

use axum::http::HeaderMap;
use opentelemetry::{
    Context,
    global::{self, BoxedTracer},
    propagation::{TextMapCompositePropagator, TextMapPropagator},
    trace::{SpanContext, TraceContextExt, TracerProvider, noop::NoopTracer},
};
use opentelemetry_otlp::SpanExporter;
use opentelemetry_sdk::{
    propagation::{BaggagePropagator, TraceContextPropagator},
    trace::{Sampler, SdkTracerProvider},
};
use quorate_common::otel::{Variables, unsupported};
use tracing::{Span, Subscriber, field, level_filters::LevelFilter};
use tracing_opentelemetry::OpenTelemetrySpanExt;
use tracing_subscriber::{Layer, registry::LookupSpan};

use super::{
    Warnings,
    exporter::{self, Transport},
    variable,
};

const FLUSH_MAX: Duration = Duration::from_secs(5);

/// The exporter, if there is one. It has its own thread and a bounded queue, and drops the spans that do not fit.
pub(super) struct Traces(Option<SdkTracerProvider>);

impl Traces {
    pub(super) fn start(service: &str, warnings: &mut Warnings) -> Self {
        let variables = Variables::for_traces(variable);
        let exporter = exporter::build("traces", &variables, warnings, |transport| match transport {
            Transport::Grpc(grpc) => grpc.apply(SpanExporter::builder().with_tonic()).build(),
            Transport::Http(http) => http.apply(SpanExporter::builder().with_http()).build(),
        });
        // An application that exports no traces through the starter may have installed its own.
        if exporter.is_some() || global::get_text_map_propagator(|current| current.fields().next().is_none()) {
            global::set_text_map_propagator(propagator(&variables.propagators(), &mut warnings.ignored));
        }
        let sampling = variables.sampling();
        let root = Sampler::TraceIdRatioBased(sampling.ratio);
        let sampler = if sampling.follows_parent { Sampler::ParentBased(Box::new(root)) } else { root };
        let builder = SdkTracerProvider::builder().with_resource(exporter::resource(service)).with_sampler(sampler);
        Self(exporter.map(|exporter| builder.with_batch_exporter(exporter).build()))
    }

    /// The level excludes the spans of the exporter's own connections, which would make each export cause another.
    pub(super) fn layer<S>(&self) -> impl Layer<S> + Send + Sync + use<S>
    where
        S: Subscriber + for<'span> LookupSpan<'span> + Send + Sync,
    {
        let tracer = match &self.0 {
            Some(provider) => BoxedTracer::new(Box::new(provider.tracer("quorate-starter"))),
            // It passes the caller's context on unchanged, so that the trace has no missing span.
            None => BoxedTracer::new(Box::new(NoopTracer::new())),
        };
        tracing_opentelemetry::layer().with_tracer(tracer).with_filter(LevelFilter::INFO)
    }

    pub(super) async fn flush(self) {
        let Some(provider) = self.0 else { return };
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || provider.shutdown_with_timeout(FLUSH_MAX)).await {
            tracing::warn!(%error, "failed to export the last spans; check that the collector is reachable");
        }
    }
}

/// Returns the ids of the current span, if it is part of a trace.
pub(super) fn current_span() -> Option<SpanContext> {
    Some(Context::current().span().span_context().clone()).filter(SpanContext::is_valid)
}

/// Makes `span`, which must not have been entered yet, a child of the caller's span, and records its `trace_id`.
pub(crate) fn continue_trace(span: &Span, headers: &HeaderMap) {
    let parent = global::get_text_map_propagator(|propagator| {
        let header = |name: &str| {
            let values: Vec<_> = headers.get_all(name).iter().filter_map(|value| value.to_str().ok()).collect();
            (!values.is_empty()).then(|| (name.to_owned(), values.join(",")))
        };
        let fields: HashMap<String, String> = propagator.fields().filter_map(header).collect();
        propagator.extract_with_context(&Context::new(), &fields)
    });
    // This fails if the subscriber has no OpenTelemetry layer.
    if span.set_parent(parent).is_ok() {
        let ids = span.context().span().span_context().clone();
        span.record("trace_id", ids.is_valid().then(|| field::display(ids.trace_id())));
    }
}

/// Falls back to the W3C format if no name is supported.
fn propagator(names: &[String], warnings: &mut Vec<String>) -> TextMapCompositePropagator {
    let mut propagators: Vec<Box<dyn TextMapPropagator + Send + Sync>> = Vec::new();
    for name in names {
        match name.as_str() {
            "tracecontext" => propagators.push(Box::new(TraceContextPropagator::new())),
            "baggage" => propagators.push(Box::new(BaggagePropagator::new())),
            "none" => {}
            other => warnings.push(unsupported("OTEL_PROPAGATORS", other, "tracecontext, baggage or none")),
        }
    }
    if propagators.is_empty() && names != ["none"] {
        propagators.push(Box::new(TraceContextPropagator::new()));
    }
    TextMapCompositePropagator::new(propagators)
}
