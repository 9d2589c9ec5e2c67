//! Runs a whole ensemble, its clients and everything that can go wrong in one deterministic process.
//!
//! A seed decides all that happens: the same seed gives the same run, line by line.

#![cfg(target_os = "linux")]

use std::{
    fs::File,
    panic,
    path::{Path, PathBuf},
};

use anyhow::{Result, ensure};
use clap::{ArgGroup, Parser};
use tokio::runtime;

mod causes;
mod clients;
mod disks;
mod fault;
mod hunt;
mod machine;
mod members;
mod plan;
mod run;
mod trouble;

use crate::{hunt::Hunt, plan::Plan, run::Report};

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
    /// Plant an error in the members, to see that it is noticed (see sidecar/src/planted.rs)
    #[arg(long)]
    plant: Option<String>,
    /// What to log, as in RUST_LOG
    #[arg(long, default_value = "info,openraft=error", conflicts_with = "many")]
    log: String,
    /// Write down whose turn it was when, to find out where two runs part
    #[arg(long, value_name = "FILE", conflicts_with = "many")]
    turns: Option<PathBuf>,
    /// The processor to run on; any number will do
    #[arg(long, default_value_t = 0, hide = true)]
    processor: usize,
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
    let arguments = Arguments::parse();
    machine::fix_addresses()?;
    if arguments.seeds.is_some() || arguments.until_failure {
        let Arguments { seed: first, seeds, until_failure, hours, chance, plant, jobs, .. } = arguments;
        return Hunt { first, seeds, until_failure, hours, chance, plant }.run(jobs);
    }
    let mut plan = Plan::new(arguments.seed);
    if let Some(only) = arguments.only.or(arguments.no_faults.then(Vec::new)) {
        let count = plan.faults.len();
        ensure!(only.iter().all(|nth| *nth < count), "this seed has {count} faults, numbered from 0");
        let mut nth = 0..;
        plan.faults.retain(|_| only.contains(&nth.next().expect("it has no end")));
    }
    if let Some(hours) = arguments.hours {
        plan.stretch(hours);
    }
    let turns = arguments.turns.map(File::create).transpose()?;
    let dir = std::env::temp_dir().join(format!("quorate-sim-{}", std::process::id()));
    std::fs::create_dir_all(dir.join("removed"))?;
    std::env::set_current_dir(&dir)?;
    tracing_subscriber::fmt().with_env_filter(&arguments.log).with_timer(Stamp).with_ansi(false).init();

    if let Some(error) = arguments.plant {
        fail::cfg(error, "return").map_err(anyhow::Error::msg)?;
    }

    let hours = arguments.hours.unwrap_or(0.0);
    machine::begin(arguments.seed ^ arguments.chance << 32, hours, plan.clocks.len(), arguments.processor, turns);
    fail_at_a_panic(arguments.seed, dir.clone());
    println!("{plan:#?}");
    let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
    end(arguments.seed, &runtime.block_on(run::run(&plan)), &dir)
}

/// A runtime catches the panic of a task, and whoever has started the task may never ask how it ended.
fn fail_at_a_panic(seed: u64, dir: PathBuf) {
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        print(panic);
        let panic = panic.to_string().replace('\n', " ");
        end(seed, &Err(anyhow::anyhow!("a thread of host {} {panic}", machine::here().0)), &dir)
    }));
}

/// Says in the last line what a run came to. What still runs is not waited for.
fn end(seed: u64, outcome: &Result<Report>, dir: &Path) -> ! {
    let seconds = machine::now().as_secs_f64();
    if let Err(error) = std::fs::remove_dir_all(dir) {
        println!("{} is left behind: {error}", dir.display());
    }
    match outcome {
        Ok(Report { requests, grants, terms }) => println!(
            "seed {seed} is fine after {seconds:.3} s: {requests} requests, {grants} grants of a lock, {terms} terms"
        ),
        Err(error) => println!("seed {seed} fails after {seconds:.3} s: {error:#}"),
    }
    std::process::exit(i32::from(outcome.is_err()))
}
