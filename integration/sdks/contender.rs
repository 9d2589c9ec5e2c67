//! The Rust contender of `integration/sdks/contention.mjs`, which describes its arguments and output.

use std::{
    env, fs,
    io::{self, Read as _},
    path::PathBuf,
    time::Duration,
};

use anyhow::{Result, bail};
use quorate::Client;
use quorate_recipes::{LockError, Locks, SharedGuard};
use rustix::time::{ClockId, clock_gettime};
use tokio::runtime::Handle;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let [_, key, commands, ttl_ms] = &env::args().collect::<Vec<_>>()[..] else {
        bail!("usage: lock_contender KEY COMMANDS TTL_MS");
    };
    // On this runtime's only thread, work that blocks also stops the heartbeats.
    let builder = Client::from_env().runtime(Handle::current());
    let client = builder.session_timeout(Duration::from_millis(ttl_ms.parse()?)).build()?;
    let limit = Duration::from_secs(600);
    let locks = Locks::new(&client, "/locks/mixed")?.wait(limit).run_within(limit);
    loop {
        match locks.run(key, |lock| work(lock, commands.into())).await {
            Ok(()) => println!("returned"),
            Err(LockError::Interrupted { .. }) => println!("interrupted"),
            Err(LockError::Unavailable { .. }) => tokio::time::sleep(Duration::from_millis(100)).await,
            Err(error) => return Err(error.into()),
        }
    }
}

async fn work(lock: SharedGuard, commands: PathBuf) -> Result<(), LockError> {
    let token = lock.token();
    loop {
        let command = fs::read_to_string(commands.join(token.to_string())).unwrap_or_default();
        if command == "block" {
            println!("blocked {token}");
            io::stdin().read_exact(&mut [0]).expect("the test writes a byte");
        }
        let before = micros();
        let is_held = lock.is_held();
        let after = micros();
        println!("{} {token} {before} {after}", if is_held { "held" } else { "unheld" });
        if !command.is_empty() {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn micros() -> i64 {
    let now = clock_gettime(ClockId::Monotonic);
    now.tv_sec * 1_000_000 + now.tv_nsec / 1_000
}
