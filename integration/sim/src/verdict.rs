//! Ends a run and prints its result as the last line.

use std::{panic, sync::OnceLock};

use anyhow::{Error, anyhow};

use crate::machine;

static SEED: OnceLock<u64> = OnceLock::new();

/// What happened in a run that passed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Report {
    pub(crate) requests: usize,
    pub(crate) grants: u64,
    pub(crate) terms: u64,
}

/// Records the seed, and makes any panic fail the run: a runtime catches the panic of a task, and the task may never be joined.
pub(crate) fn init(seed: u64) {
    SEED.get_or_init(|| seed);
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        print(panic);
        fail(&anyhow!("a thread of host {} {}", machine::here().0, panic.to_string().replace('\n', " ")))
    }));
}

/// Ends the run successfully.
pub(crate) fn pass(Report { requests, grants, terms }: Report) -> ! {
    exit(0, "passes", &format!("{requests} requests, {grants} lock grants, {terms} terms"))
}

/// Fails the run immediately, from any thread.
pub(crate) fn fail(error: &Error) -> ! {
    exit(1, "fails", &format!("{error:#}"))
}

/// Returns the value of a check, or fails the run immediately.
pub(crate) fn require<T>(check: anyhow::Result<T>) -> T {
    check.unwrap_or_else(|error| fail(&error))
}

/// Runs a check in a background task, and fails the run as soon as the check fails.
pub(crate) fn spawn(check: impl Future<Output = anyhow::Result<()>> + Send + 'static) -> tokio::task::JoinHandle<()> {
    tokio::spawn(async { require(check.await) })
}

fn exit(code: i32, result: &str, details: &str) -> ! {
    let seed = SEED.get().copied().unwrap_or_default();
    let seconds = machine::now().as_secs_f64();
    println!("digest of heap addresses: {:016x}", machine::addresses());
    println!("seed {seed} {result} after {seconds:.3} s: {details}");
    std::process::exit(code)
}
