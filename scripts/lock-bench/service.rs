//! The service of scripts/embedded, which uses a sidecar or an embedded member, depending on its settings.
//!
//! `POST /measure/CALLERS/MILLISECONDS` calls `Locks::run` with new keys and empty work, and returns the number of calls.

use std::{
    process::ExitCode,
    time::{Duration, Instant},
};

use quorate_starter::axum::{
    extract::{Path, State},
    routing::post,
};
use quorate_starter::{Boot, Locks, Problem, Result, Service, Starter};
use tokio::task::JoinSet;

fn main() -> ExitCode {
    Starter::new().set("spring.application.name", "bench").main(wire)
}

async fn wire(boot: Boot) -> Result<Service<Locks>> {
    let locks = boot.locks("bench")?;
    Ok(boot.service(locks).route("/measure/{callers}/{milliseconds}", post(measure)))
}

async fn measure(State(locks): State<Locks>, Path((callers, millis)): Path<(u32, u64)>) -> Result<String, Problem> {
    let until = Instant::now() + Duration::from_millis(millis);
    let tasks: JoinSet<_> = (0..callers).map(|caller| lock_new_keys(locks.clone(), caller, until)).collect();
    let calls = tasks.join_all().await.into_iter().sum::<Result<u64, Problem>>()?;
    Ok(calls.to_string())
}

async fn lock_new_keys(locks: Locks, caller: u32, until: Instant) -> Result<u64, Problem> {
    let mut calls = 0;
    while Instant::now() < until {
        locks.run(format!("{caller}-{calls}"), |_| async { Ok::<_, Problem>(()) }).await?;
        calls += 1;
    }
    Ok(calls)
}
