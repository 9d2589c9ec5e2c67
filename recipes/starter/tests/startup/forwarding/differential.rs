//! Sends the same requests to the holder and through another replica, and compares what the handler and the caller see.

use std::{convert::Infallible, fmt::Write, sync::Arc, time::Duration};

use axum::{
    body::{Body, Bytes},
    http::{HeaderMap, HeaderValue, Request, Response, header},
};
use futures_util::{SinkExt, StreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::{
    body::{Frame, Incoming},
    client::conn::{http1, http2},
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use quorate_sidecar::testing::TestEnsemble;
use quorate_testkit::wait::soon;
use quorate_tls::{Certificates, Connector, Own, Sources, Stream};
use tempfile::TempDir;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::TcpStream,
    sync::mpsc,
    time::sleep,
};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{Message, protocol::Role},
};

use super::{IMPATIENT, address, follower, leader};
use crate::startup::{Process, ensemble, https};

const MIB: usize = 1024 * 1024;

struct Replicas {
    holder: Process,
    follower: Process,
    certificates: Option<Arc<Certificates>>,
    _files: TempDir,
    _ensemble: TestEnsemble,
}

impl Replicas {
    async fn start() -> Self {
        Self::with("", false).await
    }

    async fn with(settings: &str, uses_tls: bool) -> Self {
        let (ensemble, client) = ensemble().await;
        let files = TempDir::new().unwrap();
        let mut settings = format!("{settings}\n");
        let mut certificates = None;
        if uses_tls {
            https::issue(&files);
            settings += &format!("{}\n{}", https::ssl_settings(&files), https::caller_settings(&files));
            let own = Own::Files { certificate: files.path().join("cert"), key: files.path().join("key") };
            let sources = Sources { own: Some(own), authorities: Some(files.path().join("ca")), ..Sources::default() };
            certificates = Some(Arc::new(Certificates::load(sources).unwrap()));
        }
        let holder = leader(&ensemble, &client, &settings).await;
        let follower = follower(&ensemble, &settings).await;
        Self { holder, follower, certificates, _files: files, _ensemble: ensemble }
    }

    async fn connect(&self, replica: &Process, protocol: &[u8]) -> Stream {
        let socket = TcpStream::connect(address(replica).await).await.unwrap();
        socket.set_nodelay(true).unwrap();
        match &self.certificates {
            Some(certificates) => {
                Connector::new(certificates.clone(), &[protocol]).connect(socket, "127.0.0.1").await.unwrap()
            }
            None => socket.into(),
        }
    }

    async fn caller(&self, replica: &Process, is_http2: bool) -> Caller {
        if is_http2 {
            let stream = TokioIo::new(self.connect(replica, b"h2").await);
            // Like a load balancer, it does not let some streams block the others.
            let mut builder = http2::Builder::new(TokioExecutor::new());
            builder.initial_stream_window_size(65_535).initial_connection_window_size(1 << 30);
            let (sender, connection) = builder.handshake(stream).await.unwrap();
            tokio::spawn(connection);
            Caller::Http2(sender)
        } else {
            let (sender, connection) =
                http1::handshake(TokioIo::new(self.connect(replica, b"http/1.1").await)).await.unwrap();
            tokio::spawn(connection.with_upgrades());
            Caller::Http1(sender)
        }
    }

    /// Sends these parts over HTTP/1, each after the response to the previous one has started.
    async fn raw(&self, replica: &Process, parts: &[&str]) -> String {
        let mut stream = self.connect(replica, b"http/1.1").await;
        let mut response = Vec::new();
        for part in parts {
            stream.write_all(part.as_bytes()).await.unwrap();
            soon("a response", stream.read_buf(&mut response)).await.unwrap();
        }
        // TLS reports a connection that closes without an alert.
        drop(soon("the end of the response", stream.read_to_end(&mut response)).await);
        String::from_utf8(response).unwrap()
    }
}

enum Caller {
    Http1(http1::SendRequest<Body>),
    Http2(http2::SendRequest<Body>),
}

impl Caller {
    /// The request's URI is only a path and a query.
    async fn send(&mut self, mut request: Request<Body>) -> Response<Incoming> {
        match self {
            Self::Http1(sender) => {
                request.headers_mut().insert(header::HOST, HeaderValue::from_static("shop.example"));
                sender.ready().await.unwrap();
                soon("a response", sender.send_request(request)).await.unwrap()
            }
            Self::Http2(sender) => {
                *request.uri_mut() = format!("https://shop.example:8443{}", request.uri()).parse().unwrap();
                soon("a response", sender.send_request(request)).await.unwrap()
            }
        }
    }

