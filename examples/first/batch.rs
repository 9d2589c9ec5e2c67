//! Runs blocking work under a lock, unless another process is already doing that.
#![expect(clippy::disallowed_methods, reason = "sleeping stands for blocking work")]

use std::{thread::sleep, time::Duration};

use anyhow::{Context, ensure};
use quorate_recipes::Mutex;

fn main() -> anyhow::Result<()> {
    let runtime = tokio::runtime::Runtime::new()?;
    let client = runtime.block_on(quorate::Client::from_env().connect())?;
    let mutex = Mutex::new(&client, "/locks/export")?;
    let guard = runtime.block_on(async { mutex.try_lock().await })?.context("another export is running")?;
    for part in 1..=2 {
        ensure!(guard.is_held(), "the lock was lost");
        println!("exporting part {part}");
        sleep(Duration::from_secs(1));
    }
    Ok(runtime.block_on(guard.release())?)
}
