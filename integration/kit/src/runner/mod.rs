//! Runs the tests that have the attribute [`test`](crate::test).
//!
//! A test runs on the simulated machine (`integration/sim/machine`), whose time advances only when all threads are
//! blocked. A slow or paused host therefore cannot change its result, and waiting for a timeout costs no real time.
//! The machine takes over a whole process, so each test runs in a child process of its own.
//!
//! | Variable | Effect |
//! |---|---|
//! | `QUORATE_TEST_SEED=7` | Selects the order of threads, the latencies and all random numbers. Default: 1. |
//! | `QUORATE_TEST_CLOCK=real` | Runs the tests in real time, as they do where the machine is not supported |

use std::{
    env,
    pin::Pin,
    process::{ExitCode, Termination},
};

use tokio::runtime::Builder;

mod child;

const SEED_VARIABLE: &str = "QUORATE_TEST_SEED";
const CLOCK_VARIABLE: &str = "QUORATE_TEST_CLOCK";

/// The platforms for which `Cargo.toml` builds the machine.
const IS_SUPPORTED: bool =
    cfg!(all(target_os = "linux", target_env = "gnu", any(target_arch = "x86_64", target_arch = "aarch64")));

/// A test and the arguments of its attribute.
#[derive(Debug)]
#[must_use]
pub struct Test {
    /// The name by which the test harness selects it.
    name: String,
    needs_real_time: bool,
    worker_threads: Option<usize>,
}

impl Test {
    /// The test `function` in `module`, whose path starts with the crate.
    pub fn new(module: &str, function: &str) -> Self {
        let path: Vec<&str> = module.split("::").skip(1).chain([function]).collect();
        Self { name: path.join("::"), needs_real_time: false, worker_threads: None }
    }

    /// Runs the test on the real kernel and clock. The reason says what the simulated machine lacks.
    pub fn real_time(mut self, reason: &str) -> Self {
        assert!(!reason.is_empty(), "say why {} needs real time", self.name);
        self.needs_real_time = true;
        self
    }

    /// Gives an async test a multi-threaded runtime. By default, its tasks run on the thread of the test.
    pub fn worker_threads(mut self, threads: usize) -> Self {
        self.worker_threads = Some(threads);
        self
    }

    /// Runs a synchronous test.
    pub fn run<T: Termination>(self, test: fn() -> T) -> ExitCode {
        self.dispatch(&|| test().report())
    }

    /// Runs an async test. It is boxed, so that the runtime's code is not compiled again for each test.
    pub fn run_async<T: Termination>(self, test: fn() -> Pin<Box<dyn Future<Output = T>>>) -> ExitCode {
        self.dispatch(&|| {
            self.runtime().enable_all().build().expect("a runtime can be built").block_on(test()).report()
        })
    }

    fn runtime(&self) -> Builder {
        let Some(threads) = self.worker_threads else { return Builder::new_current_thread() };
        let mut builder = Builder::new_multi_thread();
        builder.worker_threads(threads);
        builder
    }

    fn dispatch(&self, test: &dyn Fn() -> ExitCode) -> ExitCode {
        if child::is_this_process() {
            child::run_here(test)
        } else if self.needs_real_time || !is_simulation_enabled() {
            test()
        } else {
            self.simulate()
        }
    }

    fn simulate(&self) -> ExitCode {
        let seed = seed();
        let Err(error) = child::run(&self.name, seed) else { return ExitCode::SUCCESS };
        eprintln!("{error:#}");
        eprintln!(
            "to repeat this run: {SEED_VARIABLE}={seed} cargo test --workspace --tests -- --include-ignored --exact {}",
            self.name
        );
        eprintln!("to run the test in real time, set {CLOCK_VARIABLE}=real");
        ExitCode::FAILURE
    }
}

/// Whether tests run on the simulated machine unless they ask for real time.
fn is_simulation_enabled() -> bool {
    match env::var_os(CLOCK_VARIABLE).filter(|clock| !clock.is_empty()) {
        None => IS_SUPPORTED,
        Some(clock) if clock == "real" => false,
        Some(clock) => panic!("invalid value {clock:?} for {CLOCK_VARIABLE}: expected `real`"),
    }
}

fn seed() -> u64 {
    let Some(seed) = env::var_os(SEED_VARIABLE).filter(|seed| !seed.is_empty()) else { return 1 };
    let parsed = seed.to_str().and_then(|seed| seed.parse().ok());
    parsed.unwrap_or_else(|| panic!("invalid value {seed:?} for {SEED_VARIABLE}: expected an unsigned integer"))
}
