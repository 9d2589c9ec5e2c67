//! Serving and calling over TLS.

use std::{fs, time::Duration};

use quorate_recipes::Discovery;
use quorate_testkit::wait::{PATIENCE, eventually};
use quorate_tls::authority::{Authority, Request};
use rustix::process::Signal;
use tempfile::TempDir;

use super::{Process, ensemble};

/// A new CA and a certificate from it, in the same files each time.
pub(super) fn issue(directory: &TempDir) {
    let ca = Authority::new("Acme").unwrap();
    let hosts = vec!["127.0.0.1".into()];
    let issued =
        ca.issue(&Request { name: "both".into(), hosts, member: None, lasts: Duration::from_secs(3600) }).unwrap();
    for (name, pem) in [("ca", ca.certificate_pem()), ("cert", issued.certificate_pem()), ("key", issued.key_pem())] {
        fs::write(directory.path().join(name), pem).unwrap();
    }
}

fn copy(from: &TempDir, to: &TempDir) {
    for name in ["ca", "cert", "key"] {
        fs::copy(from.path().join(name), to.path().join(name)).unwrap();
    }
}

fn server_settings(directory: &TempDir) -> String {
    format!("spring.application.name: stock\n{}", ssl_settings(directory))
}

pub(super) fn ssl_settings(directory: &TempDir) -> String {
    let at = directory.path().display();
    format!(
        "server.ssl:\n  certificate: file:{at}/cert\n  certificate-private-key: {at}/key\n  \
         trust-certificate: {at}/ca\n  client-auth: need"
    )
}

pub(super) fn caller_settings(directory: &TempDir) -> String {
    let at = directory.path().display();
    format!("quorate.calls.tls: {{ ca: {at}/ca, cert: {at}/cert, key: {at}/key }}")
}

#[quorate_testkit::test(real_time = "starts a child process")]
async fn service_is_called_over_mutual_tls() {
    let (ensemble, client) = ensemble().await;
    let directory = TempDir::new().unwrap();
    issue(&directory);
    let stock = Process::spawn(&ensemble.endpoint(1), &server_settings(&directory), &[]);
    let view = Discovery::spring(&client).service("stock").watch().await.unwrap();
    view.wait_for(1, PATIENCE).await.unwrap();
    assert!(view.instances()[0].uri().starts_with("https://127.0.0.1:"));
    let orders = Process::spawn(&ensemble.endpoint(1), &caller_settings(&directory), &[]);
    let only_ca = format!("quorate.calls.tls.ca: {}/ca", directory.path().display());
    let anonymous = Process::spawn(&ensemble.endpoint(1), &only_ca, &[]);

    assert!(orders.post("/patient-grpc", "").await.starts_with("Ok("));
    let response = orders.post("/http", "http://stock/peer").await;
    let expected =
        if cfg!(feature = "https") { "127.0.0.1" } else { "cannot call over TLS; enable the `https` feature" };
    assert!(response.starts_with(expected), "{response}");
    assert!(anonymous.post("/grpc", "").await.starts_with("Err("));
    stock.logged("TLS handshake with a caller failed").await;
}

#[quorate_testkit::test(real_time = "starts a child process")]
async fn server_and_callers_reload_their_certificates() {
    let (ensemble, _client) = ensemble().await;
    let directory = TempDir::new().unwrap();
    issue(&directory);
    let stock = Process::spawn(&ensemble.endpoint(1), &server_settings(&directory), &[]);
    stock.ready().await;
    // The caller starts with another CA, so its channel has already failed with the old files.
    let of_caller = TempDir::new().unwrap();
    issue(&of_caller);
    let orders = Process::spawn(&ensemble.endpoint(1), &caller_settings(&of_caller), &[]);
    assert!(orders.post("/grpc", "").await.starts_with("Err("));

    issue(&directory);
    copy(&directory, &of_caller);

    eventually("a call", async || orders.post("/grpc", "").await.starts_with("Ok(")).await;
    if cfg!(feature = "https") {
        assert!(orders.post("/http", "http://stock/peer").await.starts_with("127.0.0.1"));
    }
}

#[quorate_testkit::test(real_time = "starts a child process")]
async fn grpc_exporter_reloads_its_certificates() {
    let (ensemble, _client) = ensemble().await;
    let directory = TempDir::new().unwrap();
    let of_exporter = TempDir::new().unwrap();
    issue(&directory);
    issue(&of_exporter);
    let collector = Process::spawn(&ensemble.endpoint(1), &server_settings(&directory), &[]);
    let endpoint = collector.url("service is listening", "").await.replace("http://", "https://");
    let [ca, cert, key] = ["ca", "cert", "key"].map(|name| of_exporter.path().join(name).display().to_string());
    let variables = [
        ("OTEL_EXPORTER_OTLP_ENDPOINT", endpoint.as_str()),
        ("OTEL_EXPORTER_OTLP_CERTIFICATE", ca.as_str()),
        ("OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE", cert.as_str()),
        ("OTEL_EXPORTER_OTLP_CLIENT_KEY", key.as_str()),
        ("OTEL_METRIC_EXPORT_INTERVAL", "100"),
    ];
    let _orders = Process::spawn(&ensemble.endpoint(1), "", &variables);
    collector.logged("TLS handshake with a caller failed").await;

    copy(&directory, &of_exporter);

    let metrics = collector.url("management port is listening", "/metrics").await;
    let read = async || super::http().get(&metrics).send().await.unwrap().text().await.unwrap();
    eventually("an export", async || read().await.contains("UNIMPLEMENTED")).await;
}

#[quorate_testkit::test(real_time = "starts a child process")]
async fn exporter_reaches_an_https_collector_or_names_the_feature() {
    let (ensemble, _client) = ensemble().await;
    let directory = TempDir::new().unwrap();
    issue(&directory);
    let collector = Process::spawn(&ensemble.endpoint(1), &server_settings(&directory), &[]);
    let endpoint = collector.url("service is listening", "").await.replace("http://", "https://");
    let [ca, cert, key] = ["ca", "cert", "key"].map(|name| directory.path().join(name).display().to_string());
    let variables = [
        ("OTEL_EXPORTER_OTLP_ENDPOINT", endpoint.as_str()),
        ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf"),
        ("OTEL_EXPORTER_OTLP_CERTIFICATE", ca.as_str()),
        ("OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE", cert.as_str()),
        ("OTEL_EXPORTER_OTLP_CLIENT_KEY", key.as_str()),
        ("OTEL_METRIC_EXPORT_INTERVAL", "100"),
    ];

    let mut orders = Process::spawn(&ensemble.endpoint(1), "", &variables);

    // The server has no such route, so this status shows that the request has arrived.
    orders.logged(if cfg!(feature = "https") { "status code: 404" } else { "needs the `https` feature" }).await;
    orders.signal(Signal::TERM);
    assert_eq!(orders.exit().await, Some(0));
}

#[quorate_testkit::test(real_time = "starts a child process")]
async fn encrypted_key_fails_the_start_with_a_hint_that_applies() {
    let (ensemble, _client) = ensemble().await;
    let directory = TempDir::new().unwrap();
    issue(&directory);
    fs::copy(
        concat!(env!("CARGO_MANIFEST_DIR"), "/../../tls/tests/stores/encrypted.pem"),
        directory.path().join("key"),
    )
    .unwrap();

    let mut stock = Process::spawn(&ensemble.endpoint(1), &server_settings(&directory), &[]);

    assert_ne!(stock.exit().await, Some(0));
    let error = stock.logged("invalid server.ssl").await;
    assert!(error.contains("encrypted") && !error.contains("zoo.cfg"), "{error}");
}
