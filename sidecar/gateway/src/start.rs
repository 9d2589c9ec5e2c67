//! The composition root of the gateway.

use std::sync::Arc;

use axum::middleware::{from_fn, from_fn_with_state};
use futures_util::{FutureExt as _, future::BoxFuture};
use quorate_sidecar::{
    Running, ServerError, Sidecar,
    internal::gateway::{Host, Plugin, StartError, Started},
    internal::spawn_blocking,
};
use tracing::Span;

use crate::{
    api, background,
    buffers::charge_bodies,
    console, consul, dns,
    error::name_request,
    gateway::Gateway,
    holds::{self, Holds},
    local_token, openapi,
    problem_gauge::{self, OnlyProblemGauge},
    registrar::{self, Registrar},
    settings::Settings,
};

/// Starts a sidecar, with a gateway if the HTTP port or another feature of the gateway is enabled.
///
/// # Errors
/// See [`Sidecar::start`]. Also fails if the gateway cannot read its files or bind its listeners.
///
/// # Cancel safety
/// Not cancel safe: components that have already started keep running.
pub async fn start(sidecar: quorate_sidecar::Settings, gateway: Settings) -> Result<Running, ServerError> {
    if !is_needed(&sidecar, &gateway) {
        return Sidecar::start_with_gateway(sidecar, Arc::new(OnlyProblemGauge)).await;
    }
    Sidecar::start_with_gateway(sidecar, Arc::new(gateway)).await
}

/// Checks whether [`start`] would succeed, without starting anything.
///
/// # Errors
/// See [`Sidecar::preflight`]. Also fails if the gateway cannot read its files or bind its listeners.
///
/// # Cancel safety
/// Cancel safe.
pub async fn preflight(sidecar: &quorate_sidecar::Settings, gateway: &Settings) -> Result<(), ServerError> {
    Sidecar::preflight(sidecar).await?;
    if !is_needed(sidecar, gateway) {
        return Ok(());
    }
    let check = async {
        if let Some(file) = &gateway.token_file {
            local_token::read(file).await?;
        }
        gateway.registrar.check()?;
        if let Some(address) = &gateway.dns.addr {
            dns::bind(address).await?;
        }
        Ok::<_, StartError>(())
    };
    check.await.map_err(ServerError::Gateway)
}

fn is_needed(sidecar: &quorate_sidecar::Settings, gateway: &Settings) -> bool {
    sidecar.listeners.http_addr.is_some() || gateway.is_enabled()
}

impl Plugin for Settings {
    fn start(&self, host: Host) -> BoxFuture<'_, Result<Started, StartError>> {
        async move {
            let gateway = Gateway::start(host, self.token_file.clone(), self.session_timeout).await?;
            match start_features(gateway.clone(), self).await {
                Ok(routes) => {
                    Ok(Started { routes, leave: gateway.clone().leave().boxed(), stop: gateway.stop().boxed() })
                }
                Err(error) => {
                    gateway.stop().await;
                    Err(error)
                }
            }
        }
        .boxed()
    }
}

async fn start_features(gateway: Gateway, settings: &Settings) -> Result<axum::Router, StartError> {
    // Both read their stored records, while Raft is already running on this thread.
    let start = {
        let gateway = gateway.clone();
        let settings = settings.clone();
        let span = Span::current();
        move || {
            let _entered = span.enter();
            Registrar::start(&gateway, &settings.registrar)
                .map(|registrar| (registrar, Holds::start(&gateway, &settings)))
        }
    };
    let (registrar, holds) = spawn_blocking(start).await??;
    dns::start(&gateway, &settings.dns).await?;
    gateway.spawn_in_background(problem_gauge::export(gateway.host().clone()));
    let cached = api::cached_routes(&gateway)
        .route_layer(from_fn_with_state(gateway.host().clone(), background::handle_unless_cached));
    let uncached = api::routes(&gateway)
        .merge(openapi::routes())
        .merge(console::routes(&gateway))
        .route_layer(from_fn_with_state(gateway.host().clone(), background::handle));
    let routes = cached
        .merge(uncached)
        // Only routes that renew leases belong below, because they must not wait for a report.
        .merge(holds::routes(holds))
        .merge(consul::routes(&gateway, &registrar))
        .merge(registrar::routes(registrar))
        .layer(from_fn_with_state(gateway.buffers().clone(), charge_bodies))
        .layer(from_fn(name_request));
    Ok(routes.fallback(api::unknown_path).method_not_allowed_fallback(api::unknown_method))
}
