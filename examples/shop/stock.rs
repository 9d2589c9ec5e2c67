//! A gRPC service that books each order once. Its leader packs a parcel for each order.

use std::{fs, io::Write, process::ExitCode, time::Duration};

use api::{Booked, Order, stock_server};
use quorate_starter::axum::{extract::State, routing::get};
use quorate_starter::tokio::time::sleep;
use quorate_starter::{Boot, Locks, Problem, Result, Roles, Service, Starter};
use tonic::{Request, Response, Status};

pub mod api {
    include!("stock.v1.rs");
}

fn main() -> ExitCode {
    Starter::new().file("stock.yml").telemetry().main(stock)
}

async fn stock(boot: Boot) -> Result<Service<Roles>> {
    let server = stock_server::StockServer::new(Stock { orders: boot.locks("orders")? });
    let service = boot.service(boot.roles()).leader("packer", |_, _| pack());
    Ok(service.route("/parcels", get(count_parcels)).grpc(server))
}

/// Only the leader responds. Another instance refuses, and the caller then asks the leader.
async fn count_parcels(State(roles): State<Roles>) -> Result<String, Problem> {
    roles.as_leader("packer", async |_| Ok(lines("parcels.txt").len().to_string())).await
}

struct Stock {
    orders: Locks,
}

#[tonic::async_trait]
impl stock_server::Stock for Stock {
    async fn book(&self, order: Request<Order>) -> Result<Response<Booked>, Status> {
        let order = order.into_inner().id;
        self.orders.run(order.clone(), |_| record(order)).await?;
        Ok(Response::new(Booked {}))
    }
}

/// Runs under the order's lock, and finishes even if the caller disconnects.
async fn record(order: String) -> Result<(), Problem> {
    // The order already exists if this is a retry after an instance crashed before responding.
    if !lines("orders.txt").contains(&order) {
        append("orders.txt", &order)?;
    }
    Ok(())
}

/// The leader task. It is aborted when this instance stops being the leader, and restarted after an error.
async fn pack() -> Result<()> {
    println!("stock: packing parcels");
    loop {
        for order in lines("orders.txt").iter().skip(lines("parcels.txt").len()) {
            append("parcels.txt", order)?;
        }
        sleep(Duration::from_millis(100)).await;
    }
}

/// Returns the complete lines of a file, ignoring a partly written last line.
fn lines(file: &str) -> Vec<String> {
    let text = fs::read_to_string(file).unwrap_or_default();
    text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')).map(str::to_owned).collect()
}

fn append(file: &str, line: &str) -> std::io::Result<()> {
    fs::OpenOptions::new().create(true).append(true).open(file)?.write_all(format!("{line}\n").as_bytes())
}
