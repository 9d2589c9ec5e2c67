//! Prints a setting, and each new value of it.

use futures_util::StreamExt;
use quorate_recipes::Config;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = quorate::Client::from_env().await?;
    let config = Config::spring(&client).application("orders").await?;
    let size = config.live::<Option<u32>>("pool.size").await?;
    let mut sizes = size.watch();
    while let Some(size) = sizes.next().await {
        match size.as_ref() {
            Some(size) => println!("the pool size is {size}"),
            None => println!("the pool size is not set"),
        }
    }
    Ok(())
}
