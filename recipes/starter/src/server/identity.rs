//! Refuses the calls for a dead instance of another service, whose address this one has taken.

use std::{convert::Infallible, net::SocketAddr, time::Duration};

use axum::{
    http::{HeaderMap, StatusCode, header::CONTENT_TYPE},
    response::{IntoResponse, Response},
};
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use quorate::Client;
use quorate_common::LogThrottle;
use quorate_recipes::internal::calls::{OTHER_SERVICE, RECIPIENT};
use tokio::time::timeout;

use crate::{Boot, Problem, Result, RoleError, problem::grpc_error};

const DISCARD_WITHIN: Duration = Duration::from_secs(5);
const UNAVAILABLE: &str = "14";
const DETAIL: &str = "another service now has the address of the instance; retry later";

/// The service that a port belongs to.
pub(super) struct Identity {
    /// Its path, including the namespace.
    pub(super) service: String,
    client: Client,
    log: LogThrottle,
}

impl Identity {
    pub(super) fn new(boot: &Boot) -> Result<Self> {
        let local = &boot.settings.local;
        let namespace: String = local.get("quorate.namespace")?.unwrap_or_default();
        let path = format!("{namespace}/{}/{}", local.discovery_root, local.name);
        let service = path.trim().split('/').filter(|part| !part.is_empty()).flat_map(|part| ["/", part]).collect();
        Ok(Self { service, client: boot.client().clone(), log: LogThrottle::every(Duration::from_secs(10)) })
    }

    /// Returns the refusal of a request that arrived at `local` but is for another service. It removes the header that
    /// names the recipient, so that a handler cannot pass it on.
    pub(super) fn refuse(&self, headers: &mut HeaderMap, local: SocketAddr) -> Option<Response> {
        let recipient = headers.remove(RECIPIENT)?;
        let (uri, service) = str::from_utf8(recipient.as_bytes()).ok()?.split_once(' ')?;
        // A call to another address has come through a proxy or a redirect, which may lead to any service.
        if service == self.service || !self.is_own_address(uri, local) {
            return None;
        }
        if self.log.is_due() {
            tracing::info!(?service, "refusing calls for another service that is still registered at this address");
        }
        let is_grpc = headers.get(CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"));
        let response = match is_grpc {
            true => grpc_error(UNAVAILABLE, DETAIL),
            false => Problem::new(StatusCode::MISDIRECTED_REQUEST, DETAIL).into_response(),
        };
        Some(([(RoleError::HEADER, OTHER_SERVICE)], response).into_response())
    }

    fn is_own_address(&self, uri: &str, local: SocketAddr) -> bool {
        uri.ends_with(&format!("//{}", SocketAddr::new(local.ip().to_canonical(), local.port())))
            || self.client.holdings().iter().any(|holding| holding.kind == "service" && holding.detail == uri)
    }
}

/// Returns a refusal after discarding the body. Closing the connection during a large upload would lose the response.
pub(super) async fn after_body(mut body: Incoming, refusal: Response) -> Result<Response, Infallible> {
    // Without a length, it may be a stream that waits for the response.
    if body.size_hint().exact().is_some() {
        _ = timeout(DISCARD_WITHIN, async { while let Some(Ok(_)) = body.frame().await {} }).await;
    }
    Ok(refusal)
}
