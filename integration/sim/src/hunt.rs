//! Runs many seeds, each in its own process, and shrinks the first failure to the faults that it needs.

use std::{
    io::{Read, Seek},
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
    time::Instant,
};

use anyhow::{Context, Result, bail};

use crate::case::{Case, Output};

/// A search over consecutive seeds.
pub(crate) struct Hunt {
    /// The other runs differ from this one only in their seeds.
    pub(crate) first: Case,
    /// The maximum number of seeds.
    pub(crate) seeds: Option<u64>,
    pub(crate) until_failure: bool,
}

/// Log messages whose frequency is reported, so that a test notices when the simulation stops exercising something.
const EVENTS: [&str; 22] = [
    "all disks return to an earlier state",
    "disks are lost",
    "moving the pending proposals to a new stream",
    "fault begins fault=AddressMoved",
    "an early handover coincided with a rejected release",
    "sending snapshot peer",
    "sending snapshot to observer",
    "putting back an old copy of a disk",
    "flipped a bit",
    "stalled one connection",
    "requested a membership change",
    "members of the abandoned ensemble restart",
    "finished the upgrade under load",
    "a job run started",
    "an operator deleted the node of a lock holder",
    "the operator evicted a contender",
    "the operator rolled back action=Policy",
    "a mutex was handed over early",
    "an early handover coincided with an eviction",
    "an early handover coincided with a reconnect",
    "an early handover coincided with a leader change",
    "an early handover coincided with a waiter of another session",
];

/// The results of all seeds.
#[derive(Default)]
struct Total {
    seeds: u64,
    seconds: f64,
    elections: f64,
    /// The number of seeds in which each of [`EVENTS`] occurred.
    events: [u64; EVENTS.len()],
    failed: Vec<u64>,
}

impl Hunt {
    /// Runs the seeds and prints each failure.
    pub(crate) fn run(&self, jobs: Option<usize>) -> Result<()> {
        let next = AtomicU64::new(self.first.seed);
        let stop = AtomicBool::new(false);
        let total = Mutex::<Total>::default();
        let until = self.seeds.map_or(u64::MAX, |seeds| self.first.seed.saturating_add(seeds));
        let jobs = jobs.or_else(|| thread::available_parallelism().ok().map(usize::from)).unwrap_or(1);
        let started = Instant::now();
        let work = |job| {
            while !stop.load(Ordering::Relaxed) {
                let seed = next.fetch_add(1, Ordering::Relaxed);
                if seed >= until {
                    return;
                }
                let result = run(&Case { seed, ..self.first.clone() }, job);
                let mut total = total.lock().expect("no holder of the lock panics");
                total.seeds += 1;
                match result {
                    Ok(Passed { seconds, terms, events }) => {
                        total.events.iter_mut().zip(events).for_each(|(total, happened)| *total += u64::from(happened));
                        total.seconds += seconds;
                        total.elections += terms;
                    }
                    Err(error) => {
                        println!("{error:#}");
                        total.failed.push(seed);
                        stop.store(self.until_failure, Ordering::Relaxed);
                    }
                }
            }
        };
        thread::scope(|scope| {
            let work = &work;
            for job in 0..jobs {
                scope.spawn(move || work(job));
            }
        });
        let Total { seeds, seconds, elections, events, failed } =
            total.into_inner().expect("no holder of the lock panics");
        let hours = seconds / 3600.0;
        let took = started.elapsed();
        println!(
            "{seeds} seeds with {hours:.1} hours and {elections} elections in {took:.0?}: {} failed",
            failed.len()
        );
        for (event, seeds) in EVENTS.iter().zip(events) {
            println!("  in {seeds} seeds: {event}");
        }
        let Some(seed) = failed.iter().min() else { return Ok(()) };
        let case = shrink(Case { seed: *seed, ..self.first.clone() });
        println!("seed {seed} fails with these faults alone: {}", case.arguments().join(" "));
        for fault in case.plan()?.faults {
            println!("  {fault}");
        }
        if let Err(error) = run(&case, 0) {
            println!("and then prints: {error:#}");
        }
        bail!("these seeds fail: {failed:?}")
    }
}

/// Removes faults one by one while the run still fails. The remaining faults may cause a different failure.
fn shrink(mut case: Case) -> Case {
    loop {
        let before = case.faults();
        for left_out in &before {
            let only = Some(case.faults().into_iter().filter(|nth| nth != left_out).collect());
            let fewer = Case { only, ..case.clone() };
            if run(&fewer, 0).is_err() {
                case = fewer;
            }
        }
        if case.faults() == before {
            return case;
        }
    }
}

/// The error of a failed run is the last line of its output.
fn run(case: &Case, job: usize) -> Result<Passed> {
    let mut log = tempfile::tempfile()?;
    let mut text = Vec::new();
    let seed = case.seed;
    let status = case.run(job, Output::File(log.try_clone()?))?;
    log.rewind().and_then(|()| log.read_to_end(&mut text)).context("failed to read the output of a run")?;
    let text = String::from_utf8_lossy(&text);
    let last_line = text.lines().last().unwrap_or_default();
    if status.success() {
        return Passed::of(last_line, &text)
            .with_context(|| format!("cannot parse the result of seed {seed}: {last_line:?}"));
    }
    bail!("{last_line} (seed {seed}, {status})")
}

/// The statistics of a run that passed.
struct Passed {
    seconds: f64,
    terms: f64,
    events: [bool; EVENTS.len()],
}

impl Passed {
    /// Parses the last line, which starts with the seed and the seconds and ends with the terms.
    fn of(last_line: &str, log: &str) -> Option<Self> {
        let numbers = last_line.split(|char: char| !char.is_ascii_digit() && char != '.');
        let numbers: Vec<f64> = numbers.filter_map(|number| number.parse().ok()).collect();
        Some(Self {
            seconds: *numbers.get(1)?,
            terms: *numbers.last()?,
            events: EVENTS.map(|event| log.contains(event)),
        })
    }
}
