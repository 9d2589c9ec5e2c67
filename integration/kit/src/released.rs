//! Compares an interface with its recording from the previous release, in `integration/released_api`.
//!
//! With `QUORATE_RECORD=1`, the recording is replaced instead.

use std::{collections::BTreeSet, env, fs, path::Path};

use anyhow::{Context, Result, ensure};
use toml::Table;

/// Checks that `offered` has each line of `INTERFACE.txt`, except for exactly those that `breaks.toml` lists.
pub fn check(interface: &str, offered: &BTreeSet<String>) -> Result<()> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../released_api");
    let recording = directory.join(format!("{interface}.txt"));
    if env::var_os("QUORATE_RECORD").is_some() {
        let lines: String = offered.iter().map(|line| format!("{line}\n")).collect();
        return fs::write(&recording, lines).with_context(|| format!("writing {}", recording.display()));
    }
    compare(interface, &read(&recording)?, offered, &read(&directory.join("breaks.toml"))?)
}

/// Like [`check`], with the contents of the two files.
pub fn compare(interface: &str, recording: &str, offered: &BTreeSet<String>, breaks: &str) -> Result<()> {
    let missing = recording.lines().filter(|line| !offered.contains(*line)).map(str::to_owned).collect();
    let listed = listed_lines(interface, breaks).context("invalid breaks.toml")?;

    let unlisted = describe_difference("no longer offered", &missing, &listed);
    let stale = describe_difference("listed, but not a break", &listed, &missing);
    ensure!(
        missing == listed,
        "the breaks differ from the key `{interface}` in integration/released_api/breaks.toml{unlisted}{stale}"
    );
    Ok(())
}

fn listed_lines(interface: &str, breaks: &str) -> Result<BTreeSet<String>> {
    let mut listed = BTreeSet::new();
    for entry in breaks.parse::<Table>()?.values() {
        if let Some(lines) = entry.get(interface) {
            listed.extend(lines.clone().try_into::<Vec<String>>()?);
        }
    }
    Ok(listed)
}

fn describe_difference(label: &str, lines: &BTreeSet<String>, without: &BTreeSet<String>) -> String {
    lines.difference(without).map(|line| format!("\n{label}: {line:?}")).collect()
}

fn read(file: &Path) -> Result<String> {
    fs::read_to_string(file).with_context(|| format!("reading {}", file.display()))
}
