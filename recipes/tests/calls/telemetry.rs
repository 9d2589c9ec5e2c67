//! Attempts are traced, and ejections are logged.

use std::{fs, sync::Arc, time::Duration};

use axum::{
    Router,
    http::{HeaderMap, StatusCode},
};
use opentelemetry::trace::{SpanKind, Status, TracerProvider};
use opentelemetry_sdk::{
    error::OTelSdkResult,
    trace::{SdkTracerProvider, SpanData, SpanExporter},
};
use parking_lot::Mutex;
use quorate_recipes::calls::Idempotent;
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};
use tracing::{Dispatch, Instrument, Subscriber, subscriber::DefaultGuard};
use tracing_subscriber::{Layer, filter::LevelFilter, layer::SubscriberExt};

use super::local::{at, balancer, closed_port, http_client, serve_grpc, serve_http};

#[derive(Debug, Clone, Default)]
struct Spans(Arc<Mutex<Vec<SpanData>>>);

impl SpanExporter for Spans {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        self.0.lock().extend(batch);
        Ok(())
    }
}

/// Sets the subscriber of this thread. With only one dispatcher in the process, another test's thread could disable a
/// callsite for all threads, so this also creates a second one.
fn subscribe(subscriber: impl Subscriber + Send + Sync) -> (DefaultGuard, Dispatch) {
    let second = Dispatch::new(tracing_subscriber::registry());
    (tracing::subscriber::set_default(subscriber), second)
}

#[quorate_testkit::test]
async fn each_attempt_is_a_client_span_that_sends_its_traceparent() {
    let spans = Spans::default();
    let provider = SdkTracerProvider::builder().with_simple_exporter(spans.clone()).build();
    let layer = tracing_opentelemetry::layer().with_tracer(provider.tracer("test")).with_filter(LevelFilter::INFO);
    let _guard = subscribe(tracing_subscriber::registry().with(layer));
    let received = Arc::new(Mutex::new(Vec::new()));
    let log = received.clone();
    let router = Router::new().fallback(async move |headers: HeaderMap| {
        log.lock().push(headers["traceparent"].to_str().unwrap().to_owned());
        StatusCode::SERVICE_UNAVAILABLE
    });
    let http = serve_http(router.clone()).await;
    let grpc = serve_grpc(router).await;

    let calls = async {
        http_client(&balancer([at(http), at(http)])).get("http://payments/").send().await.unwrap();
        let mut request = tonic::Request::new(HealthCheckRequest::default());
        request.extensions_mut().insert(Idempotent);
        HealthClient::new(balancer([at(grpc), at(grpc)]).grpc()).check(request).await.unwrap_err();
    };
    calls.instrument(tracing::info_span!("checkout")).await;

    // Connection tasks may hold on to a span for a moment.
    let exported = async {
        while spans.0.lock().len() < 5 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), exported).await.unwrap();
    let mut spans = spans.0.lock().clone();
    spans.sort_by_key(|span| span.start_time);
    let (parent, attempts) = spans.split_first().unwrap();
    let names: Vec<_> = attempts.iter().map(|span| &*span.name).collect();
    assert_eq!(names, ["GET", "GET", "grpc.health.v1.Health/Check", "grpc.health.v1.Health/Check"]);
    for span in attempts {
        assert_eq!((&span.span_kind, span.parent_span_id), (&SpanKind::Client, parent.span_context.span_id()));
        assert!(matches!(span.status, Status::Error { .. }), "{span:?}");
    }
    let header = |span: &SpanData| format!("00-{}-{}-01", parent.span_context.trace_id(), span.span_context.span_id());
    assert_eq!(*received.lock(), attempts.iter().map(header).collect::<Vec<_>>());
}

#[quorate_testkit::test]
async fn ejection_is_logged_once() {
    let log = tempfile::NamedTempFile::new().unwrap();
    let _guard = subscribe(tracing_subscriber::fmt().with_ansi(false).with_writer(log.reopen().unwrap()).finish());
    let (_socket, dead) = closed_port();
    let client = http_client(&balancer([at(dead), at(serve_http(Router::new()).await)]));

    for _ in 0..4 {
        client.get("http://payments/").send().await.unwrap();
    }

    let log = fs::read_to_string(log.path()).unwrap();
    assert_eq!(
        log.matches(r#"instance ejected; it is restored when it recovers service="payments" id="0""#).count(),
        1,
        "{log}"
    );
}
