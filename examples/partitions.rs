//! Two replicas divide four partitions. When one leaves, the other takes over its share.
//!
//! `cargo run --example partitions`

use std::collections::BTreeMap;

use quorate::Client;
use quorate_recipes::{CancellationToken, Partition, Partitions};
use quorate_sidecar::testing::TestEnsemble;
use tokio::sync::watch;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let ensemble = TestEnsemble::start(1).await?;
    let (owners, mut observed) = watch::channel(BTreeMap::new());

    let mut replicas = Vec::new();
    for replica in ["orders-1", "orders-2"] {
        let client = Client::builder(ensemble.endpoints()).connect().await?;
        let partitions = Partitions::new(&client, "/orders/partitions", ["north", "east", "south", "west"])?;
        let owners = owners.clone();
        let shutdown = CancellationToken::new();
        let consume = move |partition: Partition| {
            println!("{replica} owns {} with token {}", partition.name(), partition.token());
            owners.send_modify(|owners| _ = owners.insert(partition.name().to_owned(), replica));
            async move {
                partition.cancellation().cancelled().await;
                anyhow::Ok(())
            }
        };
        replicas.push((shutdown.clone(), tokio::spawn(async move { partitions.try_run(shutdown, consume).await })));
    }

    for ((shutdown, task), share) in replicas.into_iter().zip([2, 4]) {
        observed.wait_for(|owners| owners.values().filter(|owner| **owner == "orders-2").count() == share).await?;
        println!("orders-2 owns {share} partitions; stopping a replica");
        shutdown.cancel();
        task.await??;
    }
    ensemble.shutdown().await;
    Ok(())
}
