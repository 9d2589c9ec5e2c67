//! Runs a whole ensemble, its clients and everything that can go wrong in one deterministic process.
//!
//! A seed decides all that happens: the same seed gives the same run, line by line.

#![cfg(target_os = "linux")]

use std::{fs::File, panic, path::PathBuf};

use anyhow::{Context, Result};
use clap::{ArgGroup, Parser};
use tokio::runtime;

mod case;
mod causes;
mod clients;
mod disks;
mod fault;
mod hunt;
mod machine;
mod members;
mod plan;
pub mod planted;
mod run;
mod trouble;

use crate::{
    case::{Case, Told},
    hunt::Hunt,
    run::Report,
};

/// Runs an ensemble with its clients in this process, and what a seed has go wrong with it.
#[derive(Debug, Parser)]
#[command(group(ArgGroup::new("many").args(["seeds", "until_failure"]).multiple(true)))]
struct Arguments {
    /// What decides everything; of several seeds, the first
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Run so many seeds, each in a process of its own
    #[arg(long)]
    seeds: Option<u64>,
    /// Run one seed after the other until one fails
    #[arg(long)]
    until_failure: bool,
    /// How many run at the same time [default: one on each processor]
    #[arg(long, requires = "many")]
    jobs: Option<usize>,
    /// Only these faults of the plan, by their numbers
    #[arg(long, value_delimiter = ',', conflicts_with = "many")]
    only: Option<Vec<usize>>,
    /// None of the faults of the plan
    #[arg(long, conflicts_with_all = ["many", "only"])]
    no_faults: bool,
    /// Spread the same faults and requests over so many hours
    #[arg(long)]
    hours: Option<f64>,
    /// Another number has the same plan with other delays and turns
    #[arg(long, default_value_t = 0)]
    chance: u64,
    /// Plant an error in the members, to see that it is noticed
    #[arg(long, value_parser = [&planted::IN_THE_PRODUCT[..], &planted::IN_THE_PROCESS].concat())]
    plant: Option<String>,
    /// What to log, as in RUST_LOG; another filter gives another run
    #[arg(long, default_value = case::LOG, conflicts_with = "many")]
    log: String,
    /// Write down whose turn it was when, and a digest of the addresses so far, to find out where two runs part
    #[arg(long, value_name = "FILE", conflicts_with = "many")]
    turns: Option<PathBuf>,
    /// This is the process that was made for a run
    #[arg(long, hide = true)]
    here: bool,
}

/// The time of the simulation and the host, before each line.
struct Stamp;

impl tracing_subscriber::fmt::time::FormatTime for Stamp {
    fn format_time(&self, line: &mut tracing_subscriber::fmt::format::Writer<'_>) -> std::fmt::Result {
        write!(line, "{:>12.6} {}", machine::now().as_secs_f64(), machine::here().0)
    }
}

/// The program.
///
/// # Errors
/// A seed fails, or the system does not let it run.
pub fn main() -> Result<()> {
    let Arguments { seed, seeds, until_failure, jobs, only, no_faults, hours, chance, plant, log, turns, here } =
        Arguments::parse();
    let case = Case { seed, only: only.or(no_faults.then(Vec::new)), hours, chance, plant };
    if here {
        return simulate(&case, &log);
    }
    if !machine::fix_addresses() {
        println!("this system does not fix addresses: two runs of a seed may differ");
    }
    if seeds.is_some() || until_failure {
        return Hunt { first: case, seeds, until_failure }.run(jobs);
    }
    let status = case.run(std::process::id() as usize, Told::Aloud { log: &log, turns: turns.as_deref() })?;
    std::process::exit(status.code().with_context(|| format!("seed {seed} has ended with {status}"))?)
}

fn simulate(case: &Case, log: &str) -> Result<()> {
    let (plan, seed) = (case.plan()?, case.seed);
    let turns = File::options().write(true).open(case::TURNS).ok();
    machine::begin(seed ^ case.chance << 32, case.hours.unwrap_or(0.0), plan.clocks.len(), turns);
    std::fs::create_dir("removed")?;
    tracing_subscriber::fmt().with_env_filter(log).with_timer(Stamp).with_ansi(false).init();
    if let Some(error) = &case.plant {
        fail::cfg(error, "return").map_err(anyhow::Error::msg)?;
    }
    fail_at_a_panic(seed);
    println!("{plan:#?}");
    let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
    end(seed, &runtime.block_on(run::run(&plan)))
}

/// A runtime catches the panic of a task, and whoever has started the task may never ask how it ended.
fn fail_at_a_panic(seed: u64) {
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        print(panic);
        let panic = panic.to_string().replace('\n', " ");
        end(seed, &Err(anyhow::anyhow!("a thread of host {} {panic}", machine::here().0)))
    }));
}

/// Says in the last line what a run came to. What still runs is not waited for.
fn end(seed: u64, outcome: &Result<Report>) -> ! {
    let seconds = machine::now().as_secs_f64();
    println!("the digest of its addresses is {:016x}", machine::addresses());
    match outcome {
        Ok(Report { requests, grants, terms }) => println!(
            "seed {seed} is fine after {seconds:.3} s: {requests} requests, {grants} grants of a lock, {terms} terms"
        ),
        Err(error) => println!("seed {seed} fails after {seconds:.3} s: {error:#}"),
    }
    std::process::exit(i32::from(outcome.is_err()))
}
