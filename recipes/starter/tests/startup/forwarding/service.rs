//! A service with its own error type, whose handlers report what they see.

use std::{convert::Infallible, fmt::Write, future::pending, time::Duration};

use axum::{
    Router,
    body::{Body, Bytes},
    extract::{Path, Request, State},
    http::{HeaderMap, HeaderValue, StatusCode, Version, header, request::Parts},
    middleware::{Next, from_fn},
    response::{AppendHeaders, IntoResponse, Response, Sse, sse::Event},
    routing::{any, get, post},
};
use futures_util::{SinkExt, StreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use hyper_util::rt::TokioIo;
use quorate_recipes::task::describe;
use quorate_starter::{Boot, CallerAddress, HttpClient, Result, RoleError, Roles, Service, Target, ToTarget};
use rustix::process::{Resource, Rlimit, setrlimit};
use tokio::time::sleep;
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{handshake::derive_accept_key, protocol::Role},
};

const WORK_TIME: Duration = Duration::from_secs(3);

#[derive(Debug, thiserror::Error)]
enum AppError {
    #[error(transparent)]
    Role(#[from] RoleError),
    #[error(transparent)]
    Body(#[from] axum::Error),
}

impl IntoResponse for AppError {
    fn into_response(self) -> Response {
        (StatusCode::INTERNAL_SERVER_ERROR, self.to_string()).into_response()
    }
}

type Handled = Result<Response, AppError>;

pub(in crate::startup) async fn wiring(boot: Boot) -> Result<Service<Roles>> {
    if let Some(limit) = boot.config().get::<Option<u64>>("open-files")? {
        setrlimit(Resource::Nofile, Rlimit { current: Some(limit), maximum: Some(limit) })?;
    }
    let forwarding = boot.forwarding().await?;
    let router = Router::new()
        .nest("/echo", Router::new().route("/{*rest}", forwarding.route(any(echo))))
        .route("/buffered", forwarding.route(post(buffered)))
        .route("/drained", forwarding.route(post(drained)))
        .route("/caller", forwarding.route(get(caller)))
        .route("/reject", forwarding.route(post(reject)))
        .route("/mirror", forwarding.route(post(mirror)))
        .route("/download", forwarding.route(get(download)))
        .route("/events", forwarding.route(get(events)))
        .route("/broken", forwarding.route(post(broken)))
        .route("/endless/{id}", forwarding.route(get(endless)))
        .route("/hang/{id}", forwarding.route(any(hang)))
        .route("/socket", forwarding.route(any(socket)))
        .route("/work/{id}", forwarding.route(post(work)))
        .route("/call", post(call).with_state(boot.http(["orders"]).await?))
        .layer(from_fn(mark));
    Ok(boot.service(boot.roles()).routes(router).leader("relay", async |_, leadership| {
        tracing::info!("relay is running");
        leadership.cancellation().cancelled().await;
        Ok::<_, Infallible>(())
    }))
}

/// A middleware whose effects would show if it ran twice.
async fn mark(mut request: Request, next: Next) -> Response {
    tracing::info!("received {}", request.uri().path());
    request.headers_mut().append("x-layer", HeaderValue::from_static("request"));
    let mut response = next.run(request).await;
    response.headers_mut().append("x-layer", HeaderValue::from_static("response"));
    response
}

/// Reads the body only under the role. The header `x-status` selects the status.
async fn echo(State(roles): State<Roles>, head: Parts, body: Body) -> Handled {
    let work = async move |_| {
        let body = body.collect().await?;
        let trailers = body.trailers().cloned();
        let seen = describe_request(&head, &body.to_bytes(), trailers.as_ref());
        let status = head.headers.get("x-status").map(|code| StatusCode::from_bytes(code.as_bytes()).unwrap());
        let trailers = HeaderMap::from_iter([(header::SERVER, HeaderValue::from_static("trailer"))]);
        let frames = [Frame::data(Bytes::from(seen)), Frame::trailers(trailers)].map(Ok::<_, Infallible>);
        let headers = AppendHeaders([
            ("set-cookie", "b=2; Expires=Wed, 21 Oct 2099 07:28:00 GMT"),
            ("set-cookie", "a=1"),
            ("location", "/elsewhere"),
            ("trailer", "server"),
        ]);
        let body = Body::new(StreamBody::new(stream::iter(frames)));
        Ok((status.unwrap_or(StatusCode::OK), headers, body).into_response())
    };
    roles.as_leader("relay", work).await
}

async fn buffered(State(roles): State<Roles>, head: Parts, body: Bytes) -> Handled {
    roles.as_leader("relay", async move |_| Ok(describe_request(&head, &body, None).into_response())).await
}

/// Reads a body of any size before it requires the role.
async fn drained(State(roles): State<Roles>, head: Parts, body: Body) -> Handled {
    let body = body.collect().await?;
    let seen = describe_request(&head, &[], body.trailers());
    roles.as_leader("relay", async move |_| Ok(format!("{seen}{}", body.to_bytes().len()).into_response())).await
}

fn describe_request(head: &Parts, body: &[u8], trailers: Option<&HeaderMap>) -> String {
    let sum = body.chunks(4096).enumerate().map(|(index, chunk)| index * usize::from(chunk[0])).sum::<usize>();
    let mut seen = format!("{} {} {:?}\n", head.method, head.uri, head.version);
    writeln!(seen, "body of {} bytes with sum {sum}, trailers {trailers:?}", body.len()).unwrap();
    let mut headers: Vec<_> = head.headers.iter().collect();
    headers.sort_by_key(|(name, _)| name.as_str());
    // Only the query `all` shows the headers that forwarding adds.
    headers.retain(|(name, value)| {
        head.uri.query() == Some("all") || *name != "quorate-forwarded" && !value.as_bytes().ends_with(b" quorate")
    });
    for (name, value) in headers {
        writeln!(seen, "{name}: {value:?}").unwrap();
    }
    seen
}

async fn caller(State(roles): State<Roles>, CallerAddress(address): CallerAddress) -> Handled {
    roles.as_leader("relay", async move |_| Ok(address.to_string().into_response())).await
}

async fn reject(State(roles): State<Roles>) -> Handled {
    roles.as_leader("relay", async |_| Ok(StatusCode::UNAUTHORIZED.into_response())).await
}

async fn mirror(State(roles): State<Roles>, body: Body) -> Handled {
    roles.as_leader("relay", async |_| Ok(Response::new(body))).await
}

async fn download(State(roles): State<Roles>) -> Handled {
    roles.as_leader("relay", async |_| Ok(vec![0_u8; 8 * 1024 * 1024].into_response())).await
}

/// Takes longer than the `quorate.calls.orders.timeout` of the differential test.
async fn events(State(roles): State<Roles>) -> Handled {
    let events = stream::iter(0..3).then(async |number| {
        sleep(Duration::from_millis(700)).await;
        Ok::<_, Infallible>(Event::default().data(number.to_string()))
    });
    roles.as_leader("relay", async |_| Ok(Sse::new(events).into_response())).await
}

/// The response fails when the request body is complete.
async fn broken(State(roles): State<Roles>, body: Body) -> Handled {
    let chunks = body.into_data_stream().chain(stream::once(async { Err(axum::Error::new("the export failed")) }));
    roles.as_leader("relay", async |_| Ok(Response::new(Body::from_stream(chunks)))).await
}

struct LogsDrop(String);

impl Drop for LogsDrop {
    fn drop(&mut self) {
        tracing::info!("dropped {}", self.0);
    }
}

async fn endless(State(roles): State<Roles>, Path(id): Path<String>) -> Handled {
    let work = async |_| {
        let logs = LogsDrop(id);
        let chunks = stream::once(async {
            let _logs = logs;
            pending::<Result<Bytes>>().await
        });
        Ok(Response::new(Body::from_stream(chunks)))
    };
    roles.as_leader("relay", work).await
}

async fn hang(State(roles): State<Roles>, Path(id): Path<String>) -> Handled {
    roles.as_leader("relay", async |_| Ok::<_, AppError>(())).await?;
    tracing::info!("waiting {id}");
    let _logs = LogsDrop(id);
    pending().await
}

/// Does what axum's `WebSocketUpgrade` does, and returns each message.
async fn socket(State(roles): State<Roles>, mut request: Request) -> Handled {
    let upgrade = hyper::upgrade::on(&mut request);
    roles.as_leader("relay", async |_| Ok::<_, AppError>(())).await?;
    tokio::spawn(async {
        let stream = TokioIo::new(upgrade.await.unwrap());
        let mut socket = WebSocketStream::from_raw_socket(stream, Role::Server, None).await;
        while let Some(Ok(message)) = socket.next().await {
            if message.is_text() || message.is_binary() {
                socket.send(message).await.unwrap();
            }
        }
    });
    if request.version() == Version::HTTP_2 {
        assert_eq!(request.extensions().get::<hyper::ext::Protocol>().unwrap().as_str(), "websocket");
        return Ok(().into_response());
    }
    let headers = request.headers();
    assert!(headers["connection"].as_bytes().eq_ignore_ascii_case(b"upgrade") && headers["upgrade"] == "websocket");
    let accept = derive_accept_key(headers["sec-websocket-key"].as_bytes());
    let headers = [("connection", "upgrade"), ("upgrade", "websocket"), ("sec-websocket-accept", &accept)];
    Ok((StatusCode::SWITCHING_PROTOCOLS, headers).into_response())
}

async fn work(State(roles): State<Roles>, Path(id): Path<String>) -> Handled {
    let work = async move |_| {
        tracing::info!("started request {id}");
        sleep(WORK_TIME).await;
        Ok(().into_response())
    };
    roles.as_leader("relay", work).await
}

/// Calls the leader whose role is the body.
async fn call(State(http): State<HttpClient>, role: String) -> String {
    match http.post("http://orders/reject").to(Target::leader(&role)).send().await {
        Ok(response) => response.status().to_string(),
        Err(error) => describe(error),
    }
}
