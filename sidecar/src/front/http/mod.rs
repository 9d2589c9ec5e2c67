//! The HTTP listener. It applies TLS, connection limits and the browser checks, and serves the gateway's routes.
//!
//! A full listener leaves new connections in the kernel's backlog and closes idle ones, because a rejected connection
//! may carry a renewal. The gateway limits waiting requests, so that some connections always become idle.
//!
//! Tasks: [`serve`] and one per connection, which it owns.

use std::{convert::Infallible, sync::Arc, time::Duration};

use axum::{
    Json, Router,
    http::{HeaderValue, Request, StatusCode, header},
    response::IntoResponse as _,
};
use futures_util::{FutureExt as _, future};
use hyper::{
    body::Incoming,
    server::conn::http1,
    service::{Service as _, service_fn},
};
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    service::TowerToHyperService,
};
use opentelemetry::{KeyValue, metrics::Counter};
use parking_lot::Mutex;
use tokio::{pin, select, task::JoinSet, time::Instant};
use tokio_util::sync::CancellationToken;

use self::idle::IdleConnections;
use super::{
    AllowedHosts,
    local::{Host, Principal, Rejection},
};
use crate::{
    config::limits,
    net::{Caller, Connection, Listener},
};

mod browser;
mod idle;

/// How long a connection's identification is reused. This limits the use of a JWT whose signing key was withdrawn.
const IDENTIFIED_FOR: Duration = Duration::from_secs(5);

/// The connection on which a request arrived. It is in the extensions of every request.
#[derive(Clone, Debug)]
pub struct HttpCaller(Arc<CallerState>);

#[derive(Debug)]
struct CallerState {
    host: Host,
    caller: Caller,
    last: Mutex<Option<Identified>>,
}

#[derive(Debug)]
struct Identified {
    authorization: Option<HeaderValue>,
    principal: Principal,
    at: Instant,
}

impl HttpCaller {
    /// Identifies the caller of a request that has this `Authorization` header.
    ///
    /// # Errors
    /// Fails if a credential is invalid, or if one is required and missing.
    pub fn identify(&self, authorization: Option<&HeaderValue>) -> Result<Principal, Rejection> {
        let CallerState { host, caller, last } = &*self.0;
        let mut last = last.lock();
        if let Some(last) = &*last
            && last.authorization.as_ref() == authorization
            && last.at.elapsed() < IDENTIFIED_FOR
            && host.is_valid(&last.principal)
        {
            return Ok(last.principal.clone());
        }
        let principal = host.identify(caller, authorization.map(HeaderValue::as_bytes))?;
        // A copy, because the original keeps the connection's read buffer alive.
        let authorization = authorization.map(|value| {
            let mut value = HeaderValue::from_bytes(value.as_bytes()).expect("the bytes of a header value are valid");
            value.set_sensitive(true);
            value
        });
        *last = Some(Identified { authorization, principal: principal.clone(), at: Instant::now() });
        Ok(principal)
    }
}

#[derive(Clone)]
struct Server {
    host: Host,
    allowed_hosts: AllowedHosts,
    routes: TowerToHyperService<Router>,
    responses: Counter<u64>,
    idle: Arc<IdleConnections>,
    stop: CancellationToken,
}

/// Serves `routes` until `stop` is cancelled, and returns when the last connection has closed.
pub(crate) async fn serve(
    mut listener: Listener,
    host: Host,
    allowed_hosts: AllowedHosts,
    routes: Router,
    stop: CancellationToken,
) {
    let responses = host.meter().u64_counter("quorate_http_responses");
    let responses = responses.with_description("Responses on the HTTP port, by status code.").build();
    // Without `with_state`, the router rebuilds a handler's service for each request.
    let server = Server {
        host,
        allowed_hosts,
        routes: TowerToHyperService::new(routes.with_state(())),
        responses,
        idle: Arc::default(),
        stop,
    };
    let mut connections = JoinSet::new();
    let slots = listener.occupancy().connections_max();
    loop {
        // The remaining slots are for TLS handshakes.
        let is_full = connections.len() >= slots - slots / 16;
        select! {
            biased;
            () = server.stop.cancelled() => break,
            Some(closed) = connections.join_next() => log_panic(closed),
            () = server.idle.close_oldest(), if is_full => {}
            connection = listener.accept(), if !is_full => {
                connections.spawn(server.clone().serve_connection(connection));
            }
        }
    }
    drop(listener);
    while let Some(closed) = connections.join_next().await {
        log_panic(closed);
    }
}

impl Server {
    async fn serve_connection(self, connection: Connection) {
        let Self { host, allowed_hosts, routes, responses, idle, stop } = self;
        let connection = connection.with_write_timeout(limits::HTTP_WRITE_STALL_MAX);
        let peer = connection.peer();
        let caller = HttpCaller(Arc::new(CallerState { host, caller: connection.caller(), last: Mutex::default() }));
        let responses = &responses;
        let idle = &idle;
        let evicted = &CancellationToken::new();
        let idle_guard = &Mutex::new(Some(idle.insert(evicted)));
        let service = service_fn(|mut request: Request<Incoming>| {
            *idle_guard.lock() = None;
            let response = match browser::check(&allowed_hosts, &caller.0.caller, request.headers()) {
                Ok(()) => {
                    request.extensions_mut().insert(caller.clone());
                    routes.call(request).left_future()
                }
                Err(error) => {
                    let body = Json(serde_json::json!({ "error": error, "code": "forbidden" }));
                    future::ok::<_, Infallible>((StatusCode::FORBIDDEN, body).into_response()).right_future()
                }
            };
            response.map(move |Ok(mut response)| {
                *idle_guard.lock() = Some(idle.insert(evicted));
                responses.add(1, &[KeyValue::new("status", i64::from(response.status().as_u16()))]);
                let headers = response.headers_mut();
                headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
                headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
                Ok::<_, Infallible>(response)
            })
        });
        let mut http = http1::Builder::new();
        // Without vectored writes, each connection would copy a shared response into its own buffer.
        http.timer(TokioTimer::new())
            .writev(true)
            .header_read_timeout(limits::HTTP_IDLE_MAX)
            .max_header_size(limits::HTTP_HEAD_BYTES_MAX)
            .max_buf_size(limits::HTTP_HEAD_BYTES_MAX);
        let serving = http.serve_connection(TokioIo::new(connection), service);
        // A child token, so that polling it does not contend with other connections.
        let stop = stop.child_token();
        pin!(serving);
        let closed = match stop.run_until_cancelled(evicted.run_until_cancelled(serving.as_mut())).await {
            Some(closed) => closed.unwrap_or(Ok(())),
            None => {
                serving.as_mut().graceful_shutdown();
                tokio::time::timeout(limits::HTTP_CLOSE_GRACE, serving).await.unwrap_or(Ok(()))
            }
        };
        if let Err(error) = closed {
            tracing::debug!(%peer, %error, "HTTP connection closed with an error");
        }
    }
}

fn log_panic(closed: Result<(), tokio::task::JoinError>) {
    if let Err(error) = closed {
        tracing::error!(%error, "HTTP connection task panicked; report this as a bug");
    }
}
