//! Health checks, against servers that the tests run on loopback.
#![allow(deprecated, reason = "rustls 0.23.48 and later prefer a provider with post-quantum algorithms")]

use std::{net::SocketAddr, sync::Arc};

use parking_lot::Mutex;
use rustls::{ServerConfig, crypto::ring::default_provider, pki_types::PrivateKeyDer};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::TcpListener,
};
use tokio_rustls::TlsAcceptor;
use tokio_util::task::AbortOnDropHandle;
use tonic::transport::{Server, server::TcpIncoming};
use tonic_health::ServingStatus;

use crate::{
    harness::{Harness, Http, eventually},
    registrar::{REGISTER, status_becomes},
};

/// An HTTP server that records the heads of its requests.
pub(crate) struct Mock {
    pub(crate) address: SocketAddr,
    state: Arc<Mutex<(String, Vec<String>)>>,
    _task: AbortOnDropHandle<()>,
}

impl Mock {
    pub(crate) async fn start(status: &str, tls: Option<TlsAcceptor>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let state = Arc::new(Mutex::new((status.to_owned(), Vec::new())));
        let shared = state.clone();
        let task = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                match &tls {
                    Some(tls) => _ = async { Self::respond(tls.accept(stream).await?, &shared).await }.await,
                    None => _ = Self::respond(stream, &shared).await,
                }
            }
        });
        Self { address, state, _task: AbortOnDropHandle::new(task) }
    }

    async fn respond(
        mut stream: impl AsyncRead + AsyncWrite + Unpin,
        state: &Mutex<(String, Vec<String>)>,
    ) -> std::io::Result<()> {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head.push(stream.read_u8().await?.into());
        }
        let response = format!("HTTP/1.1 {}\r\ncontent-length: 6\r\n\r\nsecret", state.lock().0);
        state.lock().1.push(head);
        stream.write_all(response.as_bytes()).await?;
        stream.shutdown().await
    }

    /// Sets the status line, which may be followed by headers.
    pub(crate) fn respond_with(&self, status: &str) {
        self.state.lock().0 = status.to_owned();
    }

    pub(crate) fn requests(&self) -> Vec<String> {
        self.state.lock().1.clone()
    }
}

pub(crate) fn self_signed() -> TlsAcceptor {
    let issued = rcgen::generate_simple_self_signed(["other.example".to_owned()]).unwrap();
    let key = PrivateKeyDer::Pkcs8(issued.signing_key.serialize_der().into());
    let config = ServerConfig::builder_with_provider(default_provider().into()).with_safe_default_protocol_versions();
    Arc::new(config.unwrap().with_no_client_auth().with_single_cert(vec![issued.cert.into()], key).unwrap()).into()
}

fn definition(service: &str, port: u16, mut check: Value) -> Value {
    for (option, value) in [("interval_ms", 1000), ("fall", 1), ("rise", 1)] {
        check[option] = value.into();
    }
    json!({ "service": service, "address": "127.0.0.1", "port": port, "checks": [check] })
}

/// Returns the cause in an instance's `reason`, without the check's name and the hint.
fn cause(instance: &Value) -> Option<&str> {
    instance["reason"].as_str()?.split([':', ';']).nth(1).map(str::trim)
}

async fn register(http: &Http, service: &str, port: u16, check: Value) {
    assert_eq!(http.post(REGISTER, definition(service, port, check)).await.ok()["status"], "STARTING");
}

#[quorate_testkit::test]
async fn an_http_check_follows_the_status_and_damps_flapping() {
    let h = Harness::start(1).await;
    let http = h.http(1);
    let mock = Mock::start("204 No Content", None).await;
    register(&http, "web", mock.address.port(), json!({ "http": "/health?full=1" })).await;

    let reason = format!("http check on port {}: status 503; see the instance's log", mock.address.port());
    for damping in ["", "", " (flapping; must pass for 30 s)"] {
        mock.respond_with("200 OK");
        status_becomes(&http, "web", "UP").await;
        mock.respond_with("503 Secret");
        assert_eq!(status_becomes(&http, "web", "DOWN").await["reason"], format!("{reason}{damping}"));
    }
    mock.respond_with("200 OK");
    let probes = mock.requests().len();
    eventually("three more probes", async || (mock.requests().len() >= probes + 3).then_some(())).await;

    assert_eq!(http.get("/api/v1/instances?at=web").await.ok()["instances"], json!([]));
    let request = &mock.requests()[0];
    assert!(request.starts_with(&format!("GET /health?full=1 HTTP/1.1\r\nHost: {}\r\n", mock.address)), "{request}");
}

