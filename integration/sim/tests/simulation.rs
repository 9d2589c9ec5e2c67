//! Runs the simulation as a maintainer does.

#![cfg(target_os = "linux")]

use std::process::{Command, Output};

use quorate_integration::process::example;
use quorate_sim::planted::IN_THE_PRODUCT;

fn simulate(arguments: &[&str]) -> Output {
    let mut command = Command::new(example("sim").expect("the simulation can be built"));
    command.args(arguments).output().expect("the simulation can be started")
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn a_seed_gives_the_same_run_line_by_line_however_it_is_asked_for() {
    let elsewhere = tempfile::tempdir().unwrap();
    let mut other = Command::new(example("sim").unwrap());
    other.args(["--log=debug", "--chance", "0", "--seed=7", "--turns"]).arg(elsewhere.path().join("turns"));
    other.env("TMPDIR", elsewhere.path()).env("QUORATE_TOKEN", "of somebody's shell");

    let runs = [simulate(&["--seed", "7", "--log", "debug"]), other.output().unwrap()].map(|output| {
        let (text, errors) = (text(&output), String::from_utf8_lossy(&output.stderr));
        assert!(output.status.success(), "{:?} {errors}", text.lines().last());
        text
    });

    if runs[0].contains("does not fix addresses") {
        println!("SKIPPED: this system does not fix addresses");
        return;
    }
    let lines = runs[0].lines().count();
    assert!(lines > 1_000, "{lines} lines");
    // Most lines are the same for a long time also in runs that have parted. This one is not.
    assert!(runs[0].contains("the digest of its addresses is "));
    // The first difference says more than two whole logs.
    let differs = runs[0].lines().zip(runs[1].lines()).find(|(one, other)| one != other);
    assert_eq!(differs, None);
    assert_eq!(lines, runs[1].lines().count());
}

#[test]
fn a_hundred_seeds_break_no_promise() {
    let output = simulate(&["--seeds", "100"]);

    assert!(output.status.success(), "{}", text(&output));
    assert!(!text(&output).contains(" in 0 seeds"), "something happens no more: {}", text(&output));
}

/// What long times bring is found too: sessions that are kept for long, and members that were away.
#[test]
fn a_tenth_of_an_hour_breaks_no_promise() {
    let output = simulate(&["--seed", "11", "--hours", "0.1"]);

    assert!(output.status.success(), "{}", text(&output));
}

#[test]
fn a_member_that_ends_without_a_fault_fails_the_seed() {
    let output = simulate(&["--seed", "1", "--no-faults", "--plant", "end-without-a-fault"]);

    assert!(!output.status.success());
    assert!(text(&output).contains("no fault explains it"), "{}", text(&output));
}

#[test]
fn a_panic_in_a_task_fails_the_seed_and_the_line_that_is_printed_repeats_it() {
    let hunt = simulate(&["--seeds", "1", "--hours", "0.5", "--chance", "2", "--plant", "panic-in-a-task"]);

    let line = "--seed 1 --hours 0.5 --chance 2 --plant panic-in-a-task --no-faults";
    assert!(text(&hunt).contains(&format!("alone: {line}\n")), "{}", text(&hunt));
    for output in [hunt, simulate(&line.split(' ').collect::<Vec<_>>())] {
        assert!(!output.status.success());
        assert!(text(&output).contains("panicked at"), "{}", text(&output));
    }
}

#[test]
fn what_concerns_one_seed_is_refused_with_many() {
    for flag in ["--only=0", "--no-faults", "--log=debug", "--turns=file"] {
        assert_eq!(simulate(&["--seeds", "1", flag]).status.code(), Some(2), "{flag}");
    }
}

#[test]
fn an_error_that_nobody_knows_cannot_be_planted() {
    assert_eq!(simulate(&["--plant", "aply-twice"]).status.code(), Some(2));
}

#[test]
#[ignore = "slow"]
fn planted_errors_are_found() {
    for error in IN_THE_PRODUCT {
        let output = simulate(&["--until-failure", "--seeds", "500", "--plant", error]);
        println!("== {error}\n{}", text(&output));

        assert!(!output.status.success(), "{error} is not noticed");
        // By a check, and not by the end of a run that took too long.
        let verdict = |line: &str| line.starts_with("and then says: seed ") && line.contains(" fails after ");
        assert!(text(&output).lines().any(verdict), "{}", text(&output));
    }
}
