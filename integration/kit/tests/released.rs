//! The comparison with the previous release accepts exactly the listed breaks.

use quorate_testkit::released::compare;

const BREAKS: &str = r#"
[old-flag]
reason = "It had no effect."
cli = ["--old"]

[old-field]
reason = "No client read it."
protocols = ["--kept"]
"#;

fn compare_cli(offered: &[&str]) -> Result<(), String> {
    let offered = offered.iter().map(|line| (*line).to_owned()).collect();
    compare("cli", "--kept\n--old\n", &offered, BREAKS).map_err(|error| error.to_string())
}

#[test]
fn additions_and_listed_breaks_pass() {
    assert_eq!(compare_cli(&["--kept", "--new"]), Ok(()));
}

#[test]
fn break_that_is_not_listed_for_the_interface_fails() {
    let error = compare_cli(&["--new"]).unwrap_err();

    assert!(error.ends_with(r#"no longer offered: "--kept""#), "{error}");
}

#[test]
fn stale_entry_fails() {
    let error = compare_cli(&["--kept", "--old"]).unwrap_err();

    assert!(error.ends_with(r#"listed, but not a break: "--old""#), "{error}");
}
