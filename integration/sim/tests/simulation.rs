//! Runs the simulation through its command line.

#![cfg(target_os = "linux")]

use std::{
    path::PathBuf,
    process::{Command, Output},
    sync::LazyLock,
};

use quorate_integration::process::example;
use quorate_sim::injected::IN_THE_PRODUCT;

static SIM: LazyLock<PathBuf> = LazyLock::new(|| example("sim").expect("the simulation can be built"));

fn simulate(arguments: &[&str]) -> Output {
    Command::new(&*SIM).args(arguments).output().expect("the simulation can be started")
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
#[ignore = "second tier: needs fixed addresses"]
fn a_seed_produces_the_same_log_in_any_environment() {
    let elsewhere = tempfile::tempdir().unwrap();
    let mut other = Command::new(&*SIM);
    other.args(["--log=debug", "--chance", "0", "--seed=3", "--turns"]).arg(elsewhere.path().join("turns"));
    other.env("TMPDIR", elsewhere.path()).env("QUORATE_TOKEN", "inherited from the shell");

    let runs = [simulate(&["--seed", "3", "--log", "debug"]), other.output().unwrap()].map(|output| {
        let text = text(&output);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{:?} {errors}", text.lines().last());
        text
    });

    let is_randomized = runs[0].contains("cannot disable address space randomization");
    assert!(!is_randomized, "this test needs a system that can disable address space randomization");
    let lines = runs[0].lines().count();
    assert!(lines > 1_000, "{lines} lines");
    // Two runs that have diverged can log the same lines for a long time, but their digests differ.
    assert!(runs[0].contains("digest of heap addresses: "));
    // Report the first difference instead of both logs.
    let differs = runs[0].lines().zip(runs[1].lines()).find(|(one, other)| one != other);
    assert_eq!(differs, None);
    assert_eq!(lines, runs[1].lines().count());
}

#[test]
fn one_seed_violates_no_guarantee() {
    let output = simulate(&["--seeds", "1"]);

    assert!(output.status.success(), "{}", text(&output));
}

#[test]
#[ignore = "second tier: long"]
fn twenty_two_more_seeds_violate_no_guarantee() {
    let output = simulate(&["--seed", "2", "--seeds", "22"]);

    assert!(output.status.success(), "{}", text(&output));
}

#[test]
#[ignore = "slow: .ci/slow simulation"]
fn a_hundred_seeds_violate_no_guarantee_and_cover_every_event() {
    let output = simulate(&["--seeds", "100"]);

    assert!(output.status.success(), "{}", text(&output));
    // Only four of these seeds hand over, which is too few for this event. The test of early handovers requires it.
    let text = text(&output).replace(" in 0 seeds: an early handover coincided with a rejected release", "");
    assert!(!text.contains(" in 0 seeds"), "an event no longer occurs: {text}");
}

/// Covers long-lived sessions and long outages.
#[test]
#[ignore = "second tier: long"]
fn a_tenth_of_an_hour_violates_no_guarantee() {
    let output = simulate(&["--seed", "11", "--hours", "0.1"]);

    assert!(output.status.success(), "{}", text(&output));
}

#[test]
#[ignore = "second tier: long"]
fn a_full_tree_violates_no_guarantee() {
    let output = simulate(&["--seed", "13", "--scenario", "memory"]);

    assert!(output.status.success(), "{}", text(&output));
}

#[test]
#[ignore = "second tier: long"]
fn crash_detection_violates_no_guarantee_unless_a_closed_connection_counts_as_an_exit() {
    let bug = "closed-connection-ends-the-session";

    let correct = simulate(&["--seed", "42"]);
    // Most seeds reveal the bug, but any change to the schedule can change which ones.
    let injected = simulate(&["--scenario", "crash", "--until-failure", "--seeds", "8", "--inject", bug]);

    assert!(correct.status.success(), "{}", text(&correct));
    assert!(text(&injected).contains("a running holder had a lease"), "{}", text(&injected));
}

#[test]
#[ignore = "slow: .ci/slow simulation"]
fn lost_disks_start_no_ensemble_and_repeat_no_token_unless_a_former_rule_applies() {
    let correct = simulate(&["--seeds", "12", "--scenario", "losses"]);
    assert!(correct.status.success(), "{}", text(&correct));

    for (bug, verdict) in
        [("bootstrap-on-silence", "that no operator has created"), ("trust-the-stored-zxid", " after Some(")]
    {
        let injected = simulate(&["--scenario", "losses", "--until-failure", "--seeds", "8", "--inject", bug]);
        assert!(text(&injected).contains(verdict), "{}", text(&injected));
    }
}

#[test]
#[ignore = "second tier: long"]
fn http_locks_survive_restarts() {
    let output = simulate(&["--seed", "23", "--scenario", "http-restart"]);

    assert!(output.status.success(), "{}", text(&output));
}

#[test]
#[ignore = "second tier: long"]
fn slow_and_hung_disks_lose_no_lock() {
    let output = simulate(&["--seeds", "4", "--scenario", "disks"]);

    assert!(output.status.success(), "{}", text(&output));
}

#[test]
#[ignore = "second tier: long"]
fn slow_links_hung_proxies_and_renewed_tokens_cost_nothing_unless_a_former_rule_applies() {
    for (seed, bug, verdict) in [
        ("9", "leave-a-slow-link", "left its server during a transfer"),
        ("4", "abandon-slow-moves", "did not adopt its renewed token"),
        ("1", "keep-hung-replication", "client pinned-2"),
    ] {
        let arguments = ["--scenario", "links", "--seed", seed, "--inject", bug];

        let correct = simulate(&arguments[..4]);
        let injected = simulate(&arguments);

        assert!(correct.status.success(), "{}", text(&correct));
        assert!(text(&injected).lines().last().is_some_and(|line| line.contains(verdict)), "{}", text(&injected));
    }
}

#[test]
#[ignore = "slow: .ci/slow simulation"]
fn early_handovers_violate_no_guarantee_and_coincide_with_every_event() {
    let output = simulate(&["--seeds", "12", "--scenario", "handover"]);

    let text = text(&output);
    assert!(output.status.success(), "{text}");
    for event in ["an eviction", "a rejected release", "a reconnect", "a leader change", "a waiter of another session"]
    {
        let message = format!("seeds: an early handover coincided with {event}");
        assert!(text.contains(&message) && !text.contains(&format!(" in 0 {message}")), "{event}: {text}");
    }
}

#[test]
#[ignore = "second tier: long"]
fn an_early_handover_violates_no_guarantee_unless_it_overtakes_a_waiter() {
    let arguments = ["--seed", "46", "--inject", "hand-over-past-a-waiter"];

    let correct = simulate(&arguments[..2]);
    let injected = simulate(&arguments);

    assert!(correct.status.success(), "{}", text(&correct));
    assert!(text(&correct).contains("a mutex was handed over early"), "{}", text(&correct));
    // The checks of order and of overlap can both reveal the bug, and their messages share these words.
    let verdict = text(&injected).lines().last().unwrap_or_default().to_owned();
    assert!(verdict.contains(" fails after ") && verdict.contains(" was granted "), "{verdict}");
}

#[test]
#[ignore = "slow: .ci/slow simulation"]
fn a_mutex_passes_between_the_layouts_when_the_feature_level_rises() {
    // These seeds start at the previous release's level, and raise it during the faults.
    let outputs = ["1", "3", "8", "10"].map(|seed| simulate(&["--seed", seed, "--scenario", "handover"]));

    for output in &outputs {
        assert!(output.status.success(), "{}", text(output));
    }
    assert!(outputs.iter().any(|output| text(output).contains("a mutex passed between the two layouts")));
}

/// The member has not stored its vote for its successor.
#[test]
#[ignore = "second tier: long"]
fn a_leader_with_a_hung_disk_rejoins_after_it_is_killed() {
    let output = simulate(&["--seed", "60", "--scenario", "disks"]);

    assert!(output.status.success(), "{}", text(&output));
}

#[test]
#[ignore = "second tier: long"]
fn a_member_that_resends_its_first_proposal_on_slow_disks_accepts_writes() {
    let output = simulate(&["--seed", "33", "--scenario", "disks"]);

    assert!(output.status.success(), "{}", text(&output));
    assert!(text(&output).contains("moving the pending proposals to a new stream"), "{}", text(&output));
}

#[test]
fn a_vote_that_is_not_durable_fails_the_seed() {
    let output = simulate(&["--seed", "60", "--scenario", "disks", "--inject", "vote-before-sync"]);

    assert!(text(&output).contains("granted a vote that is not on its disk"), "{}", text(&output));
}

#[test]
#[ignore = "slow: .ci/slow simulation"]
fn a_member_that_exits_without_a_fault_fails_the_seed() {
    let output = simulate(&["--seed", "1", "--no-faults", "--plant", "end-without-a-fault"]);

    assert!(!output.status.success());
    assert!(text(&output).contains("no fault explains it"), "{}", text(&output));
}

#[test]
#[ignore = "slow: .ci/slow simulation"]
fn a_panic_in_a_task_fails_the_seed_and_the_printed_arguments_reproduce_it() {
    let hunt = simulate(&["--seeds", "1", "--hours", "0.5", "--chance", "2", "--inject", "panic-in-a-task"]);

    let line = "--seed 1 --hours 0.5 --chance 2 --inject panic-in-a-task --no-faults";
    assert!(text(&hunt).contains(&format!("alone: {line}\n")), "{}", text(&hunt));
    for output in [hunt, simulate(&line.split(' ').collect::<Vec<_>>())] {
        assert!(!output.status.success());
        assert!(text(&output).contains("panicked at"), "{}", text(&output));
    }
}

#[test]
fn flags_for_a_single_seed_are_rejected_with_many_seeds() {
    for flag in ["--only=0", "--no-faults", "--log=debug", "--turns=file"] {
        assert_eq!(simulate(&["--seeds", "1", flag]).status.code(), Some(2), "{flag}");
    }
}

#[test]
fn an_unknown_bug_name_is_rejected() {
    assert_eq!(simulate(&["--inject", "aply-twice"]).status.code(), Some(2));
}

#[test]
#[ignore = "slow"]
fn injected_bugs_are_found() {
    for bug in IN_THE_PRODUCT {
        let seeds = match bug {
            "abandon-slow-connections"
            | "close-streams-at-a-rejection"
            | "heartbeat-waits-behind-writes"
            | "revive-a-forgotten-stream" => "200",
            _ => "500",
        };
        let mut arguments = vec!["--until-failure", "--seeds", seeds, "--inject", bug];
        // These show in only a few runs of one scenario, which 500 seeds of all scenarios can miss.
        match bug {
            "ignore-the-session-lease" => arguments.extend(["--scenario", "http-lock"]),
            "bootstrap-on-silence" | "resume-after-lost-changes" | "trust-one-clock" | "trust-the-stored-zxid" => {
                arguments.extend(["--scenario", "losses"])
            }
            "join-during-the-lease-wait" => arguments.extend(["--scenario", "recovery"]),
            "abandon-slow-moves" | "keep-hung-replication" | "leave-a-slow-link" => {
                arguments.extend(["--scenario", "links"])
            }
            _ => {}
        }
        let output = simulate(&arguments);
        println!("== {bug}\n{}", text(&output));

        assert!(!output.status.success(), "{bug} was not found");
        // A check must have failed, not the limit of CPU time.
        let verdict = |line: &str| line.starts_with("and then prints: seed ") && line.contains(" fails after ");
        assert!(text(&output).lines().any(verdict), "{}", text(&output));
    }
}
