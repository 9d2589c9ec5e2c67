//! Sends reminders from one process at a time.

use std::time::Duration;

use quorate_recipes::Election;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = quorate::Client::from_env().await?;
    let election = Election::builder(&client, "/reminders/leader").build()?;
    loop {
        let leadership = election.campaign().await?;
        match leadership.scope(send_reminders()).await {
            Ok(result) => return result,
            Err(lost) => eprintln!("{lost}"),
        }
    }
}

async fn send_reminders() -> anyhow::Result<()> {
    loop {
        println!("sending reminders");
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}
