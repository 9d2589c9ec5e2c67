//! The difference between two access policies, for the audit log.

use std::collections::BTreeSet;

const LINES_MAX: usize = 100;

/// Returns the removed values with `-` and the added values with `+`, each after its rule and key.
pub(super) fn between(before: &str, after: &str) -> Vec<String> {
    let (before, after) = (lines(before), lines(after));
    let removed = before.difference(&after).map(|line| format!("- {line:.500}"));
    let mut changes: Vec<_> = removed.chain(after.difference(&before).map(|line| format!("+ {line:.500}"))).collect();
    if changes.len() > LINES_MAX {
        let omitted = changes.split_off(LINES_MAX).len();
        changes.push(format!("and {omitted} more lines"));
    }
    changes
}

/// One line for each value, whatever the layout of the text. A digest identity is given without its password hash.
fn lines(policy: &str) -> BTreeSet<String> {
    fn add(lines: &mut BTreeSet<String>, key: &str, value: &toml::Value) {
        match value {
            toml::Value::Table(table) => table.iter().for_each(|(name, one)| add(lines, &format!("{key}.{name}"), one)),
            toml::Value::Array(values) => values.iter().for_each(|one| add(lines, key, one)),
            value => {
                let text = value.as_str().unwrap_or(value.type_str());
                let user = text.starts_with("digest:").then(|| text.rsplit_once(':')).flatten();
                lines.insert(format!("{} {}", &key[1..], user.map_or(text, |(user, _)| user)));
            }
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
    }
}
