//! The difference between two access policies, for the audit log.

use std::collections::BTreeSet;

const LINES_MAX: usize = 100;

/// Returns the removed values with `-` and the added values with `+`, each after its rule and key.
pub(super) fn between(before: &str, after: &str) -> Vec<String> {
    let (before, after) = (lines(before), lines(after));
    let removed = before.difference(&after).map(|line| format!("- {:.500}", without_secret(line)));
    let mut changes: Vec<_> =
        removed.chain(after.difference(&before).map(|line| format!("+ {:.500}", without_secret(line)))).collect();
    if changes.len() > LINES_MAX {
        let omitted = changes.split_off(LINES_MAX).len();
        changes.push(format!("and {omitted} more lines"));
    }
    changes
}

/// Cuts the hash off a digest identity, and a token that was pasted in place of its name.
fn without_secret(line: &str) -> &str {
    let hash = line.find("digest:").and_then(|at| Some(at + 7 + line[at + 7..].find(':')?));
    &line[..hash.into_iter().chain(line.find("qrt_")).min().unwrap_or(line.len())]
}

/// One line for each value, whatever the layout of the text.
fn lines(policy: &str) -> BTreeSet<String> {
    fn add(lines: &mut BTreeSet<String>, key: &str, value: &toml::Value) {
        match value {
            toml::Value::Table(table) => table.iter().for_each(|(name, one)| add(lines, &format!("{key}.{name}"), one)),
            toml::Value::Array(values) => values.iter().for_each(|one| add(lines, key, one)),
            value => _ = lines.insert(format!("{} {}", &key[1..], value.as_str().unwrap_or(value.type_str()))),
        }
    }
    let mut lines = BTreeSet::new();
    add(&mut lines, "", &toml::Value::Table(toml::from_str(policy).unwrap_or_default()));
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changed_grants_are_listed() {
        let before = "mode = 'trial'\n[web]\nwho = ['token:web']\nwrite = ['/a', '/b']";
        let after = "mode = 'on'\n[web] # shop\nwho = ['token:web', 'digest:ann:c2VjcmV0']\nwrite = [\n'/b',\n]";

        assert_eq!(between(before, after), ["- mode trial", "- web.write /a", "+ mode on", "+ web.who digest:ann"]);
        let secrets =
            between("[a]\nwho = ['digest:ann:old']", "[a]\nwho = ['digest:ann:n:ew', 'token:qrt_web_secret']");
        assert_eq!(secrets, ["- a.who digest:ann", "+ a.who digest:ann", "+ a.who token:"]);
    }
}
