//! Compares `balancer.http()` with plain reqwest.

use std::{future::pending, io, net::SocketAddr, panic::resume_unwind, time::Duration};

use axum::{
    Router,
    extract::{Request, State},
    http::{StatusCode, header::LOCATION},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use http_body::Frame;
use http_body_util::{Full, StreamBody};
use reqwest::{Body, Method, redirect::Policy};
use reqwest_middleware::ClientBuilder;

use super::{RUN, Received, Route, broken_body, choose, compare, digest, paced};
use crate::calls::local::{at, balancer, closed_port, serve_http};

#[derive(Debug)]
struct Case {
    method: Method,
    /// Each segment is a step for the server: any number of redirects, and then a final response.
    path: String,
    body: Content,
    follows_redirects: bool,
    has_timeout: bool,
}

#[derive(Debug)]
enum Content {
    None,
    InMemory(usize),
    SizedStream(usize),
    Stream { chunks: Vec<usize>, has_pauses: bool, fails: bool },
}

fn generate(rng: &mut fastrand::Rng) -> Case {
    let size = |rng: &mut fastrand::Rng| choose(rng, &[0, 1, 7, 100, 3000, 70_000, 1_100_000]);
    let redirect = |rng: &mut fastrand::Rng| choose(rng, &[301, 302, 303, 307, 308]);
    let mut path: String = (0..choose(rng, &[0, 0, 1, 2])).map(|_| format!("/redirect-{}", redirect(rng))).collect();
    let last = choose(rng, &["echo", "echo", "echo", "dead", "loop", "abort", "reset", "hang", "stall"]);
    let status = match last {
        "echo" => choose(rng, &[200, 200, 201, 204, 404, 429, 500, 501, 503]),
        "dead" | "loop" => redirect(rng),
        _ => 200,
    };
    path += &format!("/{last}-{status}{}", choose(rng, &["", "/", "/a%20b/ü?x=1&y=%2F", "?", "#part"]));
    let body = match rng.u8(..5) {
        0 => Content::None,
        1 => Content::InMemory(size(rng)),
        2 => Content::SizedStream(size(rng)),
        _ => Content::Stream {
            chunks: (0..rng.usize(..4)).map(|_| size(rng)).collect(),
            has_pauses: rng.bool(),
            fails: rng.u8(..3) == 0,
        },
    };
    Case {
        method: choose(rng, &["GET", "HEAD", "POST", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"]).parse().unwrap(),
        path,
        body,
        follows_redirects: rng.u8(..4) != 0,
        has_timeout: matches!(last, "hang" | "stall"),
    }
}

impl Content {
    fn to_body(&self) -> Option<Body> {
        let data = |size: usize| Bytes::from(vec![b'a' + (size % 26) as u8; size]);
        match self {
            Self::None => None,
            Self::InMemory(size) => Some(data(*size).into()),
            Self::SizedStream(size) => Some(Body::wrap(Full::new(data(*size)))),
            Self::Stream { chunks, has_pauses, fails } => {
                let frames = chunks.iter().map(|size| Ok(Frame::data(data(*size))));
                let frames = frames.chain(fails.then(|| Err(io::Error::other("read failed")))).collect();
                Some(Body::wrap(StreamBody::new(paced(frames, *has_pauses))))
            }
        }
    }
}

async fn respond(State((received, dead)): State<(Received, SocketAddr)>, request: Request) -> Response {
    let Some((head, body)) = received.record(request).await else { return StatusCode::BAD_REQUEST.into_response() };
    let path = head.uri.path();
    let (step, rest) = path[1..].split_once('/').unwrap_or((&path[1..], ""));
    let (action, status) = step.split_once('-').unwrap();
    let status: StatusCode = status.parse().unwrap();
    match action {
        "echo" => (status, [("x-echo", "yes")], body).into_response(),
        "redirect" => (status, [(LOCATION, format!("/{rest}"))]).into_response(),
        "dead" => (status, [(LOCATION, format!("http://{dead}/"))]).into_response(),
        "loop" => (status, [(LOCATION, path)]).into_response(),
        "abort" | "stall" => broken_body("start".into(), action == "stall").into_response(),
        // Closes the connection without a response, and without the output of a panic.
        "reset" => resume_unwind(Box::new(())),
        _ => pending().await,
    }
}

fn describe(error: &reqwest::Error) -> String {
    let kinds = [error.is_connect(), error.is_timeout(), error.is_body(), error.is_decode(), error.is_redirect()];
    format!("{error} {kinds:?}")
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn http_call_behaves_like_a_direct_call() {
    let received = Received::default();
    let (_socket, dead) = closed_port();
    let live = serve_http(Router::new().fallback(respond).with_state((received.clone(), dead))).await;

    compare(&received, generate, async |case: &Case, route, run: &str, limit: Duration| {
        let policy = if case.follows_redirects { Policy::limited(4) } else { Policy::none() };
        let client = ClientBuilder::new(reqwest::Client::builder().no_proxy().redirect(policy).build().unwrap());
        let (client, host) = match route {
            Route::Direct => (client, live.to_string()),
            Route::OneInstance => (client.with(balancer([at(live)]).http()), "payments".to_owned()),
            Route::PastDeadInstance => (client.with(balancer([at(dead), at(live)]).http()), "payments".to_owned()),
        };
        let mut request = client.build().request(case.method.clone(), format!("http://{host}{}", case.path));
        request = request.header(RUN, run).bearer_auth("token");
        if let Some(body) = case.body.to_body() {
            request = request.body(body);
        }
        if case.has_timeout {
            request = request.timeout(limit);
        }
        let mut response = match request.send().await {
            Ok(response) => response,
            Err(reqwest_middleware::Error::Reqwest(error)) => return format!("no response: {}", describe(&error)),
            Err(error) => return format!("middleware error: {error}"),
        };
        response.headers_mut().remove("date");
        let status =
            response.error_for_status_ref().map(|response| response.status()).map_err(|error| describe(&error));
        let head = (response.url().as_str(), response.headers(), response.content_length(), response.remote_addr());
        let head = format!("{status:?} {head:?}");
        format!("{head} {:?}", response.bytes().await.map(|body| digest(&body)).map_err(|error| describe(&error)))
    })
    .await;
}
