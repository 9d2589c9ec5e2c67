//! Registers an instance of a service until Ctrl-C.

use quorate_recipes::{Instance, Registry};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = quorate::Client::from_env().await?;
    let address: std::net::SocketAddr = "127.0.0.1:8080".parse()?;
    let instance = Instance::builder("greeter").http(address);
    let registration = Registry::spring(&client).register(instance).await?;
    println!("registered; press Ctrl-C to stop");
    tokio::signal::ctrl_c().await?;
    registration.deregister().await?;
    Ok(())
}
