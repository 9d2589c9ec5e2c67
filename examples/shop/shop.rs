//! An HTTP service that sells apples and books each order with `stock` over gRPC.

use std::process::ExitCode;

use api::{Order, stock_client::StockClient};
use quorate_starter::axum::extract::{Path, State};
use quorate_starter::axum::routing::put;
use quorate_starter::recipes::calls::{Grpc, Idempotent};
use quorate_starter::{Boot, HttpClient, Live, Problem, Result, Run, Service, Starter, Target, ToTarget};
use uuid::Uuid;

pub mod api {
    include!("stock.v1.rs");
}

fn main() -> ExitCode {
    Starter::new().file("shop.yml").telemetry().main(shop)
}

async fn shop(boot: Boot) -> Result<Service<Shop>> {
    let stock = StockClient::new(boot.grpc("stock").await?);
    let price = boot.config().live::<u32>("price").await?;
    let service = boot.service(Shop { stock, http: boot.http(["stock"]).await?, price });
    Ok(service.job("newsletter", send_newsletter).job("inventory", take_inventory).route("/orders/{id}", put(order)))
}

#[derive(Clone)]
struct Shop {
    stock: StockClient<Grpc>,
    http: HttpClient,
    price: Live<u32>,
}

async fn order(State(mut shop): State<Shop>, Path(id): Path<Uuid>) -> Result<String, Problem> {
    let mut order = tonic::Request::new(Order { id: id.to_string() });
    order.extensions_mut().insert(Idempotent); // safe to retry on another instance
    shop.stock.book(order).await?;
    Ok(format!("an apple for {}", shop.price.load()))
}

/// The scheduled job, which runs on one instance.
async fn send_newsletter(shop: Shop, _: Run) -> Result<()> {
    println!("newsletter: apples for {}!", shop.price.load());
    Ok(())
}

/// Calls whichever instance of `stock` is the leader.
async fn take_inventory(shop: Shop, _: Run) -> Result<()> {
    let response = shop.http.get("http://stock/parcels").to(Target::leader("packer")).send().await?;
    println!("inventory: the leader has packed {} parcels", response.error_for_status()?.text().await?);
    Ok(())
}
