//! Calls two services by name, one over gRPC and one over HTTP, while half of their instances crash.
//!
//! This shows the recipes that the starter uses. In a service, use `boot.http` and `boot.grpc`, as `shop/` does.
//!
//! `cargo run --example call_services`

use std::time::Duration;

use axum::{Router, routing::get};
use quorate::Client;
use quorate_recipes::{
    calls::Idempotent,
    discovery::{Discovery, Instance, LeastBusy, Registry},
};
use quorate_sidecar::testing::TestEnsemble;
use reqwest_middleware::ClientBuilder;
use tokio::{net::TcpListener, runtime::Runtime};
use tonic::transport::server::TcpIncoming;
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let ensemble = TestEnsemble::start(1).await?;
    let client = Client::builder(ensemble.endpoints()).connect().await?;
    let mut servers = Vec::new();
    let mut registrations = Vec::new();
    for service in ["stock", "prices", "stock", "prices"] {
        let (server, listener) = serve(service)?;
        servers.push(server);
        registrations.push(Registry::spring(&client).register(Instance::builder(service).listener(&listener)).await?);
    }

    // gRPC: the balancer provides a channel for any tonic client. This example calls the health service.
    let discovery = Discovery::spring(&client);
    let stock = discovery.service("stock").watch().await?;
    stock.wait_for(2, Duration::from_secs(10)).await?;
    let mut stock = HealthClient::new(stock.balancer(LeastBusy::default()).grpc());

    // HTTP: the balancer provides a reqwest middleware.
    let prices = discovery.service("prices").watch().await?;
    prices.wait_for(2, Duration::from_secs(10)).await?;
    let http = reqwest::Client::builder().connect_timeout(Duration::from_secs(1)).build()?;
    let http = ClientBuilder::new(http).with(prices.balancer(LeastBusy::default()).http()).build();

    for n in 0..100 {
        if n == 50 {
            // Crash one instance of each service. Both stay registered until their sessions expire.
            servers.drain(..2).for_each(Runtime::shutdown_background);
        }
        let mut request = tonic::Request::new(HealthCheckRequest::default());
        request.extensions_mut().insert(Idempotent); // safe to retry even after it was sent
        stock.check(request).await?;
        http.get("http://prices/apples").send().await?.error_for_status()?;
    }
    println!("all calls succeeded");

    for registration in registrations {
        registration.deregister().await?;
    }
    servers.into_iter().for_each(Runtime::shutdown_background);
    ensemble.shutdown().await;
    Ok(())
}

/// Starts an instance on its own runtime, which stands in for a separate process.
fn serve(service: &str) -> anyhow::Result<(Runtime, std::net::TcpListener)> {
    let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
    listener.set_nonblocking(true)?;
    let runtime = Runtime::new()?;
    let taken = listener.try_clone()?;
    let is_grpc = service == "stock";
    runtime.spawn(async move {
        let listener = TcpListener::from_std(taken)?;
        if is_grpc {
            let (_, health) = tonic_health::server::health_reporter();
            let server = tonic::transport::Server::builder().add_service(health);
            server.serve_with_incoming(TcpIncoming::from(listener)).await?;
        } else {
            axum::serve(listener, Router::new().route("/apples", get(async || "3"))).await?;
        }
        anyhow::Ok(())
    });
    Ok((runtime, listener))
}
