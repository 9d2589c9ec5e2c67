//! Records the duration of each HTTP call, named after OpenTelemetry's semantic conventions.

use std::time::Instant;

use async_trait::async_trait;
use axum::http::Extensions;
use quorate::metrics::Metrics;
use reqwest::{Request, Response};
use reqwest_middleware::{Middleware, Next, Result};

use crate::middleware::observation::{OTHER, method_label};

/// Runs before the balancer, so that the labels name the service and not its changing instances.
pub(super) struct RecordDuration(pub(super) Metrics);

#[async_trait]
impl Middleware for RecordDuration {
    async fn handle(&self, request: Request, extensions: &mut Extensions, next: Next<'_>) -> Result<Response> {
        let method = method_label(request.method());
        let host = request.url().host_str().unwrap_or_default().to_owned();
        let port = request.url().port_or_known_default().unwrap_or_default().to_string();
        let started = Instant::now();
        let response = next.run(request, extensions).await;
        let status = response.as_ref().map(Response::status);
        let error = match &status {
            Ok(status) => (status.as_u16() >= 400).then_some(status.as_str()),
            Err(error) if error.is_timeout() => Some("timeout"),
            Err(_) => Some(OTHER),
        };
        let mut labels = vec![("http.request.method", method), ("server.address", &host), ("server.port", &port)];
        labels.extend(status.iter().map(|status| ("http.response.status_code", status.as_str())));
        labels.extend(error.map(|error| ("error.type", error)));
        self.0.observe("http.client.request.duration", started.elapsed(), &labels);
        response
    }
}
