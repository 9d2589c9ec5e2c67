//! Records the duration of each HTTP call, named after OpenTelemetry's semantic conventions.

use std::time::Instant;

use async_trait::async_trait;
use axum::http::{Extensions, Method, StatusCode};
use quorate::metrics::Metrics;
use reqwest::{Request, Response};
use reqwest_middleware::{Error, Middleware, Next};

use crate::middleware::observation::{OTHER, method_label};

/// Runs before the balancer, so that the labels name the service and not its changing instances.
pub(super) struct RecordDuration(pub(super) Metrics);

#[async_trait]
impl Middleware for RecordDuration {
    async fn handle(&self, request: Request, extensions: &mut Extensions, next: Next<'_>) -> Result<Response, Error> {
        let url = request.url();
        let port = url.port_or_known_default().unwrap_or_default();
        let duration = CallDuration::start(request.method(), url.host_str().unwrap_or_default(), port);
        let response = next.run(request, extensions).await;
        let status = response.as_ref().map(Response::status);
        duration.record(&self.0, status.map_err(|error| if error.is_timeout() { "timeout" } else { OTHER }));
        response
    }
}

/// A call that is being timed.
pub(crate) struct CallDuration {
    method: &'static str,
    host: String,
    port: String,
    started: Instant,
}

impl CallDuration {
    pub(crate) fn start(method: &Method, host: &str, port: u16) -> Self {
        Self { method: method_label(method), host: host.to_owned(), port: port.to_string(), started: Instant::now() }
    }

    /// Records the call with its status, or with the `error.type` of its failure.
    pub(crate) fn record(self, metrics: &Metrics, status: Result<StatusCode, &str>) {
        let Self { method, host, port, started } = self;
        let error = match &status {
            Ok(status) => (status.as_u16() >= 400).then_some(status.as_str()),
            Err(error) => Some(*error),
        };
        let mut labels = vec![("http.request.method", method), ("server.address", &host), ("server.port", &port)];
        labels.extend(status.iter().map(|status| ("http.response.status_code", status.as_str())));
        labels.extend(error.map(|error| ("error.type", error)));
        metrics.observe("http.client.request.duration", started.elapsed(), &labels);
    }
}
