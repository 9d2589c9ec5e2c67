//! The limits and variables that a process inherits. They apply to a whole process, so each test starts a child.

use std::{env, process::Command};

use quorate_starter::{Boot, Result, Service, Starter, testing::TestService};
use quorate_testkit::{process::run, timeouts};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::runtime::Runtime;

/// Returns the output of the child.
fn run_child(test: &str, variables: impl IntoIterator<Item = (String, String)>) -> String {
    let mut child = Command::new(env::current_exe().unwrap());
    let finished = run(child.args(["--exact", "--ignored", "--nocapture", test]).env_clear().envs(variables));
    assert!(finished.out.contains(" 1 passed"), "{finished:?}");
    finished.err
}

async fn empty(boot: Boot) -> Result<Service> {
    Ok(boot.service(()))
}

#[quorate_testkit::test(real_time = "starts a child process")]
fn test_kit_raises_the_open_file_limit() {
    run_child("machine::child_with_few_files", []);
}

#[quorate_testkit::test(real_time = "is a child process")]
#[ignore = "run as a child process by another test"]
async fn child_with_few_files() -> Result<()> {
    let few = Rlimit { current: Some(8), ..getrlimit(Resource::Nofile) };
    setrlimit(Resource::Nofile, few)?;
    let ensemble = timeouts::ensemble(1).start().await?;

    setrlimit(Resource::Nofile, few)?;
    TestService::builder().endpoint(ensemble.endpoints()).set("spring.application.name", "shop").start(empty).await?;
    Ok(())
}

#[quorate_testkit::test(real_time = "starts a child process")]
fn unrelated_variable_costs_few_allocations() {
    let allocations = |count: u64| -> u64 {
        let variables = (0..count).map(|n| (format!("TOOL{n}_HOME"), "x".to_owned()));
        run_child("machine::child_that_counts_allocations", variables).trim().parse().unwrap()
    };

    let per_variable = (allocations(100) - allocations(0)) / 100;

    assert!(per_variable < 500, "{per_variable}");
}

#[test]
#[ignore = "run as a child process by another test"]
fn child_that_counts_allocations() {
    let runtime = Runtime::new().unwrap();
    let counted = allocation_counter::measure(|| {
        // The start fails once it has loaded and checked the local settings.
        let error = runtime.block_on(Starter::new().run(empty)).unwrap_err();
        assert!(error.to_string().contains("spring.application.name is not set"), "{error}");
    });
    eprintln!("{}", counted.count_total);
}
