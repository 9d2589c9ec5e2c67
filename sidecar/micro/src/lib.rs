//! Microbenchmarks that measure the instructions and the time per operation.
//!
//! Instruction counts barely vary between runs, so they reveal regressions even on a busy machine. To count them, the
//! program runs itself again under valgrind (callgrind). The reported time is the best of many short rounds. Without
//! valgrind, the program prints a warning and measures only time.
//!
//! This crate is not part of a release. To put load on an ensemble, use `quorate bench`.
//!
//! The output compares each case with its result in `sidecar/micro/baseline`, and prints a `GREW` line if the
//! instruction count grew by more than 5%. `QUORATE_MICRO_RECORD=<directory>` appends the results to `<suite>.csv` in
//! that directory. `QUORATE_MICRO_ONLY=<words>` selects the cases whose names contain one of the comma-separated words.

mod count;
mod history;

use std::{
    env,
    time::{Duration, Instant},
};

use count::Counter;
use history::History;

/// A case runs at least `ROUNDS_MIN` rounds, and continues until it reaches `ROUNDS_MAX` or `ROUNDS_TIME`.
const ROUNDS_MIN: u32 = 5;
const ROUNDS_MAX: u32 = 200;
const ROUNDS_TIME: Duration = Duration::from_millis(300);

/// The highest acceptable ratio of a case's instruction count to its last recorded count.
const GROWTH_MAX: f64 = 1.05;

/// The prefix of a line that reports a regression. `.ci/micro` collects these lines.
const GREW: &str = "*** GREW: ";

/// The measured cases of one suite, in the order in which they are run.
pub struct Suite {
    name: &'static str,
    only: Vec<String>,
    mode: Mode,
    measured: Vec<Measured>,
}

enum Mode {
    Time,
    /// The process runs under valgrind, and measures each case once.
    Count,
}

/// What one operation of a case costs.
#[derive(Clone, Debug, PartialEq)]
struct Measured {
    case: String,
    instructions: Option<f64>,
    ns: f64,
}

impl Measured {
    /// Describes the regression if the instruction count grew beyond the limit.
    fn growth_over(&self, before: &Self) -> Option<String> {
        let then = before.instructions?;
        let now = self.instructions?;
        (now > then * GROWTH_MAX).then(|| {
            format!("{then:.0} instructions when last recorded, {now:.0} now ({})", change(Some(then), Some(now)))
        })
    }
}

/// One round of a case.
pub struct Round {
    counted: bool,
    took: Option<(u64, Duration)>,
}

/// Runs the cases of a suite and prints the results.
pub fn suite(name: &'static str, cases: impl FnOnce(&mut Suite)) {
    let only = env::var("QUORATE_MICRO_ONLY").unwrap_or_default();
    let only = only.split(',').map(str::trim).filter(|word| !word.is_empty()).map(str::to_owned).collect();
    let mode = if count::is_counted() { Mode::Count } else { Mode::Time };
    let mut suite = Suite { name, only, mode, measured: Vec::new() };
    cases(&mut suite);
    if matches!(suite.mode, Mode::Count) {
        return;
    }
    match Counter::run() {
        Ok(counted) => suite.take_counts(&counted),
        Err(why) => println!("\n*** {name}: INSTRUCTIONS ARE NOT COUNTED, and timings alone are unreliable: {why}\n"),
    }
    suite.report();
}

impl Suite {
    /// Runs a case. `round` is called repeatedly, and must do its setup and then measure exactly once.
    pub fn case(&mut self, name: &str, mut round: impl FnMut(&mut Round)) {
        if !self.only.is_empty() && !self.only.iter().any(|word| name.contains(word)) {
            return;
        }
        let mut run = |counted| {
            let mut one = Round { counted, took: None };
            round(&mut one);
            one.took.expect("a round measures")
        };
        // A warm-up round absorbs one-time costs, such as growing tables and allocating memory.
        run(false);
        if matches!(self.mode, Mode::Count) {
            let (operations, _) = run(true);
            count::say(name, operations);
            return;
        }
        let started = Instant::now();
        let mut best_ns = f64::INFINITY;
        let mut rounds = 0;
        while rounds < ROUNDS_MIN || (rounds < ROUNDS_MAX && started.elapsed() < ROUNDS_TIME) {
            let (operations, took) = run(false);
            best_ns = best_ns.min(took.as_nanos() as f64 / operations as f64);
            rounds += 1;
        }
        self.measured.push(Measured { case: name.to_owned(), instructions: None, ns: best_ns });
    }

    fn take_counts(&mut self, counted: &[(String, f64)]) {
        for measured in &mut self.measured {
            measured.instructions =
                counted.iter().find(|(case, _)| *case == measured.case).map(|(_, instructions)| *instructions);
        }
    }

    fn report(&self) {
        let history = History::read(self.name);
        println!("{:<44} {:>14} {:>9} {:>12} {:>9}", self.name, "instructions", "before", "ns", "before");
        for measured in &self.measured {
            let before = history.last(&measured.case);
            println!(
                "{:<44} {:>14} {:>9} {:>12.1} {:>9}",
                measured.case,
                measured.instructions.map_or_else(|| "-".to_owned(), |count| format!("{count:.0}")),
                change(before.and_then(|before| before.instructions), measured.instructions),
                measured.ns,
                change(before.map(|before| before.ns), Some(measured.ns)),
            );
        }
        for measured in &self.measured {
            if let Some(growth) = history.last(&measured.case).and_then(|before| measured.growth_over(before)) {
                println!("{GREW}{}: {}: {growth}", self.name, measured.case);
            }
        }
        if let Some(directory) = env::var_os("QUORATE_MICRO_RECORD") {
            history::append(directory.as_ref(), self.name, &self.measured).expect("the history can be written");
        }
    }
}

impl Round {
    /// Measures `body`, which performs `operations` operations.
    pub fn measure<T>(&mut self, operations: u64, body: impl FnOnce() -> T) -> T {
        assert!(self.took.is_none(), "a round measures once");
        let mut body = Some(body);
        let mut result = None;
        let mut act = || result = body.take().map(|body| body());
        let started = Instant::now();
        if self.counted {
            count::quorate_counted(&mut act);
        } else {
            act();
        }
        self.took = Some((operations, started.elapsed()));
        result.expect("it was just run")
    }
}

fn change(before: Option<f64>, now: Option<f64>) -> String {
    match (before, now) {
        (Some(before), Some(now)) if before > 0.0 => format!("{:+.1} %", (now / before - 1.0) * 100.0),
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measured(instructions: Option<f64>) -> Measured {
        Measured { case: "a".into(), instructions, ns: 1.0 }
    }

    #[test]
    fn only_instruction_growth_above_five_percent_is_reported() {
        let before = measured(Some(1000.0));

        let told = measured(Some(1060.0)).growth_over(&before);

        assert_eq!(told.as_deref(), Some("1000 instructions when last recorded, 1060 now (+6.0 %)"));
        for now in [Some(1050.0), Some(10.0), None] {
            assert_eq!(measured(now).growth_over(&before), None);
        }
        assert_eq!(measured(Some(1.0)).growth_over(&measured(None)), None);
    }
}
