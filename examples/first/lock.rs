//! Charges an order while no other process can.

use quorate_recipes::Locks;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = quorate::Client::from_env().await?;
    let orders = Locks::new(&client, "/locks/orders")?;
    let order = 42;
    let cents = orders.run_in_place(order, async |lock| charge(order, lock.token().get()).await).await?;
    println!("charged {cents} cents");
    Ok(())
}

async fn charge(order: u32, token: u64) -> anyhow::Result<u32> {
    println!("charging order {order} with token {token}");
    Ok(100)
}
