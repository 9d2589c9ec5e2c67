//! A replica that uses only the recipes.

use std::time::{Duration, UNIX_EPOCH};

use anyhow::Result;
use quorate::Client;
use quorate_recipes::{CancellationToken, Election, Job, Leadership, Mutex, job::Run};

/// Holds the lock of order 42 for as long as it takes part in the election and the job.
pub(crate) async fn run(endpoint: String, namespace: String, stop: CancellationToken) -> Result<()> {
    let client = Client::builder(endpoint).namespace(namespace).connect().await?;
    let guard = Mutex::new(&client, "/locks/orders/42")?.lock().await?;
    let election = Election::builder(&client, "/leaders/relay").build()?;
    let job = Job::builder(&client, "/jobs/expire").every(Duration::from_millis(200)).build()?;
    tokio::try_join!(
        election.try_run(stop.clone(), |leadership| relay(client.clone(), "plain", leadership)),
        job.run(stop.clone(), |run| expire(client.clone(), "plain", run)),
    )?;
    Ok(guard.release().await?)
}

pub(crate) async fn relay(client: Client, replica: &'static str, leadership: Leadership) -> Result<()> {
    client.create(&format!("/terms/{replica}-")).sequential().parents().await?;
    leadership.cancellation().cancelled().await;
    Ok(())
}

pub(crate) async fn expire(client: Client, replica: &'static str, run: Run) -> Result<()> {
    let due = run.due().duration_since(UNIX_EPOCH)?.as_millis();
    client.create(&format!("/runs/{due}-{replica}-")).sequential().parents().await?;
    Ok(())
}
