//! The driver of the Rust SDK, the recipes and the starter. scripts/width describes its arguments and its protocol.

mod measure;
mod recipes;
#[cfg(feature = "starter")]
mod starter;

use anyhow::bail;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [interface, workload, size] = arguments.as_slice() else { bail!("usage: driver INTERFACE WORKLOAD SIZE") };
    let size = size.parse()?;
    match interface.as_str() {
        "rust" => recipes::run(workload, size).await,
        #[cfg(feature = "starter")]
        "starter" => starter::run(workload, size).await,
        _ => bail!("unknown interface {interface:?}"),
    }
}
