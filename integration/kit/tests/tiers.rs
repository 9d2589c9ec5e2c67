//! No test is left out of both tiers by mistake. `.ci/integration` finds the targets with `test = false` automatically.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::Value;

/// How the reason of an ignored test may start. `integration/README.md` says what runs each kind.
const REASONS: [&str; 5] = ["second tier: ", "slow", "scripts/released", "measures", "run as a child process"];

/// The directories and files whose slow tests `.ci/slow` runs.
const SLOW_SOURCES: [&str; 7] = [
    "integration/sim/tests/",
    "integration/tests/ensemble/",
    "recipes/starter/tests/startup/differential/",
    "recipes/tests/config/history/limits.rs",
    "recipes/tests/locks/long_queues.rs",
    "sidecar/cli/tests/",
    "sidecar/gateway/tests/",
];

/// The directories whose tests can start members in their own process. Those of the command line run its binary.
const SIMULATED_SOURCES: [&str; 6] =
    ["recipes", "sdk/src", "sdk/tests", "sidecar/gateway", "sidecar/src", "sidecar/tests"];

#[test]
fn async_tests_are_simulated_or_say_why_not() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    for (file, line) in SIMULATED_SOURCES.iter().flat_map(|directory| lines(&root.join(directory))) {
        let uses_the_real_clock = line.starts_with("#[tokio::test") && !line.contains("start_paused");
        assert!(!uses_the_real_clock, "{file:?}: replace {line} with #[quorate_testkit::test]; see CONTRIBUTING.md");
    }
}

#[test]
fn libraries_without_a_unit_target_contain_no_tests() {
    for target in targets().iter().filter(|target| target["kind"][0] == "lib") {
        for (file, line) in lines(source(target).parent().unwrap()) {
            let is_test =
                ["#[test]", "#[tokio::test", "#[quorate_testkit::test"].iter().any(|start| line.starts_with(start));
            assert!(target["test"] == true || !is_test, "a test in {file:?} never runs: move it to the crate's tests/");
        }
    }
}

#[test]
fn every_ignored_test_says_what_runs_it() {
    for target in targets().iter().filter(|target| target["test"] == true || target["kind"][0] == "test") {
        for (file, line) in lines(source(target).parent().unwrap()) {
            let Some(rest) = line.strip_prefix("#[ignore") else { continue };
            let reason = rest.trim_start_matches([' ', '=', '"']);
            assert!(REASONS.iter().any(|known| reason.starts_with(known)), "{file:?}: use one of {REASONS:?}: {line}");
            let is_slow_source = SLOW_SOURCES.iter().any(|source| file.to_string_lossy().contains(source));
            assert!(is_slow_source || !reason.starts_with("slow"), "{file:?}: add the test to .ci/slow: {line}");
        }
    }
}

#[test]
fn first_tier_builds_only_the_library_of_the_integration_crate() {
    let packages = packages();
    let package = packages.iter().find(|package| package["name"] == "quorate-integration").unwrap();

    for target in package["targets"].as_array().unwrap() {
        let is_built = target["test"] == true || target["doctest"] == true || target["kind"][0] == "example";
        assert!(!is_built, "{} makes the first tier compile the dependencies of the second", target["name"]);
    }
}

fn packages() -> Vec<Value> {
    let output = Command::new(env!("CARGO")).args(["metadata", "--no-deps", "--format-version=1"]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let metadata: Value = serde_json::from_slice(&output.stdout).unwrap();
    metadata["packages"].as_array().unwrap().clone()
}

fn targets() -> Vec<Value> {
    packages().iter().flat_map(|package| package["targets"].as_array().unwrap().clone()).collect()
}

fn source(target: &Value) -> &Path {
    Path::new(target["src_path"].as_str().unwrap())
}

/// The trimmed lines of the Rust files below `directory`.
fn lines(directory: &Path) -> Vec<(PathBuf, String)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(lines(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path).unwrap();
            found.extend(text.lines().map(|line| (path.clone(), line.trim().to_owned())));
        }
    }
    found
}
