//! The attribute `test` runs a test on the simulated machine, and reports each kind of failure.

use std::{
    env,
    process::Command,
    sync::Mutex,
    thread,
    time::{Duration, Instant},
};

use quorate_testkit::process::{Finished, ignored_test, run};

/// Runs one of the ignored tests below, as the test harness would.
fn run_test(name: &str, variables: &[(&str, &str)]) -> Finished {
    let mut command = ignored_test(env::current_exe().unwrap(), &format!("runner::{name}"));
    run(command.envs(variables.iter().copied()))
}

#[track_caller]
fn assert_fails(test: &Finished, message: &str) {
    assert_eq!(test.code, Some(101), "{test:?}");
    assert!(test.out.contains(message) || test.err.contains(message), "{test:?}");
}

#[test]
fn waiting_takes_no_real_time() {
    let test = run_test("sleeps_for_a_day", &[]);

    assert!(test.out.contains("1 passed"), "{test:?}");
}

#[test]
fn seed_determines_the_order_of_threads() {
    let order = |variables| {
        let test = run_test("prints_the_order_of_threads", variables);
        test.out.lines().find_map(|line| line.split_once("order: ")).expect("the test prints it").1.to_owned()
    };

    assert_eq!(order(&[]), order(&[("QUORATE_TEST_SEED", "1")]));
    assert_ne!(order(&[]), order(&[("QUORATE_TEST_SEED", "2")]));
}

#[test]
fn failure_prints_its_cause_and_how_to_repeat_it() {
    for name in ["panics_on_purpose", "returns_an_error_on_purpose"] {
        let test = run_test(name, &[("QUORATE_TEST_SEED", "7")]);

        assert_fails(&test, "the expected failure");
        assert_fails(&test, "QUORATE_TEST_SEED=7 cargo test --workspace --tests -- ");
        assert_fails(&test, &format!("--exact runner::{name}\n"));
    }
}

#[test]
fn early_exit_does_not_count_as_a_success() {
    assert_fails(&run_test("exits_with_code_zero", &[]), "exited before the test had finished");
}

#[test]
fn only_a_test_in_real_time_can_start_a_process() {
    assert_fails(&run_test("starts_a_real_process", &[]), "cannot start a child process");

    let test = run_test("starts_a_real_process", &[("QUORATE_TEST_CLOCK", "real")]);
    assert!(test.out.contains("1 passed"), "{test:?}");
}

#[test]
fn invalid_variables_are_rejected() {
    for name in ["QUORATE_TEST_SEED", "QUORATE_TEST_CLOCK"] {
        assert_fails(&run_test("sleeps_for_a_day", &[(name, "soon")]), &format!("invalid value \"soon\" for {name}"));
    }
}

#[quorate_testkit::test]
#[ignore = "run as a child process by another test"]
async fn sleeps_for_a_day() {
    let day = Duration::from_secs(86_400);
    let started = Instant::now();

    tokio::time::sleep(day).await;

    assert!(started.elapsed() >= day);
}

#[quorate_testkit::test]
#[ignore = "run as a child process by another test"]
fn prints_the_order_of_threads() {
    let order = &Mutex::new(Vec::new());
    thread::scope(|scope| {
        for number in 0..20 {
            scope.spawn(move || order.lock().unwrap().push(number));
        }
    });
    println!("order: {:?}", order.lock().unwrap());
}

#[quorate_testkit::test(worker_threads = 2)]
#[ignore = "run as a child process by another test"]
async fn panics_on_purpose() {
    panic!("the expected failure");
}

#[quorate_testkit::test]
#[ignore = "run as a child process by another test"]
async fn returns_an_error_on_purpose() -> anyhow::Result<()> {
    anyhow::bail!("the expected failure")
}

#[quorate_testkit::test]
#[ignore = "run as a child process by another test"]
fn exits_with_code_zero() {
    std::process::exit(0);
}

#[quorate_testkit::test]
#[ignore = "run as a child process by another test"]
fn starts_a_real_process() {
    assert!(Command::new("/bin/sh").args(["-c", ":"]).status().unwrap().success());
}
