//! Runs many seeds, each in a process of its own, and finds out which faults it takes to make one fail.

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
    time::Instant,
};

use anyhow::{Context, Result, bail};

use crate::plan::Plan;

/// Many seeds.
pub(crate) struct Hunt {
    pub(crate) first: u64,
    /// How many at most.
    pub(crate) seeds: Option<u64>,
    pub(crate) until_failure: bool,
    /// So many hours that each is spread over.
    pub(crate) hours: Option<f64>,
    pub(crate) chance: u64,
    /// An error that is planted in the members.
    pub(crate) plant: Option<String>,
}

/// What seeds came to.
#[derive(Default)]
struct Total {
    seeds: u64,
    seconds: f64,
    elections: f64,
    failed: Vec<u64>,
}

impl Hunt {
    /// Runs all, and tells which failed and why.
    pub(crate) fn run(&self, jobs: Option<usize>) -> Result<()> {
        let dir = std::env::temp_dir().join(format!("quorate-hunt-{}", std::process::id()));
        fs::create_dir_all(&dir)?;
        let outcome = self.run_in(&dir, jobs);
        fs::remove_dir_all(&dir)?;
        outcome
    }

    fn run_in(&self, dir: &Path, jobs: Option<usize>) -> Result<()> {
        let (next, stop, total) = (AtomicU64::new(self.first), AtomicBool::new(false), Mutex::<Total>::default());
        let until = self.seeds.map_or(u64::MAX, |seeds| self.first.saturating_add(seeds));
        let jobs = jobs.or_else(|| thread::available_parallelism().ok().map(usize::from)).unwrap_or(1);
        let begun = Instant::now();
        let work = |job| {
            while !stop.load(Ordering::Relaxed) {
                let seed = next.fetch_add(1, Ordering::Relaxed);
                if seed >= until {
                    return;
                }
                let ended = self.run_one(seed, None, dir, job);
                let mut total = total.lock().expect("nothing panics with it");
                total.seeds += 1;
                match ended {
                    Ok(Fine { seconds, terms }) => {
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
        let Total { seeds, seconds, elections, failed } = total.into_inner().expect("nothing panics with it");
        let (hours, took) = (seconds / 3600.0, begun.elapsed());
        println!(
            "{seeds} seeds with {hours:.1} hours and {elections} elections in {took:.0?}: {} failed",
            failed.len()
        );
        let Some(seed) = failed.iter().min() else { return Ok(()) };
        let faults = self.shrink(*seed, dir);
        println!("seed {seed} fails with these faults alone: {}", self.arguments(*seed, Some(&faults)).join(" "));
        let mut plan = Plan::new(*seed);
        if let Some(hours) = self.hours {
            plan.stretch(hours);
        }
        for fault in faults {
            println!("  {}", plan.faults[fault]);
        }
        bail!("these seeds fail: {failed:?}")
    }

    /// Leaves out one fault after the other, as long as the seed still fails.
    fn shrink(&self, seed: u64, dir: &Path) -> Vec<usize> {
        let mut faults: Vec<usize> = (0..Plan::new(seed).faults.len()).collect();
        let mut nth = 0;
        while nth < faults.len() {
            let mut fewer = faults.clone();
            fewer.remove(nth);
            if self.run_one(seed, Some(&fewer), dir, 0).is_err() { faults = fewer } else { nth += 1 }
        }
        faults
    }

    /// What runs one seed as this hunt does.
    fn arguments(&self, seed: u64, only: Option<&[usize]>) -> Vec<String> {
        let mut arguments = vec!["--seed".to_owned(), seed.to_string()];
        let mut add = |flag: &str, value: Option<String>| {
            arguments.extend(value.into_iter().flat_map(|value| [flag.to_owned(), value]));
        };
        add("--hours", self.hours.map(|hours| hours.to_string()));
        add("--chance", (self.chance != 0).then(|| self.chance.to_string()));
        add("--plant", self.plant.clone());
        match only {
            None => {}
            Some([]) => arguments.push("--no-faults".to_owned()),
            Some(only) => add("--only", Some(only.iter().map(ToString::to_string).collect::<Vec<_>>().join(","))),
        }
        arguments
    }

    /// Runs one seed. An error is the last line that it printed.
    fn run_one(&self, seed: u64, only: Option<&[usize]>, dir: &Path, job: usize) -> Result<Fine> {
        let dir = dir.join(job.to_string());
        fs::create_dir_all(&dir)?;
        let log = dir.join("log");
        let mut command = Command::new(std::env::current_exe()?);
        command.args(self.arguments(seed, only)).args(["--processor", &job.to_string()]).env("TMPDIR", &dir);
        let output = fs::File::create(&log)?;
        let status = command.stdout(output.try_clone()?).stderr(output).stdin(Stdio::null()).status()?;
        let told = last_line(&log)?;
        fs::remove_dir_all(&dir)?;
        if status.success() {
            return Fine::of(&told).with_context(|| format!("seed {seed} says {told:?}"));
        }
        bail!("{told} (seed {seed}, {status})")
    }
}

/// What a run says of itself that came to its end.
struct Fine {
    seconds: f64,
    terms: f64,
}

impl Fine {
    /// From its last line, which begins with the seed and the seconds and ends with the terms.
    fn of(told: &str) -> Option<Self> {
        let numbers = told.split(|char: char| !char.is_ascii_digit() && char != '.');
        let numbers: Vec<f64> = numbers.filter_map(|number| number.parse().ok()).collect();
        Some(Self { seconds: *numbers.get(1)?, terms: *numbers.last()? })
    }
}

fn last_line(log: &Path) -> Result<String> {
    let text = fs::read(log).context("reading what a run has printed")?;
    Ok(String::from_utf8_lossy(&text).lines().last().unwrap_or_default().to_owned())
}
