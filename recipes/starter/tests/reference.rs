//! The manual's list of the starter's settings.

use keys::KEYS;

// The list is private, and its module depends on nothing else in the crate.
#[expect(dead_code, reason = "the test reads only the list")]
#[path = "../src/settings/keys.rs"]
mod keys;

#[test]
fn reference_lists_every_key_with_its_scope() {
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/starter-settings.md");
    let page = std::fs::read_to_string(page).unwrap();

    let rows = page.lines().filter(|line| line.starts_with("| `") && line.matches(" | ").count() == 3);
    let listed: Vec<_> = rows.map(|row| row.split(" | ").take(2).collect::<Vec<_>>().join(" | ")).collect();

    assert_eq!(listed, KEYS.iter().map(|(key, scope)| format!("| `{key}` | {scope:?}")).collect::<Vec<_>>());
}
