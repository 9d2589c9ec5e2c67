//! Deterministic simulation of an ensemble, its clients and its faults in one process.
//!
//! A seed determines the entire run: the same seed produces the same log, line by line.

#![cfg(target_os = "linux")]

use std::{fs::File, path::PathBuf};

use anyhow::{Context, Result};
use clap::{ArgGroup, Parser};
use quorate_sim_machine as machine;
use tokio::runtime;

mod availability;
mod case;
mod causes;
mod clients;
mod crashes;
mod disaster;
mod disks;
mod durability;
mod fault;
mod handover;
mod health;
mod http_locks;
mod hunt;
pub mod injected;
mod lease;
mod level;
mod links;
mod liveness;
mod losses;
mod members;
mod memory;
mod operations;
mod plan;
mod poll;
mod proposals;
mod recovery;
mod run;
mod scenario;
mod slow_disks;
mod successor;
mod trouble;
mod upgrade;
mod verdict;

use crate::{
    case::{Case, Output},
    hunt::Hunt,
    scenario::Scenario,
};

/// Simulates an ensemble and its clients under the faults that a seed chooses.
#[derive(Debug, Parser)]
#[command(group(ArgGroup::new("many").args(["seeds", "until_failure"]).multiple(true)))]
struct Arguments {
    /// The seed to run, or the first of several
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Run this many seeds, each in its own process
    #[arg(long)]
    seeds: Option<u64>,
    /// Run consecutive seeds until one fails
    #[arg(long)]
    until_failure: bool,
    /// How many seeds to run in parallel [default: the number of processors]
    #[arg(long, requires = "many")]
    jobs: Option<usize>,
    /// Run this scenario [default: chosen by the seed]
    #[arg(long)]
    scenario: Option<Scenario>,
    /// Keep only the faults with these numbers in the plan
    #[arg(long, value_delimiter = ',', conflicts_with = "many")]
    only: Option<Vec<usize>>,
    /// Remove all faults from the plan
    #[arg(long, conflicts_with_all = ["many", "only"])]
    no_faults: bool,
    /// Run the mixed scenario with its faults and requests spread over this many simulated hours
    #[arg(long, conflicts_with = "scenario")]
    hours: Option<f64>,
    /// Vary the network delays and the thread schedule, and keep the plan
    #[arg(long, default_value_t = 0)]
    chance: u64,
    /// Inject a bug into the sidecars, to verify that the simulation finds it
    #[arg(long, alias = "plant", value_name = "BUG")]
    #[arg(value_parser = [&injected::IN_THE_PRODUCT[..], &injected::IN_THE_PROCESS].concat())]
    inject: Option<String>,
    /// The log filter, as in RUST_LOG; a different filter produces a different run
    #[arg(long, default_value = case::LOG, conflicts_with = "many")]
    log: String,
    /// Record each thread switch with a digest of the heap addresses, to find where two runs diverge
    #[arg(long, value_name = "FILE", conflicts_with = "many")]
    turns: Option<PathBuf>,
    /// Simulate in this process instead of starting a child process
    #[arg(long, hide = true)]
    here: bool,
}

/// Prefixes each log line with the simulated time and the host.
struct Stamp;

impl tracing_subscriber::fmt::time::FormatTime for Stamp {
    fn format_time(&self, line: &mut tracing_subscriber::fmt::format::Writer<'_>) -> std::fmt::Result {
        write!(line, "{:>12.6} {}", machine::now().as_secs_f64(), machine::here().0)
    }
}

/// Runs the program.
///
/// # Errors
/// A seed fails, or its process cannot be started.
pub fn main() -> Result<()> {
    let Arguments {
        seed,
        seeds,
        until_failure,
        jobs,
        scenario,
        only,
        no_faults,
        hours,
        chance,
        inject,
        log,
        turns,
        here,
    } = Arguments::parse();
    let case = Case { seed, scenario, only: only.or(no_faults.then(Vec::new)), hours, chance, inject };
    if here {
        return simulate(&case, &log);
    }
    if !machine::fix_addresses() {
        println!("cannot disable address space randomization on this system: two runs of a seed may differ");
    }
    if seeds.is_some() || until_failure {
        return Hunt { first: case, seeds, until_failure }.run(jobs);
    }
    let status = case.run(std::process::id() as usize, Output::Terminal { log: &log, turns: turns.as_deref() })?;
    std::process::exit(status.code().with_context(|| format!("seed {seed} was terminated: {status}"))?)
}

fn simulate(case: &Case, log: &str) -> Result<()> {
    let plan = case.plan()?;
    let turns = File::options().write(true).open(case::TURNS).ok();
    machine::begin(case.seed ^ case.chance << 32, case.hours.unwrap_or(0.0), plan.clocks.len(), turns);
    std::fs::create_dir("removed")?;
    tracing_subscriber::fmt().with_env_filter(log).with_timer(Stamp).with_ansi(false).init();
    if case.seed.is_multiple_of(3) {
        // Half of the connections then wait for locks from a listing, as they do in a very long queue.
        fail::cfg("list-for-some-contenders", "return").map_err(anyhow::Error::msg)?;
    }
    if let Some(bug) = &case.inject {
        fail::cfg(bug, "return").map_err(anyhow::Error::msg)?;
    }
    verdict::init(case.seed);
    println!("{plan:#?}");
    let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
    match runtime.block_on(run::run(&plan)) {
        Ok(report) => verdict::pass(report),
        Err(error) => verdict::fail(&error),
    }
}
