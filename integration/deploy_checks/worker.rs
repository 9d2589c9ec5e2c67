//! A service with a route and a job, which `.ci/operations` configures, restarts, kills and cuts off.

use axum::routing::get;
use quorate_starter::{Boot, Result, Run, Service, Starter};

async fn report(_state: (), run: Run) -> Result<()> {
    println!("ran for {:?}", run.due());
    Ok(())
}

async fn worker(boot: Boot) -> Result<Service> {
    Ok(boot.service(()).job("report", report).route("/", get(async || "ok")))
}

fn main() -> std::process::ExitCode {
    Starter::new().main(worker)
}
