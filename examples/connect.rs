//! Connects, writes, reads, and runs a transaction.
//!
//! `cargo run --example connect`

use quorate::{Client, CreateMode};
use quorate_sidecar::testing::TestEnsemble;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    // Start real members in this process. For a running ensemble, use `Client::builder("http://host:7101")`.
    let ensemble = TestEnsemble::start(3).await?;
    let client = Client::builder(ensemble.endpoints()).client_name("connect example").connect().await?;

    client.create("/shop/cart").data("empty").parents().await?;
    let node = client.get("/shop/cart").await?;
    println!("/shop/cart is {:?}, version {}", node.data, node.stat.version);

    // A version makes the write conditional: it fails if the data has been set since it was read. To also detect a
    // node that was deleted and created again, use `.mzxid(node.stat.mzxid)`.
    client.set("/shop/cart", "one apple").version(node.stat.version).await?;
    let stale = client.set("/shop/cart", "one pear").version(node.stat.version).await;
    println!("with the old version: {}", stale.expect_err("the version is stale"));

    // The ensemble appends a sequence number to the name, and deletes the node when this session closes.
    let first = client.create("/shop/visit-").mode(CreateMode::EphemeralSequential).await?;
    let second = client.create("/shop/visit-").mode(CreateMode::EphemeralSequential).await?;
    println!("visits: {} and {}", first.path, second.path);

    // A transaction is applied atomically, under one zxid.
    let done =
        client.txn().check("/shop/cart", 1).create("/shop/order", "one apple").delete("/shop/cart").commit().await?;
    println!("ordered at zxid {}", done.zxid());

    // A linearizable read reflects every write that was acknowledged to any client before it.
    let children = client.children("/shop").linearizable().await?;
    println!("/shop has {:?}", children.names);

    let _ = client.close(std::time::Duration::from_secs(5)).await?;
    ensemble.shutdown().await;
    Ok(())
}
