//! Settings from a file, overridden by the ensemble, and a restart while the ensemble is down.
//!
//! `cargo run --example layered_settings`

use std::path::Path;

use anyhow::ensure;
use futures_util::StreamExt as _;
use quorate::Client;
use quorate_recipes::Config;
use quorate_sidecar::testing::TestEnsemble;

/// What a service does when it starts.
async fn start(endpoints: Vec<String>, cache: &Path) -> anyhow::Result<Config> {
    // Unlike `connect`, `build` does not wait for a member.
    let client = Client::builder(endpoints).build()?;
    let defaults = concat!(env!("CARGO_MANIFEST_DIR"), "/layered_settings.yml");
    Ok(Config::spring(&client).application("orders").profiles(["prod"]).defaults_file(defaults).cache_in(cache).await?)
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut ensemble = TestEnsemble::start(1).await?;
    let cache = tempfile::tempdir()?;
    let operator = Client::builder(ensemble.endpoints()).connect().await?;
    operator.set("/config/orders/db.host", "db1").or_create().await?;

    let config = start(ensemble.endpoints(), cache.path()).await?;
    for setting in config.snapshot().settings() {
        println!("{} = {} (from {})", setting.key, setting.value.unwrap_or_default(), setting.origin);
    }
    ensure!(config.get::<u32>("db.pool-size")? == 32);
    drop(config);

    ensemble.kill(1);
    let config = start(ensemble.endpoints(), cache.path()).await?;
    let url = config.live::<String>("db.url").await?;
    println!("without the ensemble: {} (fresh: {})", url.load(), config.freshness().is_fresh());
    ensure!(*url.load() == "postgres://db1/orders" && !config.freshness().is_fresh());

    ensemble.restart(1).await?;
    operator.retry(|| operator.set("/config/orders/db.host", "db2").into_future()).await?;
    url.watch().any(async |url| url.contains("db2")).await;
    println!("after it is back:     {} (fresh: {})", url.load(), config.freshness().is_fresh());
    ensure!(*url.load() == "postgres://db2/orders");

    drop((url, config, operator));
    ensemble.shutdown().await;
    Ok(())
}
