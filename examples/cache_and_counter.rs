//! Two replicas share a price list, a quota and invoice numbers, without a lock.
//!
//! `cargo run --example cache_and_counter`

use anyhow::ensure;
use futures_util::{StreamExt as _, future::try_join_all};
use quorate::Client;
use quorate_recipes::{Cache, Counter, SharedValue};
use quorate_sidecar::testing::TestEnsemble;
use serde::{Deserialize, Serialize};

#[derive(Debug, Deserialize)]
struct Price {
    cents: u64,
}

#[derive(Default, Serialize, Deserialize)]
struct Quota {
    used: u32,
}

/// Sells tea until the quota of five is used up, and returns the invoice numbers.
async fn sell(ensemble: &TestEnsemble) -> anyhow::Result<Vec<i64>> {
    let client = Client::builder(ensemble.endpoints()).connect().await?;
    let quota = SharedValue::json::<Quota>(&client, "/quota/tea")?;
    let invoices = Counter::new(&client, "/invoices")?;
    let reserve = |quota: &mut Quota| {
        quota.used += 1;
        if quota.used <= 5 { Ok(()) } else { Err("sold out") }
    };
    let mut numbers = Vec::new();
    while quota.try_update(reserve).await?.is_ok() {
        numbers.push(invoices.increment().await?);
    }
    Ok(numbers)
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let ensemble = TestEnsemble::start(3).await?;
    let client = Client::builder(ensemble.endpoints()).connect().await?;

    client.set("/prices/tea", r#"{"cents": 250}"#).or_create().await?;
    let prices = Cache::new(&client, "/prices").json::<Price>().await?;
    let mut changes = prices.changes();
    client.set("/prices/tea", r#"{"cents": 275}"#).await?;
    println!("change:   {:?}", changes.next().await);
    ensure!(prices.get("tea").is_some_and(|price| price.cents == 275));

    let numbers = try_join_all([sell(&ensemble), sell(&ensemble)]).await?;
    println!("invoices: {numbers:?}");
    let mut all = numbers.concat();
    all.sort_unstable();
    ensure!(all == [1, 2, 3, 4, 5]);

    drop((changes, prices, client));
    ensemble.shutdown().await;
    Ok(())
}
