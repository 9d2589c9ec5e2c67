//! The address of the original caller of a request.

use std::net::{IpAddr, SocketAddr};

use axum::{
    extract::{ConnectInfo, FromRequestParts, rejection::ExtensionRejection},
    http::request::Parts,
};
use quorate_recipes::{
    ServiceView,
    internal::calls::{FORWARDED, destination},
};
use tokio::net::lookup_host;

/// An extractor of the caller's address, which is the same whether or not another replica has [forwarded](crate::Forwarding)
/// the request. `ConnectInfo` has the address of that replica instead.
///
/// The forwarding replica states the address in a header, which counts only on a connection from the registered address of
/// a replica. If a proxy on such a host passes outside requests on, it must remove the header `quorate-forwarded`.
///
/// ```
/// use quorate_starter::CallerAddress;
///
/// async fn whoami(CallerAddress(address): CallerAddress) -> String {
///     address.ip().to_string()
/// }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallerAddress(pub SocketAddr);

/// The extension of a forwarded request that lists the replicas of this service.
#[derive(Clone)]
pub(super) struct Replicas(pub(super) ServiceView);

impl<S: Sync + Send> FromRequestParts<S> for CallerAddress {
    type Rejection = ExtensionRejection;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ExtensionRejection> {
        let ConnectInfo(peer) = ConnectInfo::<SocketAddr>::from_request_parts(parts, state).await?;
        let stated = parts.headers.get(FORWARDED).and_then(|value| value.to_str().ok()?.parse().ok());
        match (stated, parts.extensions.get::<Replicas>()) {
            (Some(address), Some(replicas)) if replicas.contain(peer.ip()).await => Ok(Self(address)),
            _ => Ok(Self(peer)),
        }
    }
}

impl Replicas {
    async fn contain(&self, address: IpAddr) -> bool {
        for instance in self.0.all() {
            // A name that does not resolve proves nothing.
            if let Some(destination) = destination(&instance)
                && let Ok(mut resolved) = lookup_host(destination).await
                && resolved.any(|resolved| resolved.ip() == address)
            {
                return true;
            }
        }
        false
    }
}