    /// Returns everything that the caller sees, which includes what the handler has seen.
    async fn observe(&mut self, request: Request<Body>) -> String {
        let (head, body) = self.send(request).await.into_parts();
        let mut seen = format!("{} {:?}\n", head.status, head.version);
        let mut headers: Vec<_> = head.headers.iter().filter(|(name, _)| *name != "date").collect();
        headers.sort_by_key(|(name, _)| name.as_str());
        writeln!(seen, "{headers:?}").unwrap();
        let body = soon("the body", body.collect()).await.unwrap();
        writeln!(seen, "trailers {:?}", body.trailers()).unwrap();
        match body.to_bytes() {
            bytes if bytes.len() > MIB => seen + &format!("{} bytes", bytes.len()),
            bytes => seen + &String::from_utf8_lossy(&bytes),
        }
    }
}

fn get(path: &str) -> Request<Body> {
    Request::get(path).body(Body::empty()).unwrap()
}

fn post(path: &str, body: impl Into<Body>) -> Request<Body> {
    Request::post(path).body(body.into()).unwrap()
}

fn pattern(bytes: usize) -> Vec<u8> {
    (0..bytes.div_ceil(4096)).flat_map(|index| [index.to_le_bytes()[0]; 4096]).take(bytes).collect()
}

/// A body with a trailer, whose chunks each follow a pause.
fn chunked(method: &str, path: &str, pause: Duration) -> Request<Body> {
    let trailers = HeaderMap::from_iter([(header::ETAG, HeaderValue::from_static("\"sum\""))]);
    let frames = [Frame::data(Bytes::from("one")), Frame::data(Bytes::from("two")), Frame::trailers(trailers)];
    let frames = stream::iter(frames).then(move |frame| async move {
        sleep(pause).await;
        Ok::<_, Infallible>(frame)
    });
    let request = Request::builder().method(method).uri(path).header("trailer", "etag");
    request.header("transfer-encoding", "chunked").body(Body::new(StreamBody::new(frames))).unwrap()
}

