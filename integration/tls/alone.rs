//! A program that counts on rustls to know its provider, for there is only one. The SDK and its test kit bring no other, and
//! speak TLS with that one.

use std::time::Duration;

use anyhow::ensure;
use quorate::Client;
use quorate_sidecar::testing::TestEnsemble;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let ensemble = TestEnsemble::start(1).await?;
    let client = Client::builder(ensemble.endpoints()).connect().await?;
    client.create("/alone").await?;

    let secured = ensemble.endpoints().iter().map(|endpoint| endpoint.replace("http://", "https://")).collect::<Vec<_>>();
    let said = async || {
        let connecting = Client::builder(&secured).connect_within(Duration::from_secs(5)).connect();
        connecting.await.map(drop).map_err(|error| error.to_string())
    };
    let without = said().await;
    ensure!(without.as_ref().is_err_and(|error| error.contains("no TLS crypto provider")), "{without:?}");

    // Panics when there are two, or none.
    rustls::ClientConfig::builder();

    let with = said().await;
    ensure!(with.as_ref().is_err_and(|error| error.contains("plaintext")), "{with:?}");

    println!("rustls knows its provider");
    ensemble.shutdown().await;
    Ok(())
}
