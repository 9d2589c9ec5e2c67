//! Compares `balancer.grpc()` with a plain tonic channel.

use std::{convert::Infallible, fmt::Write, future::pending, time::Duration};

use axum::{
    Router,
    body::Body,
    extract::{Request, State},
    http::{HeaderMap, StatusCode},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use http_body::Frame;
use http_body_util::StreamBody;
use quorate_recipes::calls::Idempotent;
use tokio::time::timeout;
use tonic::{
    Status,
    client::{Grpc, GrpcService},
    transport::Endpoint,
};
use tonic_health::pb::HealthCheckRequest as Message;
use tonic_prost::ProstCodec;

use super::{RUN, Received, Route, broken_body, choose, compare, digest, paced};
use crate::calls::local::{at, balancer, closed_port, serve_grpc};

/// Encoding a larger message fails, and with it the request body.
const MESSAGE_BYTES_MAX: usize = 1_200_000;

#[derive(Debug)]
struct Case {
    action: &'static str,
    code: u8,
    messages: Vec<usize>,
    has_pauses: bool,
    is_idempotent: bool,
}

fn generate(rng: &mut fastrand::Rng) -> Case {
    let sizes = [0, 1, 7, 100, 100, 3000, 3000, 70_000, 1_100_000, MESSAGE_BYTES_MAX + 1];
    Case {
        action: choose(rng, &["echo", "echo", "slow", "status", "proxy", "abort", "hang", "stall"]),
        code: choose(rng, &[0, 0, 0, 1, 2, 4, 5, 13, 14]),
        messages: (0..choose(rng, &[0, 1, 1, 1, 2, 4])).map(|_| choose(rng, &sizes)).collect(),
        has_pauses: rng.bool(),
        is_idempotent: rng.bool(),
    }
}

async fn respond(State(received): State<Received>, request: Request) -> Response {
    let Some((head, body)) = received.record(request).await else { return pending().await };
    let (action, code) = head.uri.path()[1..].split_once('/').unwrap();
    let mut status = HeaderMap::new();
    status.insert("grpc-status", code.parse().unwrap());
    status.insert("grpc-message", "scripted".parse().unwrap());
    let grpc = [("content-type", "application/grpc"), ("x-echo", "yes")];
    match action {
        "echo" | "slow" => {
            let frames = vec![Ok::<_, Infallible>(Frame::data(body)), Ok(Frame::trailers(status))];
            (grpc, Body::new(StreamBody::new(paced(frames, action == "slow")))).into_response()
        }
        "status" => (grpc, status).into_response(),
        "proxy" => StatusCode::SERVICE_UNAVAILABLE.into_response(),
        // One empty message.
        "abort" | "stall" => (grpc, broken_body(Bytes::from_static(&[0; 5]), action == "stall")).into_response(),
        _ => pending().await,
    }
}

async fn call<S>(channel: S, case: &Case, run: &str, limit: Duration) -> String
where
    S: GrpcService<tonic::body::Body, ResponseBody = tonic::body::Body>,
{
    let describe = |status: Status| format!("{:?} {:?}", status.code(), status.message());
    let messages = case.messages.iter().map(|size| Message { service: "a".repeat(*size) }).collect();
    let mut request = tonic::Request::new(paced(messages, case.has_pauses));
    request.metadata_mut().insert(RUN, run.parse().unwrap());
    if case.is_idempotent {
        request.extensions_mut().insert(Idempotent);
    }
    if matches!(case.action, "hang" | "stall") {
        request.set_timeout(limit);
    }
    let mut client = Grpc::new(channel).max_encoding_message_size(MESSAGE_BYTES_MAX);
    assert!(client.ready().await.is_ok());
    let path = format!("/{}/{}", case.action, case.code).parse().unwrap();
    let response = match client.streaming(request, path, ProstCodec::<Message, Message>::default()).await {
        Ok(response) => response,
        Err(status) => return format!("no response: {}", describe(status)),
    };
    let mut seen = format!("{:?}", response.metadata().get("x-echo"));
    let mut messages = response.into_inner();
    // tonic applies the deadline only to the response headers.
    let limit = if case.action == "stall" { limit } else { Duration::MAX };
    loop {
        match timeout(limit, messages.message()).await {
            Ok(Ok(Some(message))) => write!(seen, ", {}", digest(message.service.as_bytes())).unwrap(),
            Ok(Ok(None)) => return format!("{seen}, {:?}", messages.trailers().await.map_err(describe)),
            Ok(Err(status)) => return format!("{seen}, {}", describe(status)),
            Err(_) => return format!("{seen}, stalled"),
        }
    }
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn grpc_call_behaves_like_a_direct_call() {
    let received = Received::default();
    let (_socket, dead) = closed_port();
    let live = serve_grpc(Router::new().fallback(respond).with_state(received.clone())).await;

    compare(&received, generate, async |case: &Case, route, run: &str, limit| match route {
        Route::Direct => {
            call(Endpoint::from_shared(format!("http://{live}")).unwrap().connect_lazy(), case, run, limit).await
        }
        Route::OneInstance => call(balancer([at(live)]).grpc(), case, run, limit).await,
        Route::PastDeadInstance => call(balancer([at(dead), at(live)]).grpc(), case, run, limit).await,
    })
    .await;
}