/// Each request, with a text that the result on the holder contains.
fn requests() -> Vec<(Request<Body>, &'static str)> {
    let mut requests = Vec::new();
    for method in ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "TRACE", "PROPFIND"] {
        requests.push((Request::builder().method(method).uri("/echo/a").body(Body::empty()).unwrap(), "200 OK"));
    }
    for path in [
        "/echo/../reject",
        "/echo/%2e%2e/./a//b/",
        r"/echo/a\..\b",
        "/echo/{a}|^\"b\"",
        "/echo/%2F%zz%00;v=1",
        "/echo/a?",
        "/echo/a?q='x'&q=%27&r=a+b%20c&s[]=`{}`??",
        "/echo/caf\u{e9}",
    ] {
        requests.push((get(path), "200 OK"));
    }
    for status in ["201", "204", "301", "304", "307", "404", "421", "500", "503"] {
        requests.push((Request::get("/echo/a").header("x-status", status).body(Body::empty()).unwrap(), status));
    }
    let headers = Request::get("/echo/a")
        .header("cookie", "b=2")
        .header("cookie", "a=1; c=3")
        .header("x-repeated", "2")
        .header("x-repeated", "")
        .header("x-repeated", HeaderValue::from_bytes(b"caf\xe9").unwrap())
        .header("authorization", "Bearer secret")
        .header("accept-encoding", "br")
        .header("x-forwarded-for", "203.0.113.7")
        .header("via", "1.1 balancer");
    let trailers = Request::get("/echo/a").header("te", "trailers").header("connection", "te");
    requests.extend([
        (headers.body(Body::empty()).unwrap(), "a=1; c=3"),
        (trailers.body(Body::empty()).unwrap(), r#"trailers Some({"server": "trailer"})"#),
        (post("/buffered", ""), "body of 0 bytes"),
        (post("/buffered", pattern(2 * MIB)), "body of 2097152 bytes"),
        (post("/echo/a", pattern(20 * MIB)), "body of 20971520 bytes"),
        (post("/mirror", pattern(20 * MIB)), "20971520 bytes"),
        (chunked("GET", "/echo/a", Duration::ZERO), "body of 6 bytes"),
        (chunked("POST", "/drained", Duration::ZERO), r#"trailers Some({"etag""#),
        (chunked("PUT", "/echo/a", Duration::from_millis(400)), r#"trailers Some({"etag""#),
        (get("/events"), "data: 2"),
    ]);
    requests
}

async fn compare_requests(replicas: &Replicas, is_http2: bool) {
    let mut holder = replicas.caller(&replicas.holder, is_http2).await;
    let mut follower = replicas.caller(&replicas.follower, is_http2).await;
    for ((first, expected), (second, _)) in requests().into_iter().zip(requests()) {
        let request = format!("{} {}, HTTP/2: {is_http2}", first.method(), first.uri());

        let (direct, forwarded) = tokio::join!(holder.observe(first), follower.observe(second));

        assert!(direct.contains(expected), "{request}: {direct}");
        assert_eq!(direct, forwarded, "{request}");
    }
}

/// The response starts, and each chunk returns, while the request is still being sent. A response that then fails does
/// not look complete.
async fn check_duplex(mut caller: Caller) {
    let (sender, mut receiver) = mpsc::channel::<&str>(1);
    let chunks = stream::poll_fn(move |cx| receiver.poll_recv(cx)).map(Ok::<_, Infallible>);
    let mut body = caller.send(post("/broken", Body::from_stream(chunks))).await.into_body();
    for chunk in ["one", "two"] {
        sender.send(chunk).await.unwrap();
        assert_eq!(soon(chunk, body.frame()).await.unwrap().unwrap().into_data().unwrap(), chunk);
    }
    drop(sender);
    assert!(soon("the failure", body.collect()).await.is_err());
}

async fn check_disconnects(replicas: &Replicas, replica: &Process, is_http2: bool) {
    let id = fastrand::u64(..);
    let mut caller = replicas.caller(replica, is_http2).await;
    drop(caller.send(get(&format!("/endless/body{id}"))).await);
    replicas.holder.logged(&format!("dropped body{id}")).await;

    let mut caller = replicas.caller(replica, is_http2).await;
    let waiting = format!("waiting handler{id}");
    tokio::select! {
        _ = caller.send(get(&format!("/hang/handler{id}"))) => panic!("the handler has responded"),
        _ = replicas.holder.logged(&waiting) => {}
    }
    replicas.holder.logged(&format!("dropped handler{id}")).await;
}

async fn check_socket(mut socket: WebSocketStream<impl AsyncRead + AsyncWrite + Unpin>) {
    for message in [Message::text("hello"), Message::binary(pattern(MIB))] {
        socket.send(message.clone()).await.unwrap();
        assert_eq!(soon("the echo", socket.next()).await.unwrap().unwrap(), message);
    }
    socket.close(None).await.unwrap();
    assert!(soon("the close", socket.next()).await.unwrap().unwrap().is_close());
}

async fn compare_raw_requests(replicas: &Replicas) {
    let head = |line: &str, more: &str| format!("{line}\r\nhost: shop.example\r\nconnection: close\r\n{more}\r\n");
    let expecting = |line| head(line, "expect: 100-continue\r\ncontent-length: 5\r\n");
    let listed_framing = "connection: transfer-encoding\r\ntransfer-encoding: chunked\r\n";
    for (parts, expected) in [
        ([expecting("POST /echo/a HTTP/1.1"), "hello".into()].as_slice(), "HTTP/1.1 100 Continue"),
        (&[expecting("POST /buffered HTTP/1.1"), "hello".into()], "HTTP/1.1 100 Continue"),
        (&[expecting("POST /reject HTTP/1.1")], "HTTP/1.1 401"),
        (&[head("GET http://shop.example/echo/a?b HTTP/1.1", "")], "HTTP/1.1 200"),
        (&[head("GET /echo/a HTTP/1.1", listed_framing) + "1\r\na\r\n0\r\n\r\n"], "HTTP/1.1 200"),
        (&["GET /echo/a HTTP/1.0\r\n\r\n".into()], "HTTP/1.0 200"),
    ] {
        let parts: Vec<_> = parts.iter().map(String::as_str).collect();
        // The status lines, and what the handler has seen of the request line and the body.
        let observe = async |replica| {
            let response = replicas.raw(replica, &parts).await;
            let lines = response.lines().filter(|line| line.contains("HTTP/1.") || line.starts_with("body of"));
            lines.collect::<Vec<_>>().join("\n")
        };

        let direct = observe(&replicas.holder).await;

        assert!(direct.starts_with(expected), "{parts:?}: {direct}");
        assert_eq!(direct, observe(&replicas.follower).await, "{parts:?}");
    }
}

async fn compare(uses_tls: bool) {
    // The slow requests and responses outlast this timeout, which must limit only the wait for a holder.
    let replicas = Replicas::with(IMPATIENT, uses_tls).await;
    tokio::join!(compare_requests(&replicas, false), compare_requests(&replicas, true));
    compare_raw_requests(&replicas).await;
    for replica in [&replicas.holder, &replicas.follower] {
        for is_http2 in [false, true] {
            check_duplex(replicas.caller(replica, is_http2).await).await;
            check_disconnects(&replicas, replica, is_http2).await;
        }
        let stream = replicas.connect(replica, b"http/1.1").await;
        check_socket(tokio_tungstenite::client_async("ws://shop.example/socket", stream).await.unwrap().0).await;
    }
    replicas.follower.logged("response of the holder broke off").await;
}

#[quorate_testkit::test(real_time = "starts a child process")]
#[ignore = "second tier: long"]
async fn forwarded_requests_have_the_same_results_as_direct_ones() {
    compare(false).await;
}

#[quorate_testkit::test(real_time = "starts a child process")]
#[ignore = "second tier: long"]
async fn forwarded_requests_have_the_same_results_over_mutual_tls() {
    compare(true).await;
}

#[quorate_testkit::test(real_time = "starts a child process")]
async fn websocket_over_http2_is_forwarded() {
    let replicas = Replicas::start().await;
    let mut request = Request::connect("/socket").body(Body::empty()).unwrap();
    request.extensions_mut().insert(hyper::ext::Protocol::from_static("websocket"));

    let response = replicas.caller(&replicas.follower, true).await.send(request).await;

    let stream = TokioIo::new(hyper::upgrade::on(response).await.unwrap());
    check_socket(WebSocketStream::from_raw_socket(stream, Role::Client, None).await).await;
}

#[quorate_testkit::test(real_time = "starts a child process")]
#[ignore = "second tier: long"]
async fn stalled_downloads_do_not_block_the_other_streams_of_a_connection() {
    let replicas = Replicas::start().await;
    let mut caller = replicas.caller(&replicas.follower, true).await;
    let mut stalled = Vec::new();
    for _ in 0..8 {
        stalled.push(caller.send(get("/download")).await);
    }

    assert!(caller.observe(get("/download")).await.ends_with("8388608 bytes"));
}

#[quorate_testkit::test(real_time = "starts a child process")]
async fn forwarding_follows_the_rules_for_an_intermediary() {
    let replicas = Replicas::start().await;
    let send = async |line: &str, headers: &str| {
        let request = format!("{line} HTTP/1.1\r\nhost: shop.example\r\nconnection: close\r\n{headers}\r\n");
        replicas.raw(&replicas.follower, &[&request]).await
    };

    let hop =
        "connection: X-Hop, quorate-forwarded\r\nx-hop: 1\r\nkeep-alive: timeout=5\r\nproxy-connection: close\r\n";
    let seen = send("GET /echo/a?all", &format!("{hop}te: gzip\r\nupgrade: other\r\nvia: 1.0 balancer\r\n")).await;

    for removed in ["connection: \"", "x-hop", "keep-alive", "\nte: ", "upgrade"] {
        assert!(!seen.contains(removed), "{removed}: {seen}");
    }
    assert!(
        seen.contains("via: \"1.0 balancer\"\nvia: \"1.1 quorate\"") && seen.contains("quorate-forwarded"),
        "{seen}"
    );
    let malformed = send("POST /echo/a", "transfer-encoding: chunked\r\n\r\nzz").await;
    assert!(malformed.starts_with("HTTP/1.1 400"), "{malformed}");
    assert!(send("OPTIONS /echo/a", "max-forwards: 2\r\n").await.contains("max-forwards: \"1\""));
    assert!(send("OPTIONS /echo/a", "max-forwards: 0\r\n").await.starts_with("HTTP/1.1 421"));
    assert!(send("GET /echo/a", "max-forwards: 0\r\n").await.contains("max-forwards: \"0\""));
}

#[quorate_testkit::test(real_time = "starts a child process")]
#[ignore = "second tier: long"]
async fn body_that_was_read_beyond_the_limit_is_refused_and_not_truncated() {
    let replicas = Replicas::start().await;
    let mut caller = replicas.caller(&replicas.follower, false).await;

    let within = caller.observe(post("/drained", pattern(15 * MIB))).await;
    let beyond = caller.observe(post("/drained", pattern(17 * MIB))).await;

    assert!(within.ends_with("15728640"), "{within}");
    assert!(beyond.starts_with("421"), "{beyond}");
    replicas.follower.logged("read too much of its body").await;
}

/// Linux has all of 127.0.0.0/8 on its loopback interface.
#[cfg(target_os = "linux")]
#[quorate_testkit::test(real_time = "starts a child process")]
async fn handler_learns_the_callers_address_which_the_caller_cannot_choose() {
    let replicas = Replicas::start().await;
    let forged = "quorate-forwarded: 203.0.113.7:1\r\n";

    for (replica, header) in [(&replicas.holder, ""), (&replicas.follower, ""), (&replicas.holder, forged)] {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 2], 0).into()).unwrap();
        let mut stream = socket.connect(address(replica).await.parse().unwrap()).await.unwrap();
        stream.write_all(format!("GET /caller HTTP/1.0\r\n{header}\r\n").as_bytes()).await.unwrap();
        let mut response = String::new();
        soon("the response", stream.read_to_string(&mut response)).await.unwrap();

        assert!(response.ends_with(&stream.local_addr().unwrap().to_string()), "{response}");
    }
}
