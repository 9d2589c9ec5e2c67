//! The service that the row `build/cold` compiles with the starter.

use quorate_starter::{Boot, Result, Service, Starter, axum::routing::get};

async fn service(boot: Boot) -> Result<Service<()>> {
    Ok(boot.service(()).route("/", get(async || "1")))
}

fn main() -> std::process::ExitCode {
    Starter::new().main(service)
}
