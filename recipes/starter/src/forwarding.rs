//! Passes a request that a handler has refused to the replica that has the role.

use axum::{
    body::{Body, Bytes},
    extract::{FromRequest, Request, State},
    http::{self, HeaderMap, HeaderValue, StatusCode, header},
    middleware::{Next, from_fn_with_state},
    response::{IntoResponse, Response},
    routing::MethodRouter,
};
use reqwest::{Url, redirect::Policy};

use crate::{Boot, BootError, HttpClient, Problem, Target, ToTarget, middleware::FullUri};

/// Marks a request that must not be forwarded again.
const FORWARDED: &str = "quorate-forwarded";

/// Lets any replica accept a request that requires a [role](crate::Roles), for callers such as an outside load balancer.
///
/// ```
/// use quorate_starter::axum::{extract::State, routing::post};
/// use quorate_starter::{Boot, Problem, Result, Roles, Service};
///
/// async fn flush(State(roles): State<Roles>) -> Result<(), Problem> {
///     roles.as_leader("relay", async |_| Ok(())).await
/// }
///
/// async fn orders(boot: Boot) -> Result<Service<Roles>> {
///     let flush = boot.forwarding().await?.route(post(flush));
///     Ok(boot.service(boot.roles()).route("/flush", flush))
/// }
/// ```
#[derive(Clone, Debug)]
pub struct Forwarding {
    http: HttpClient,
    service: String,
}

impl Boot {
    /// Returns a [`Forwarding`] to the replicas of this service, configured by `quorate.calls` for its own name.
    ///
    /// # Errors
    /// Fails like [`Boot::http`].
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn forwarding(&self) -> Result<Forwarding, BootError> {
        let service = self.name().to_owned();
        Ok(Forwarding { http: self.http_with(vec![service.clone()], Policy::none()).await?, service })
    }
}

impl Forwarding {
    /// Forwards each request that these handlers refuse, at most once. The body is read first, within axum's
    /// `DefaultBodyLimit`.
    pub fn route<S: Clone + Send + Sync + 'static>(&self, handlers: MethodRouter<S>) -> MethodRouter<S> {
        handlers.layer(from_fn_with_state(self.clone(), handle))
    }

    async fn send(&self, mut head: http::request::Parts, body: Bytes, target: Target) -> Result<Response, Problem> {
        // A nested router has removed its prefix from the URI.
        let uri = head.extensions.get::<FullUri>().map_or(&head.uri, |original| &original.0);
        let path = uri.path_and_query().map_or("/", |path| path.as_str());
        let url = Url::parse(&format!("http://{}{path}", self.service))?;
        // Parsing resolves `..`, so the holder would run another route.
        if url.path() != uri.path() {
            return Err(Problem::new(
                StatusCode::BAD_REQUEST,
                "cannot forward this path; normalize and percent-encode it",
            ));
        }
        remove_connection_headers(&mut head.headers);
        head.headers.insert(FORWARDED, HeaderValue::from_static("1"));
        let response = self.http.request(head.method, url).headers(head.headers).body(body).to(target).send().await?;
        let mut response = http::Response::from(response).map(Body::new);
        remove_connection_headers(response.headers_mut());
        Ok(response)
    }
}

async fn handle(State(forwarding): State<Forwarding>, request: Request, next: Next) -> Result<Response, Response> {
    if request.headers().contains_key(FORWARDED) {
        return Ok(next.run(request).await);
    }
    let (head, body) = request.into_parts();
    let body = Bytes::from_request(Request::from_parts(head.clone(), body), &()).await;
    let body = body.map_err(IntoResponse::into_response)?;
    let mut response = next.run(Request::from_parts(head.clone(), body.clone().into())).await;
    match response.extensions_mut().remove::<Target>() {
        Some(target) => forwarding.send(head, body, target).await.map_err(IntoResponse::into_response),
        None => Ok(response),
    }
}

fn remove_connection_headers(headers: &mut HeaderMap) {
    for name in [header::CONNECTION, header::EXPECT, header::TE, header::TRANSFER_ENCODING, header::UPGRADE] {
        headers.remove(name);
    }
}