#[quorate_testkit::test]
async fn a_redirect_is_a_failure_and_is_not_followed() {
    let h = Harness::start(1).await;
    let other = Mock::start("200 OK", None).await;
    let mock = Mock::start(&format!("302 Found\r\nlocation: http://{}/", other.address), None).await;

    register(&h.http(1), "web", mock.address.port(), json!({ "http": "/" })).await;

    assert_eq!(cause(&status_becomes(&h.http(1), "web", "DOWN").await), Some("status 302"));
    assert!(other.requests().is_empty());
}

#[quorate_testkit::test]
async fn tcp_and_tls_checks_pass_and_name_their_failures() {
    let h = Harness::start(1).await;
    let http = h.http(1);
    let plain = Mock::start("garbage", None).await;
    let secure = Mock::start("200 OK", Some(self_signed())).await;
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    // Bound but not listening, so that no other test can take the port.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let cases = [
        (plain.address, json!({ "tcp": true, "host": "localhost" }), None),
        (secure.address, json!({ "http": "/", "tls": true }), None),
        (plain.address, json!({ "http": "/" }), Some("no valid response")),
        (closed.local_addr().unwrap(), json!({ "tcp": true }), Some("connection refused")),
        (silent.local_addr().unwrap(), json!({ "http": "/", "timeout_ms": 100 }), Some("timed out after 100ms")),
    ];

    for (n, (address, check, _)) in cases.iter().enumerate() {
        register(&http, &format!("s{n}"), address.port(), check.clone()).await;
    }

    for (n, (_, _, reason)) in cases.iter().enumerate() {
        let instance = status_becomes(&http, &format!("s{n}"), if reason.is_some() { "DOWN" } else { "UP" }).await;
        assert_eq!(cause(&instance), *reason);
    }
}

#[quorate_testkit::test]
async fn a_grpc_check_uses_the_standard_health_service() {
    let h = Harness::start(1).await;
    let http = h.http(1);
    let (reporter, service) = tonic_health::server::health_reporter();
    reporter.set_service_status("shop.Orders", ServingStatus::Serving).await;
    let incoming = TcpIncoming::bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let port = incoming.local_addr().unwrap().port();
    let _server = AbortOnDropHandle::new(tokio::spawn(Server::builder().serve_with_incoming(service, incoming)));

    for (service, name) in [("server", ""), ("orders", "shop.Orders"), ("unknown", "shop.Other")] {
        register(&http, service, port, json!({ "grpc": name })).await;
    }

    status_becomes(&http, "server", "UP").await;
    status_becomes(&http, "orders", "UP").await;
    assert_eq!(cause(&status_becomes(&http, "unknown", "DOWN").await), Some("code 5"));
    reporter.set_service_status("shop.Orders", ServingStatus::NotServing).await;
    assert_eq!(cause(&status_becomes(&http, "orders", "DOWN").await), Some("NOT_SERVING"));
}

#[quorate_testkit::test]
async fn the_sidecars_own_port_is_not_checked_by_address_or_by_name() {
    let h = Harness::start(1).await;
    let http = h.http(1);
    let port = h.address(1, "http").port();

    let refused = http.post(REGISTER, definition("own", port, json!({ "tcp": true }))).await;
    assert_eq!((refused.status, refused.code()), (403, "check_target_forbidden"), "{}", refused.text);

    register(&http, "own", port, json!({ "tcp": true, "host": "127.1" })).await;
    assert_eq!(cause(&status_becomes(&http, "own", "DOWN").await), Some("target not allowed"));
}
