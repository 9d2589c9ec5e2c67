//! Trace export to an OTLP receiver.

use std::{fs, iter::successors, time::Duration};

use axum::{Router, body::Bytes, routing::post};
use quorate_testkit::otlp::{Collector, Span, SpanKind, StatusCode, attribute};
use quorate_tls::authority;
use serde_json::Value;
use tokio::{net::TcpListener, sync::mpsc};
use tonic::transport::{Certificate, Identity, Server, ServerTlsConfig};

use super::{Process, ensemble, get, http};

const ENDPOINT: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";
const OVER_HTTP: (&str, &str) = ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf");
const ONLY_AT_EXIT: (&str, &str) = ("OTEL_BSP_SCHEDULE_DELAY", "3600000");

/// Returns the span with this name, followed by its ancestors. Each name starts with that of the span's service.
fn ancestry(collector: &Collector, name: &str) -> Vec<Span> {
    let mut spans = Vec::new();
    for batch in collector.batches() {
        let service = attribute(&batch, "service.name").unwrap();
        for span in batch.scope_spans.iter().flat_map(|scope| &scope.spans) {
            spans.push(Span { name: format!("{service} {}", span.name), ..span.clone() });
        }
    }
    let first = spans.iter().find(|span| span.name == name);
    assert!(first.is_some(), "no {name} in {spans:?}");
    successors(first, |child| spans.iter().find(|span| span.span_id == child.parent_span_id)).cloned().collect()
}

async fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    (listener, endpoint)
}

#[quorate_testkit::test(real_time = "starts a child process")]
async fn one_trace_continues_through_the_lock_to_the_called_service() {
    let ensemble = ensemble().await;
    let collector = Collector::default();
    let by_http = collector.serve_http().await;
    let by_grpc = collector.serve_grpc(Server::builder(), "http");
    let stock = Process::spawn(&ensemble, "stock", &[(ENDPOINT, by_http.as_str()), OVER_HTTP, ONLY_AT_EXIT]);
    let orders =
        Process::spawn(&ensemble, "orders", &[(ENDPOINT, by_grpc.as_str()), ("RUST_LOG", "off"), ONLY_AT_EXIT]);
    tokio::join!(stock.ready(), orders.ready());

    let parent = format!("00-{}-{}-01", "ab".repeat(16), "cd".repeat(8));
    let status = http().get(orders.url("/orders/7")).header("traceparent", parent).send().await.unwrap().status();
    assert_eq!(status, 200);
    http().get(orders.url("/outside")).body(stock.url("/fail")).send().await.unwrap();
    orders.stop().await;
    stock.stop().await;

    let outside: Vec<_> = ancestry(&collector, "stock GET /fail").into_iter().map(|span| span.name).collect();
    assert_eq!(outside, ["stock GET /fail", "orders GET", "orders GET /outside"]);
    for (server, client) in [
        ("stock GET /items/{id}", "orders GET"),
        ("stock grpc.health.v1.Health/Check", "orders grpc.health.v1.Health/Check"),
    ] {
        let spans = ancestry(&collector, server);
        let names: Vec<_> = spans.iter().map(|span| span.name.as_str()).collect();
        assert_eq!(names, [server, client, "orders quorate.lock.run", "orders GET /orders/{id}"]);
        assert!(spans.iter().all(|span| span.trace_id == [0xab_u8; 16]));
        assert_eq!(spans[0].kind(), SpanKind::Server);
        assert_eq!(spans[3].parent_span_id, [0xcd_u8; 8]);
        let has =
            |span: &Span, keys: &[&str]| keys.iter().all(|key| span.attributes.iter().any(|pair| pair.key == *key));
        let rpc = ["rpc.system.name", "rpc.method", "rpc.status_code"];
        assert!(has(&spans[0], &["url.path", "url.scheme", "http.route"]) || has(&spans[0], &rpc), "{spans:?}");
        assert!(has(&spans[1], &["url.full", "http.request.method"]) || has(&spans[1], &rpc[..2]), "{spans:?}");
        assert!(has(&spans[1], &["server.address", "server.port"]), "{spans:?}");
    }
}

