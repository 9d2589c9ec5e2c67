//! The load generator of scripts/locks for `Locks::run`, with a new key and empty work in each call.
//!
//! `load ENDPOINTS CALLERS` prints calls per second and the median time of a whole call in microseconds.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use quorate::Client;
use quorate_recipes::Locks;
use tokio::task::JoinSet;

const WARM_UP: Duration = Duration::from_secs(2);
const DURATION: Duration = Duration::from_secs(4);

#[tokio::main]
async fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().collect();
    let [_, endpoints, callers] = &args[..] else { bail!("usage: load ENDPOINTS CALLERS") };
    let client = Client::builder(endpoints).connect().await?;
    let locks = Locks::new(&client, format!("/locks/run{callers}"))?;
    let from = Instant::now() + WARM_UP;
    let mut tasks = JoinSet::new();
    for caller in 0..callers.parse::<u32>()? {
        tasks.spawn(lock_new_keys(locks.clone(), caller, from));
    }
    let mut times = tasks.join_all().await.into_iter().collect::<Result<Vec<_>>>()?.concat();
    times.sort_unstable();
    let median = times.get(times.len() / 2).context("no call completed after the warm-up")?;
    println!("{} {}", times.len() as f64 / DURATION.as_secs_f64(), median.as_micros());
    Ok(())
}

/// Returns the duration of each call that started at `from` or later.
async fn lock_new_keys(locks: Locks, caller: u32, from: Instant) -> Result<Vec<Duration>> {
    let mut times = Vec::new();
    for key in 0_u64.. {
        let start = Instant::now();
        if start >= from + DURATION {
            break;
        }
        locks.run(format!("{caller}-{key}"), |_| async { anyhow::Ok(()) }).await?;
        if start >= from {
            times.push(start.elapsed());
        }
    }
    Ok(times)
}
