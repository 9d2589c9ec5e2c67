//! All that decides a run, and the process in which it takes place.
//!
//! Libraries take addresses for random, and addresses depend on all that a process has read before. So that process begins the same
//! whoever asks for it: without an environment, with its arguments in one form, and in a directory whose path has one length.

use std::{
    fs::File,
    os::unix::{fs::symlink, process::CommandExt},
    path::{self, Path},
    process::{Command, ExitStatus, Stdio},
};

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use crate::{machine, plan::Plan};

/// What is logged unless somebody says otherwise. Logging takes part in a run: with another filter it is another one.
pub(crate) const LOG: &str = "info,openraft=error";

/// If a run finds this file in its directory, it writes its turns down there.
pub(crate) const TURNS: &str = "turns";

const PATH_BYTES: usize = 240;

/// One thread runs at a time, so one arena is enough; and memory that is kept need not be zeroed again by the kernel.
const ALLOCATOR: &str =
    "glibc.malloc.arena_max=1:glibc.malloc.mmap_threshold=33554432:glibc.malloc.trim_threshold=1073741824";

/// One run.
#[derive(Clone, Debug)]
pub(crate) struct Case {
    pub(crate) seed: u64,
    /// The numbers of the faults that happen, if not all do.
    pub(crate) only: Option<Vec<usize>>,
    /// So many hours that it is spread over.
    pub(crate) hours: Option<f64>,
    pub(crate) chance: u64,
    /// An error that is planted in the members.
    pub(crate) plant: Option<String>,
}

/// Where a run tells what happens.
pub(crate) enum Told<'a> {
    /// On standard output, with this filter; and its turns in a file.
    Aloud { log: &'a str, turns: Option<&'a Path> },
    /// In this file.
    In(File),
}

impl Case {
    /// Fails if it names a fault that the seed does not have.
    pub(crate) fn plan(&self) -> Result<Plan> {
        let mut plan = Plan::new(self.seed);
        if let Some(only) = &self.only {
            let count = plan.faults.len();
            ensure!(only.iter().all(|nth| *nth < count), "this seed has {count} faults, numbered from 0");
            let mut nth = 0..;
            plan.faults.retain(|_| only.contains(&nth.next().expect("it has no end")));
        }
        if let Some(hours) = self.hours {
            plan.stretch(hours);
        }
        Ok(plan)
    }

    /// The numbers of the faults that happen, in order.
    pub(crate) fn faults(&self) -> Vec<usize> {
        let happens = |nth: &usize| self.only.as_ref().is_none_or(|only| only.contains(nth));
        (0..Plan::new(self.seed).faults.len()).filter(happens).collect()
    }

    /// What asks for it on the command line.
    pub(crate) fn arguments(&self) -> Vec<String> {
        let mut arguments = vec!["--seed".to_owned(), self.seed.to_string()];
        let mut add = |flag: &str, value: Option<String>| {
            arguments.extend(value.into_iter().flat_map(|value| [flag.to_owned(), value]));
        };
        add("--hours", self.hours.map(|hours| hours.to_string()));
        add("--chance", (self.chance != 0).then(|| self.chance.to_string()));
        add("--plant", self.plant.clone());
        match self.faults().as_slice() {
            [] => arguments.push("--no-faults".to_owned()),
            faults => add("--only", Some(faults.iter().map(ToString::to_string).collect::<Vec<_>>().join(","))),
        }
        arguments
    }

    /// Runs it. It and the calling thread stay on the processor of `job`: turns change faster on one.
    pub(crate) fn run(&self, job: usize, told: Told<'_>) -> Result<ExitStatus> {
        self.plan()?;
        let dir = directory()?;
        let mut command = Command::new("/proc/self/exe");
        command.arg0("sim").arg("--here").args(self.arguments()).current_dir(&dir).stdin(Stdio::null());
        command.env_clear().envs([("GLIBC_TUNABLES", ALLOCATOR), ("RUST_BACKTRACE", "1"), ("RUST_LIB_BACKTRACE", "0")]);
        match told {
            Told::Aloud { log, turns } => {
                command.args(["--log", log]);
                if let Some(turns) = turns {
                    File::create(turns).with_context(|| format!("making {}", turns.display()))?;
                    symlink(path::absolute(turns)?, dir.path().join(TURNS))?;
                }
            }
            Told::In(file) => _ = command.args(["--log", LOG]).stdout(file.try_clone()?).stderr(file),
        }
        machine::stay_on(job);
        let status = command.status();
        dir.close()?;
        Ok(status?)
    }
}

fn directory() -> Result<TempDir> {
    let temporary = std::env::temp_dir().canonicalize().context("finding the directory for temporary files")?;
    let width = PATH_BYTES.saturating_sub(temporary.as_os_str().len());
    let made = TempDir::with_prefix_in(format!("{:_<width$}", "quorate-sim"), &temporary);
    made.with_context(|| format!("making a directory in {}", temporary.display()))
}