#[quorate_testkit::test(real_time = "starts a child process")]
async fn client_span_has_an_error_status_as_its_type_and_the_resource_is_decoded() {
    let ensemble = ensemble().await;
    let collector = Collector::default();
    let endpoint = collector.serve_http().await;
    let attributes = ("OTEL_RESOURCE_ATTRIBUTES", "team%3Dname=a%2Cb%20c+d,share=100%");
    let orders = Process::spawn(&ensemble, "orders", &[(ENDPOINT, endpoint.as_str()), OVER_HTTP, attributes]);
    orders.ready().await;
    let (listener, without_routes) = listen().await;
    tokio::spawn(axum::serve(listener, Router::new()).into_future());

    http().get(orders.url("/outside")).body(without_routes).send().await.unwrap();
    orders.stop().await;

    let span = ancestry(&collector, "orders GET").remove(0);
    let error_type = span.attributes.iter().find(|pair| pair.key == "error.type");
    assert!(format!("{error_type:?}").contains(r#"StringValue("404")"#), "{span:?}");
    assert_eq!(span.status.unwrap().code(), StatusCode::Error);
    let batch = &collector.batches()[0];
    assert_eq!((attribute(batch, "team=name"), attribute(batch, "share")), (Some("a,b c+d"), Some("100%")));
}

#[quorate_testkit::test(real_time = "starts a child process")]
async fn failed_request_is_exported_over_mutual_tls_and_logged_with_its_trace_id() {
    let ensemble = ensemble().await;
    let collector = Collector::default();
    let dir = tempfile::tempdir().unwrap();
    let ca = authority::Authority::new("Acme").unwrap();
    let hosts = vec!["127.0.0.1".into()];
    let request = authority::Request { name: "both".into(), hosts, member: None, lasts: Duration::from_secs(3600) };
    let issued = ca.issue(&request).unwrap();
    let tls = ServerTlsConfig::new()
        .identity(Identity::from_pem(issued.certificate_pem(), issued.key_pem()))
        .client_ca_root(Certificate::from_pem(ca.certificate_pem()));
    let endpoint = collector.serve_grpc(Server::builder().tls_config(tls).unwrap(), "https");
    let files = [
        ("OTEL_EXPORTER_OTLP_CERTIFICATE", ca.certificate_pem()),
        ("OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE", issued.certificate_pem()),
        ("OTEL_EXPORTER_OTLP_CLIENT_KEY", issued.key_pem()),
    ]
    .map(|(name, pem)| {
        fs::write(dir.path().join(name), pem).unwrap();
        (name, dir.path().join(name))
    });
    let mut variables = vec![(ENDPOINT, endpoint.as_str()), ("OTEL_SERVICE_NAME", "renamed")];
    variables.extend(files.iter().map(|(name, path)| (*name, path.to_str().unwrap())));
    let stock = Process::spawn(&ensemble, "stock", &variables);
    stock.ready().await;

    get(stock.url("/fail")).await;
    let log = stock.stop().await;

    let span = ancestry(&collector, "renamed GET /fail").remove(0);
    assert_eq!(span.status.unwrap().code(), StatusCode::Error);
    assert!(log.contains(&format!("trace_id={:032x}", u128::from_be_bytes(span.trace_id.try_into().unwrap()))));
}

#[quorate_testkit::test(real_time = "starts a child process")]
async fn silent_collector_does_not_prevent_the_exit() {
    let ensemble = ensemble().await;
    let (_silent, endpoint) = listen().await;
    let variables = [(ENDPOINT, endpoint.as_str()), ("OTEL_EXPORTER_OTLP_TIMEOUT", "3600000")];
    let stock = Process::spawn(&ensemble, "stock", &variables);
    stock.ready().await;

    assert_eq!(get(stock.url("/items/7")).await.0, 200);

    assert!(stock.stop().await.contains("failed to export the last spans"));
}

#[quorate_testkit::test(real_time = "starts a child process")]
async fn unsupported_telemetry_setting_is_named_in_a_warning() {
    let ensemble = ensemble().await;
    let endpoint = Collector::default().serve_http().await;
    for variable in [
        ("OTEL_TRACES_EXPORTER", "otlp,console"),
        ("OTEL_TRACES_SAMPLER", "xray"),
        ("OTEL_PROPAGATORS", "TraceContext,b3"),
        ("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "http/json"),
        ("OTEL_EXPORTER_OTLP_COMPRESSION", "zstd"),
        ("OTEL_METRIC_EXPORT_INTERVAL", "5s"),
        ("OTEL_METRIC_EXPORT_INTERVAL", "0"),
        ("OTEL_METRIC_EXPORT_TIMEOUT", "soon"),
    ] {
        let stock = Process::spawn(&ensemble, "stock", &[(ENDPOINT, endpoint.as_str()), OVER_HTTP, variable]);
        stock.ready().await;

        let log = stock.stop().await;

        let warnings: Vec<_> = log.lines().filter(|line| line.contains("ignoring a telemetry setting")).collect();
        assert!(warnings.len() == 1 && warnings[0].contains(variable.0), "{variable:?}");
        assert!(!log.contains("not exporting"), "{variable:?}");
    }
}

#[quorate_testkit::test(real_time = "starts a child process")]
async fn signal_that_is_not_exported_is_named_in_a_warning() {
    let ensemble = ensemble().await;
    let endpoint = Collector::default().serve_http().await;
    for (variable, signals) in [
        (("OTEL_TRACES_EXPORTER", "zipkin"), &["traces"][..]),
        (("OTEL_LOGS_EXPORTER", "otlp"), &["logs"]),
        (("OTEL_LOGS_EXPORTER", "None"), &[]),
        ((ENDPOINT, "a secret"), &["traces", "metrics"]),
    ] {
        let stock = Process::spawn(&ensemble, "stock", &[(ENDPOINT, endpoint.as_str()), OVER_HTTP, variable]);
        stock.ready().await;

        let log = stock.stop().await;

        let warnings: Vec<_> = log.lines().filter(|line| line.contains("not exporting a telemetry signal")).collect();
        assert!(warnings.len() == signals.len() && !log.contains("secret"), "{variable:?}");
        for (warning, signal) in warnings.iter().zip(signals) {
            assert!(warning.contains(&format!("signal={signal:?}")) && warning.contains(variable.0), "{warning}");
        }
    }
}

#[quorate_testkit::test(real_time = "starts a child process")]
async fn exported_status_code_is_an_integer() {
    let ensemble = ensemble().await;
    let (listener, endpoint) = listen().await;
    let (sender, mut bodies) = tokio::sync::mpsc::channel(1);
    let export = async move |body: axum::body::Bytes| sender.send(body).await.unwrap();
    let router: axum::Router = axum::Router::new().route("/v1/metrics", axum::routing::post(export));
    tokio::spawn(axum::serve(listener, router).into_future());
    let variables = [(ENDPOINT, endpoint.as_str()), OVER_HTTP, ("OTEL_TRACES_EXPORTER", "none")];
    let stock = Process::spawn(&ensemble, "stock", &variables);
    stock.ready().await;

    assert_eq!(get(stock.url("/items/7")).await.0, 200);
    stock.stop().await;

    // The key, and then a value of three bytes whose field `int_value` is 200.
    let expected = b"http.response.status_code\x12\x03\x18\xc8\x01";
    assert!(bodies.try_recv().unwrap().windows(expected.len()).any(|window| window == expected));
}

#[quorate_testkit::test(real_time = "starts a child process")]
async fn invalid_log_level_fails_the_startup_and_is_named() {
    let ensemble = ensemble().await;
    for variable in [("LOGGING_LEVEL_ROOT", "loud"), ("RUST_LOG", "orders=loud")] {
        assert!(Process::spawn(&ensemble, "stock", &[variable]).exit(false).await.contains(variable.0));
    }
}

#[quorate_testkit::test(real_time = "starts a child process")]
async fn trace_continues_through_a_service_that_does_not_export() {
    let ensemble = ensemble().await;
    let collector = Collector::default();
    let endpoint = collector.serve_http().await;
    let stock = Process::spawn(&ensemble, "stock", &[(ENDPOINT, endpoint.as_str()), OVER_HTTP]);
    let orders = Process::spawn(&ensemble, "orders", &[]);
    tokio::join!(stock.ready(), orders.ready());

    let parent = format!("00-{}-{}-01", "ab".repeat(16), "cd".repeat(8));
    http().get(orders.url("/orders/7")).header("traceparent", parent).send().await.unwrap();
    stock.stop().await;

    let span = ancestry(&collector, "stock GET /items/{id}").remove(0);
    assert_eq!((span.trace_id, span.parent_span_id), (vec![0xab; 16], vec![0xcd; 8]));
}

#[quorate_testkit::test(real_time = "starts a child process")]
async fn metrics_are_exported_with_the_requested_compression() {
    let ensemble = ensemble().await;
    for (compression, expected) in [("none", &b"http.server.request.duration"[..]), ("GZIP", b"\x1f\x8b\x08")] {
        let (listener, endpoint) = listen().await;
        let (sender, mut bodies) = mpsc::channel(8);
        let receive = async move |body: Bytes| sender.send(body).await.unwrap();
        tokio::spawn(axum::serve(listener, Router::new().route("/v1/metrics", post(receive))).into_future());
        let variables = [(ENDPOINT, endpoint.as_str()), OVER_HTTP, ("OTEL_EXPORTER_OTLP_COMPRESSION", compression)];
        let stock = Process::spawn(&ensemble, "stock", &variables);
        stock.ready().await;
        get(stock.url("/items/7")).await;

        stock.stop().await;

        let body = bodies.try_recv().unwrap();
        assert!(body.windows(expected.len()).any(|window| window == expected), "{compression}");
    }
}

#[quorate_testkit::test(real_time = "starts a child process")]
async fn structured_logs_have_the_trace_id() {
    let ensemble = ensemble().await;
    for (format, level) in [("ecs", "/log/level"), ("logstash", "/level")] {
        let stock = Process::spawn(&ensemble, "stock", &[("LOGGING_STRUCTURED_FORMAT_CONSOLE", format)]);
        stock.ready().await;

        let parent = format!("00-{}-{}-01", "ab".repeat(16), "cd".repeat(8));
        http().get(stock.url("/fail")).header("traceparent", parent).send().await.unwrap();

        let log = stock.stop().await;
        let lines: Vec<Value> = log.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        let line = lines.iter().find(|line| line["message"] == "quiet line").unwrap();
        assert_eq!(line["traceId"], "ab".repeat(16));
        assert_eq!(line["http.route"], "/fail");
        assert_eq!(line.pointer(level).unwrap(), "WARN");
    }
}

#[quorate_testkit::test(real_time = "starts a child process")]
async fn fatal_error_is_structured_at_any_log_level() {
    let ensemble = ensemble().await;
    for level in ["info", "off"] {
        let format = ("LOGGING_STRUCTURED_FORMAT_CONSOLE", "ecs");
        let variables = [format, ("LOGGING_LEVEL_ROOT", level), ("SERVER_TOMCAT_MAX_CONNECTIONS", "0")];

        let log = Process::spawn(&ensemble, "stock", &variables).exit(false).await;

        let lines: Vec<Value> = log.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        let last = lines.last().unwrap();
        assert_eq!(last["log"]["level"], "ERROR");
        assert!(last["error"]["message"].as_str().unwrap().contains("server.tomcat.max-connections"), "{last}");
    }
}
