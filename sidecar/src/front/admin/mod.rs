//! The read-only admin listener, which serves health, metrics and status over HTTP. Health checks are open to all. The
//! other routes require the listener's authentication, and the session list also requires a permission.
//!
//! Limits: request headers have at most [`limits::ADMIN_HEAD_BYTES_MAX`] and must arrive within
//! [`limits::ADMIN_HEAD_READ_MAX`]; bodies are not read. A connection closes after
//! [`limits::ADMIN_CONNECTION_AGE_MAX`], so that a client that never reads cannot keep its slot. Tasks: [`serve`],
//! which owns one task per connection.

use std::sync::Arc;

use axum::{Extension, Router};
use hyper::server::conn::http1;
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    service::TowerToHyperService,
};
use tokio::{pin, select, task::JoinSet, time};
use tokio_util::sync::CancellationToken;

use crate::{
    config::limits,
    front::{Access, AllowedHosts, Context},
    net::{Connection, Listener},
    status::StatusSource,
    telemetry::metrics::Metrics,
};

mod routes;

pub(super) use routes::sessions_page;

/// Builds the admin frontend. The future serves `listener` until the end of the shutdown.
pub(crate) fn build(listener: Listener, context: &Context) -> impl Future<Output = ()> + use<> {
    let Context { member, access, allowed_hosts, metrics, stop_admin, .. } = context.clone();
    serve(listener, member, access, allowed_hosts, metrics, stop_admin)
}

/// Serves `listener` until `stop` is cancelled, and returns when the last connection has closed.
async fn serve(
    mut listener: Listener,
    source: Arc<dyn StatusSource>,
    access: Access,
    allowed_hosts: AllowedHosts,
    metrics: Metrics,
    stop: CancellationToken,
) {
    let router = routes::router(source, access, allowed_hosts, metrics);
    // One task per connection, so the listener's connection limit also limits the tasks.
    let mut connections = JoinSet::new();
    loop {
        select! {
            biased;
            () = stop.cancelled() => break,
            Some(ended) = connections.join_next() => log_panic(ended),
            connection = listener.accept() => {
                connections.spawn(serve_connection(connection, router.clone(), stop.clone()));
            }
        }
    }
    drop(listener);
    while let Some(ended) = connections.join_next().await {
        log_panic(ended);
    }
}

async fn serve_connection(connection: Connection, router: Router, stop: CancellationToken) {
    let peer = connection.peer();
    let router = router.layer(Extension(connection.caller()));
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new())
        .header_read_timeout(limits::ADMIN_HEAD_READ_MAX)
        .max_header_size(limits::ADMIN_HEAD_BYTES_MAX)
        .max_buf_size(limits::ADMIN_HEAD_BYTES_MAX)
        .max_headers(limits::ADMIN_HEADERS_MAX);
    let serving = http.serve_connection(TokioIo::new(connection), TowerToHyperService::new(router));
    pin!(serving);

    let ended = select! {
        biased;
        () = stop.cancelled() => None,
        ended = serving.as_mut() => Some(ended),
        () = time::sleep(limits::ADMIN_CONNECTION_AGE_MAX) => None,
    };
    let ended = match ended {
        Some(ended) => ended,
        None => {
            serving.as_mut().graceful_shutdown();
            time::timeout(limits::ADMIN_CLOSE_GRACE, serving).await.unwrap_or(Ok(()))
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%peer, %error, "admin connection closed with an error");
    }
}

fn log_panic(ended: Result<(), tokio::task::JoinError>) {
    if let Err(error) = ended {
        tracing::error!(%error, "admin connection task panicked; report this as a bug");
    }
}

#[cfg(test)]
mod tests;
