//! The span and the duration of one request, named after OpenTelemetry's semantic conventions.
//!
//! No label contains text that the caller chooses. tonic does not list its methods, so a gRPC method becomes a label once
//! it has responded with a status that only its handler can produce.

use std::{collections::HashSet, sync::Arc, time::Instant};

use axum::{
    extract::Request,
    http::{Method, uri::Scheme},
    response::Response,
};
use parking_lot::Mutex;
use quorate::metrics::Recorder;
use quorate_common::otel::grpc_status_name;
use tracing::{Span, error_span, field::Empty};

const METHODS: [&str; 9] = ["GET", "POST", "PUT", "DELETE", "PATCH", "HEAD", "OPTIONS", "CONNECT", "TRACE"];
pub(crate) const OTHER: &str = "_OTHER";
/// nginx's status for a caller that left before the response.
const HTTP_CANCELLED: i64 = 499;
const GRPC_CANCELLED: i64 = 1;
/// UNKNOWN, DEADLINE_EXCEEDED, UNIMPLEMENTED, INTERNAL, UNAVAILABLE and DATA_LOSS.
const GRPC_SERVER_ERRORS: [i64; 6] = [2, 4, 12, 13, 14, 15];
/// CANCELLED, PERMISSION_DENIED, UNIMPLEMENTED and UNAUTHENTICATED, which do not show that the method exists.
const GRPC_UNHANDLED: [i64; 4] = [1, 7, 12, 16];
/// An interceptor can respond to any method with any status.
const GRPC_METHODS_MAX: usize = 256;

/// What the observations of one service share.
pub(super) struct Observer {
    recorder: Arc<dyn Recorder>,
    grpc_methods: Mutex<HashSet<String>>,
}

impl Observer {
    pub(super) fn new(recorder: Arc<dyn Recorder>) -> Self {
        Self { recorder, grpc_methods: Mutex::default() }
    }

    fn method_label<'m>(&self, method: &'m str, status: i64) -> &'m str {
        let mut known = self.grpc_methods.lock();
        if !known.contains(method) {
            if GRPC_UNHANDLED.contains(&status) || known.len() >= GRPC_METHODS_MAX {
                return OTHER;
            }
            known.insert(method.to_owned());
        }
        method
    }
}

/// Records a request when it is dropped, which includes a request whose caller disconnects.
pub(super) struct Observation<'a> {
    /// It has the error level, so that a logged error names its route at any log level.
    pub(super) span: Span,
    observer: &'a Observer,
    target: Target<'a>,
    started: Instant,
    status: i64,
}

enum Target<'a> {
    Http { method: &'static str, route: &'a str, scheme: &'static str },
    Grpc { method: String },
}

impl<'a> Observation<'a> {
    pub(super) fn http(observer: &'a Observer, request: &Request, route: Option<&'a str>) -> Self {
        let method = method_label(request.method());
        let scheme = if request.extensions().get() == Some(&Scheme::HTTPS) { "https" } else { "http" };
        let verb = if method == OTHER { "HTTP" } else { method };
        let span = error_span!(
            parent: None,
            "request",
            otel.name = route.map_or_else(|| verb.to_owned(), |route| format!("{verb} {route}")),
            otel.kind = "server",
            otel.status_code = Empty,
            http.request.method = method,
            http.route = route,
            http.response.status_code = Empty,
            "error.type" = Empty,
            trace_id = Empty,
        );
        // Not as fields, which every log line would repeat. A path can contain personal data.
        #[cfg(feature = "otlp")]
        {
            use tracing_opentelemetry::OpenTelemetrySpanExt;
            span.set_attribute("url.path", request.uri().path().to_owned());
            span.set_attribute("url.scheme", scheme);
        }
        let target = Target::Http { method, route: route.unwrap_or(OTHER), scheme };
        Self { span, observer, target, started: Instant::now(), status: HTTP_CANCELLED }
    }

    pub(super) fn grpc(observer: &'a Observer, request: &Request, service: Option<&'a str>) -> Self {
        let method = service.map(|_| request.uri().path().trim_start_matches('/'));
        let span = error_span!(
            parent: None,
            "request",
            otel.name = method.unwrap_or("grpc"),
            otel.kind = "server",
            otel.status_code = Empty,
            rpc.system.name = "grpc",
            rpc.method = Empty,
            rpc.status_code = Empty,
            "error.type" = Empty,
            trace_id = Empty,
        );
        let target = Target::Grpc { method: method.unwrap_or(OTHER).to_owned() };
        Self { span, observer, target, started: Instant::now(), status: GRPC_CANCELLED }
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
        let (metric, mut labels, error) = match &self.target {
            Target::Http { method, route, scheme } => {
                self.span.record("http.response.status_code", self.status);
                let labels = vec![
                    ("http.request.method", *method),
                    ("http.route", *route),
                    ("http.response.status_code", status.as_str()),
                    ("url.scheme", *scheme),
                ];
                ("http.server.request.duration", labels, (self.status >= 500).then_some(status.as_str()))
            }
            Target::Grpc { method } => {
                let method = self.observer.method_label(method, self.status);
                let name = grpc_status_name(self.status);
                self.span.record("rpc.method", method).record("rpc.status_code", name);
                let labels = vec![("rpc.system.name", "grpc"), ("rpc.method", method), ("rpc.status_code", name)];
                ("rpc.server.call.duration", labels, GRPC_SERVER_ERRORS.contains(&self.status).then_some(name))
            }
        };
        labels.extend(error.map(|error| ("error.type", error)));
        self.observer.recorder.observe(metric, time, &labels);
        self.span.record("error.type", error).record("otel.status_code", error.map(|_| "error"));
    }
}

pub(crate) fn method_label(method: &Method) -> &'static str {
    METHODS.into_iter().find(|known| *known == method.as_str()).unwrap_or(OTHER)
}
