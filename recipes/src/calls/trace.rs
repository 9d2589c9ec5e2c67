//! The client span of an attempt, and the propagation of its trace context.

use tracing::{Span, field::Empty};

use crate::discovery::Instance;

/// Creates the span of one attempt. The fields follow the OpenTelemetry semantic conventions.
pub(super) fn attempt_span(operation: &str, service: &str, instance: &Instance) -> Span {
    tracing::info_span!(
        "quorate.call",
        otel.name = operation,
        otel.kind = "client",
        otel.status_code = Empty,
        peer.service = service,
        server.address = instance.address(),
        server.port = instance.destination().map(|(_, port)| i64::from(port)),
        quorate.instance.id = instance.id(),
        http.request.method = Empty,
        url.full = Empty,
        http.response.status_code = Empty,
        rpc.system.name = Empty,
        rpc.method = Empty,
        rpc.response.status_code = Empty,
        rpc.grpc.status_code = Empty,
        "error.type" = Empty,
    )
}

/// Records the method and the URL, without the parts that can hold credentials.
#[cfg(feature = "http")]
pub(super) fn describe_http(span: &Span, request: &reqwest::Request) {
    if !span.is_disabled() {
        let url = request.url();
        span.record("http.request.method", request.method().as_str());
        span.record("url.full", url.origin().ascii_serialization() + url.path());
    }
}

/// Adds the current trace context to `headers`, with the global propagator, or in the W3C format if there is none.
///
/// `tracing-opentelemetry` makes the entered span the current context, so this must run inside the attempt's span.
#[cfg(feature = "otel")]
pub(super) fn inject(headers: &mut http::HeaderMap) {
    use opentelemetry::{Context, global, propagation::Injector, trace::TraceContextExt};

    /// A propagator for `none` cannot be distinguished from the lack of one.
    static IS_DISABLED: std::sync::LazyLock<bool> = std::sync::LazyLock::new(|| {
        quorate_common::otel::Variables::for_traces(|name: &str| std::env::var(name).ok()).propagators() == ["none"]
    });

    struct Headers<'a>(&'a mut http::HeaderMap);

    impl Injector for Headers<'_> {
        fn set(&mut self, key: &str, value: String) {
            let Ok(name) = http::HeaderName::try_from(key) else { return };
            match http::HeaderValue::try_from(value) {
                Ok(value) if !value.is_empty() => self.0.insert(name, value),
                _ => self.0.remove(name),
            };
        }
    }

    let context = Context::current();
    let mut headers = Headers(headers);
    let has_propagator = global::get_text_map_propagator(|propagator| {
        propagator.inject_context(&context, &mut headers);
        propagator.fields().next().is_some()
    });
    let span = context.span();
    let span = span.span_context();
    if !has_propagator && span.is_valid() && !*IS_DISABLED {
        let flags = u8::from(span.is_sampled());
        headers.set("traceparent", format!("00-{}-{}-{flags:02x}", span.trace_id(), span.span_id()));
        headers.set("tracestate", span.trace_state().header());
    }
}

#[cfg(not(feature = "otel"))]
pub(super) fn inject(_: &mut http::HeaderMap) {}
