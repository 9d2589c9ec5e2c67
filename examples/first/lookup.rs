//! Lists the instances of a service.

use std::time::Duration;

use quorate_recipes::Discovery;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = quorate::Client::from_env().await?;
    let greeter = Discovery::spring(&client).service("greeter").watch().await?;
    greeter.wait_for(1, Duration::from_secs(30)).await?;
    for instance in greeter.instances().iter() {
        println!("greeter is at {}", instance.uri());
    }
    Ok(())
}
