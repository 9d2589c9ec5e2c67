//! A read-write lock with a downgrade, a semaphore that limits concurrent exports, and transfers that lock two accounts.
//!
//! `cargo run --example shared_locks`

use anyhow::ensure;
use quorate::Client;
use quorate_recipes::{Mutex, RwLock, Semaphore, lock_all};
use quorate_sidecar::testing::TestEnsemble;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let ensemble = TestEnsemble::start(1).await?;
    let client = Client::builder(ensemble.endpoints()).connect().await?;

    let catalog = RwLock::new(&client, "/locks/catalog")?;
    let writing = catalog.write().await?;
    writing.fenced().create("/catalog", "spring collection").await?;
    ensure!(catalog.try_read().await?.is_none(), "a reader got in during a write");
    let reading = writing.downgrade().await?;
    let also_reading = catalog.read().await?;
    println!("two readers hold the catalog, with tokens {} and {}", reading.token(), also_reading.token());
    drop((reading, also_reading));

    // The large export needs two of the three permits, and gets both or neither.
    let exports = Semaphore::new(&client, "/locks/exports", 3)?;
    let export = async |name: &str, permits| -> anyhow::Result<()> {
        let guard = exports.acquire(permits).await?;
        guard.scope(async { println!("exporting {name} with {permits} of 3 permits") }).await?;
        Ok(guard.release().await?)
    };
    tokio::try_join!(export("orders", 2), export("invoices", 2), export("users", 1))?;

    // Transfers in opposite directions cannot deadlock.
    let ada = Mutex::new(&client, "/locks/accounts/ada")?;
    let grace = Mutex::new(&client, "/locks/accounts/grace")?;
    let transfer = async |from: &Mutex, to: &Mutex| -> anyhow::Result<()> {
        let guard = lock_all([from, to]).await?;
        guard.scope(async { println!("transferring from {} to {}", from.path(), to.path()) }).await?;
        Ok(guard.release().await?)
    };
    tokio::try_join!(transfer(&ada, &grace), transfer(&grace, &ada))?;

    _ = client.close(std::time::Duration::from_secs(5)).await?;
    ensemble.shutdown().await;
    Ok(())
}
