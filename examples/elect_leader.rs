//! Two replicas elect a leader. When it shuts down, the other one takes over.
//!
//! `cargo run --example elect_leader`

use quorate::Client;
use quorate_recipes::{CancellationToken, Election, Leadership};
use quorate_sidecar::testing::TestEnsemble;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let ensemble = TestEnsemble::start(3).await?;

    let replica = async |name: &'static str| -> anyhow::Result<()> {
        // Each replica has its own session, as two processes would.
        let client = Client::builder(ensemble.endpoints()).connect().await?;
        let election = Election::builder(&client, "/orders/leader").id(name).build()?;
        let shutdown = CancellationToken::new();

        // This runs once per term. A real leader task works until `term.cancellation()` is cancelled.
        let lead = |term: Leadership| {
            let shutdown = shutdown.clone();
            async move {
                println!("{name} leads with token {}, and then shuts down", term.token());
                shutdown.cancel();
                anyhow::Ok(())
            }
        };
        Ok(election.try_run(shutdown.clone(), lead).await?)
    };
    tokio::try_join!(replica("orders-1"), replica("orders-2"))?;
    ensemble.shutdown().await;
    Ok(())
}
