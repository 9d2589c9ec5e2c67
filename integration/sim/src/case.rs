//! The parameters of a run, and the child process that executes it.
//!
//! Some libraries use memory addresses as a source of randomness, and addresses depend on everything that a process has read. The child
//! therefore always starts the same way: with a fixed environment, normalized arguments, and a working directory of fixed path length.

use std::{
    fs::File,
    os::unix::{fs::symlink, process::CommandExt},
    path::{self, Path},
    process::{Command, ExitStatus, Stdio},
};

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use tempfile::TempDir;

use crate::{machine, plan::Plan, scenario::Scenario};

/// The default log filter. Logging allocates and reads the clock, so a different filter produces a different run.
pub(crate) const LOG: &str = "info,openraft=error";

/// A run records its thread switches in this file, if the file exists in its directory.
pub(crate) const TURNS: &str = "turns";

const PATH_BYTES: usize = 240;

/// One arena is enough because one thread runs at a time. Retaining freed memory saves the kernel from zeroing it again.
const ALLOCATOR: &str =
    "glibc.malloc.arena_max=1:glibc.malloc.mmap_threshold=33554432:glibc.malloc.trim_threshold=1073741824";

#[derive(Clone, Debug)]
pub(crate) struct Case {
    pub(crate) seed: u64,
    /// Overrides the scenario of the seed.
    pub(crate) scenario: Option<Scenario>,
    /// The numbers of the faults to keep, or `None` for all.
    pub(crate) only: Option<Vec<usize>>,
    /// The simulated duration of a stretched run.
    pub(crate) hours: Option<f64>,
    pub(crate) chance: u64,
    /// The injected bug.
    pub(crate) inject: Option<String>,
}

/// Where a run writes its log.
pub(crate) enum Output<'a> {
    /// To standard output with this filter. Thread switches go to `turns`.
    Terminal { log: &'a str, turns: Option<&'a Path> },
    /// To this file with the default filter.
    File(File),
}

impl Case {
    fn full_plan(&self) -> Plan {
        let scenario = if self.hours.is_some() { Some(Scenario::Mixed) } else { self.scenario };
        Plan::new(self.seed, scenario.unwrap_or_else(|| Scenario::of(self.seed)))
    }

    /// Fails if `only` names a fault that the plan does not have.
    pub(crate) fn plan(&self) -> Result<Plan> {
        let mut plan = self.full_plan();
        if let Some(only) = &self.only {
            let count = plan.faults.len();
            ensure!(only.iter().all(|nth| *nth < count), "this seed has {count} faults, numbered from 0");
            let mut nth = 0..;
            plan.faults.retain(|_| only.contains(&nth.next().expect("the range is unbounded")));
        }
        if let Some(hours) = self.hours {
            plan.stretch(hours);
        }
        Ok(plan)
    }

    /// The numbers of the faults that are kept, in order.
    pub(crate) fn faults(&self) -> Vec<usize> {
        let happens = |nth: &usize| self.only.as_ref().is_none_or(|only| only.contains(nth));
        (0..self.full_plan().faults.len()).filter(happens).collect()
    }

    /// The command-line arguments that reproduce this run.
    pub(crate) fn arguments(&self) -> Vec<String> {
        let mut arguments = vec!["--seed".to_owned(), self.seed.to_string()];
        let mut add = |flag: &str, value: Option<String>| {
            arguments.extend(value.into_iter().flat_map(|value| [flag.to_owned(), value]));
        };
        let scenario = self.scenario.and_then(|scenario| scenario.to_possible_value());
        add("--scenario", scenario.map(|scenario| scenario.get_name().to_owned()));
        add("--hours", self.hours.map(|hours| hours.to_string()));
        add("--chance", (self.chance != 0).then(|| self.chance.to_string()));
        add("--inject", self.inject.clone());
        match self.faults().as_slice() {
            [] => arguments.push("--no-faults".to_owned()),
            faults => add("--only", Some(faults.iter().map(ToString::to_string).collect::<Vec<_>>().join(","))),
        }
        arguments
    }

    /// Runs the child process. It is pinned to the processor of `job`, because thread switches are faster on one processor.
    pub(crate) fn run(&self, job: usize, output: Output<'_>) -> Result<ExitStatus> {
        self.plan()?;
        let dir = directory()?;
        let mut command = Command::new("/proc/self/exe");
        command.arg0("sim").arg("--here").args(self.arguments()).current_dir(&dir).stdin(Stdio::null());
        command.env_clear().envs([("GLIBC_TUNABLES", ALLOCATOR), ("RUST_BACKTRACE", "1"), ("RUST_LIB_BACKTRACE", "0")]);
        match output {
            Output::Terminal { log, turns } => {
                command.args(["--log", log]);
                if let Some(turns) = turns {
                    File::create(turns).with_context(|| format!("failed to create {}", turns.display()))?;
                    symlink(path::absolute(turns)?, dir.path().join(TURNS))?;
                }
            }
            Output::File(file) => _ = command.args(["--log", LOG]).stdout(file.try_clone()?).stderr(file),
        }
        machine::stay_on(job);
        let status = command.status();
        dir.close()?;
        Ok(status?)
    }
}

fn directory() -> Result<TempDir> {
    let temporary = std::env::temp_dir().canonicalize().context("failed to find the temporary directory")?;
    let width = PATH_BYTES.saturating_sub(temporary.as_os_str().len());
    let made = TempDir::with_prefix_in(format!("{:_<width$}", "quorate-sim"), &temporary);
    made.with_context(|| format!("failed to create a directory in {}", temporary.display()))
}
