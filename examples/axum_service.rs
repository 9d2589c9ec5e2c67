//! An axum service with graceful shutdown. It registers once it is listening. On a signal, it marks itself out of
//! service, finishes the requests in flight, and deregisters.
//!
//! Run `cargo run --example axum_service`, then press Ctrl-C or send SIGTERM, as Kubernetes, systemd and Compose do.
//! Set `QUORATE_ENDPOINT` to use a running ensemble, and `LISTEN` to choose the listen address, such as `0.0.0.0:8080`
//! in a container.

use std::{env, future::ready, io, time::Duration};

use axum::{Router, routing::get};
use quorate::Client;
use quorate_recipes::{App, Instance};
use quorate_sidecar::testing::TestEnsemble;
use tokio::net::TcpListener;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    let (client, _ensemble) = match env::var_os("QUORATE_ENDPOINT") {
        Some(_) => (Client::from_env().build()?, None),
        None => {
            let ensemble = TestEnsemble::start(3).await?;
            (Client::builder(ensemble.endpoints()).build()?, Some(ensemble))
        }
    };

    let listener = TcpListener::bind(env::var("LISTEN").as_deref().unwrap_or("127.0.0.1:0")).await?;
    println!("listening on http://{}", listener.local_addr()?);
    let greeter = Instance::builder("greeter").listener(&listener).protocol("http");
    App::new(&client, greeter)
        .drain_for(Duration::from_secs(1))
        .run(|app| {
            let health = app.health();
            let tasks = app.health();
            let router = Router::new()
                .route("/", get(|| async { "hello" }))
                .route("/readyz", get(move || ready(health.response())))
                .route("/livez", get(move || ready(tasks.liveness())));
            axum::serve(listener, router).with_graceful_shutdown(app.stopping())
        })
        .await?;
    println!("gone");
    Ok(())
}
