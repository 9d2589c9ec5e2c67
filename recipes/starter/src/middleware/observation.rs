//! The span and the duration of one request, named after OpenTelemetry's semantic conventions.
//!
//! No label contains text that the caller chooses. That excludes gRPC methods, because tonic does not list them.

use std::time::Instant;

use axum::{extract::Request, response::Response};
use quorate::metrics::{PrometheusRecorder, Recorder};
use tracing::{Span, error_span, field::Empty};

const METHODS: [&str; 9] = ["GET", "POST", "PUT", "DELETE", "PATCH", "HEAD", "OPTIONS", "CONNECT", "TRACE"];
const OTHER: &str = "_OTHER";
/// nginx's status for a caller that left before the response.
const HTTP_CANCELLED: i64 = 499;
const GRPC_CANCELLED: i64 = 1;
/// UNKNOWN, DEADLINE_EXCEEDED, UNIMPLEMENTED, INTERNAL, UNAVAILABLE and DATA_LOSS.
const GRPC_SERVER_ERRORS: [i64; 6] = [2, 4, 12, 13, 14, 15];

/// Records a request when it is dropped, which includes a request whose caller disconnects.
pub(super) struct Observation<'a> {
    /// It has the error level, so that a logged error names its route at any log level.
    pub(super) span: Span,
    metrics: PrometheusRecorder,
    target: Target<'a>,
    started: Instant,
    status: i64,
}

enum Target<'a> {
    Http { method: &'static str, route: &'a str },
    Grpc { service: &'a str },
}

impl<'a> Observation<'a> {
    pub(super) fn http(metrics: PrometheusRecorder, request: &Request, route: Option<&'a str>) -> Self {
        let method = METHODS.into_iter().find(|known| *known == request.method().as_str()).unwrap_or(OTHER);
        let span = error_span!(
            parent: None,
            "request",
            otel.name = route.map_or_else(|| method.to_owned(), |route| format!("{method} {route}")),
            otel.kind = "server",
            otel.status_code = Empty,
            http.request.method = method,
            http.route = route,
            http.response.status_code = Empty,
            trace_id = Empty,
        );
        let target = Target::Http { method, route: route.unwrap_or(OTHER) };
        Self { span, metrics, target, started: Instant::now(), status: HTTP_CANCELLED }
    }

    pub(super) fn grpc(metrics: PrometheusRecorder, request: &Request, service: Option<&'a str>) -> Self {
        let span = error_span!(
            parent: None,
            "request",
            otel.name = service.map_or("grpc", |_| request.uri().path().trim_start_matches('/')),
            otel.kind = "server",
            otel.status_code = Empty,
            rpc.system = "grpc",
            rpc.service = service,
            rpc.grpc.status_code = Empty,
            trace_id = Empty,
        );
        let target = Target::Grpc { service: service.unwrap_or(OTHER) };
        Self { span, metrics, target, started: Instant::now(), status: GRPC_CANCELLED }
    }

    pub(super) fn set_response(&mut self, response: &Response) {
        self.status = match self.target {
            Target::Http { .. } => response.status().as_u16().into(),
            // tonic sends a handler's error in the headers. Without one, the status is OK or UNKNOWN.
            Target::Grpc { .. } => {
                let code = response.headers().get("grpc-status").and_then(|code| code.to_str().ok()?.parse().ok());
                code.unwrap_or(if response.status().is_success() { 0 } else { 2 })
            }
        };
    }
}

impl Drop for Observation<'_> {
    fn drop(&mut self) {
        let time = self.started.elapsed();
        let status = self.status.to_string();
        let (field, is_error) = match self.target {
            Target::Http { method, route } => {
                let field = "http.response.status_code";
                let labels = [("http.request.method", method), ("http.route", route), (field, status.as_str())];
                self.metrics.observe("http.server.request.duration", time, &labels);
                (field, self.status >= 500)
            }
            Target::Grpc { service } => {
                let field = "rpc.grpc.status_code";
                let labels = [("rpc.service", service), (field, status.as_str())];
                self.metrics.observe("rpc.server.call.duration", time, &labels);
                (field, GRPC_SERVER_ERRORS.contains(&self.status))
            }
        };
        self.span.record(field, self.status).record("otel.status_code", is_error.then_some("error"));
    }
}
