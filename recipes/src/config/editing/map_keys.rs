//! The two things that a map loses in a context: its order, and the difference between keys such as `-1` and `1`.

use std::collections::{BTreeMap, BTreeSet};

use super::spelling::meaning;
use crate::config::{
    files::FileSetting,
    key::{Key, Part, append, spell, without_brackets},
};

/// The last words of names under which the order of entries usually matters.
const ORDERED: [&str; 12] = [
    "chain",
    "filters",
    "handlers",
    "interceptors",
    "map",
    "mappings",
    "order",
    "patterns",
    "routes",
    "rules",
    "stages",
    "steps",
];

/// The meanings that each key, or the beginning of one, has among a set of keys.
pub(super) struct Meanings(BTreeMap<Key, BTreeSet<String>>);

impl Meanings {
    pub(super) fn of<'a>(keys: impl Iterator<Item = &'a str>) -> Self {
        let mut meanings = BTreeMap::<Key, BTreeSet<String>>::new();
        for (prefix, name) in keys.flat_map(prefixes) {
            meanings.entry(prefix).or_default().insert(meaning(&name));
        }
        Self(meanings)
    }

    /// Puts a name such as `-1` in brackets if `1` or `[-1]` also occurs. Spring reads the integer keys of YAML that way.
    pub(super) fn disambiguate(&self, key: &str) -> Option<String> {
        let mut written = String::new();
        let mut is_changed = false;
        for (prefix, name) in prefixes(key) {
            let is_marked = !name.starts_with('[') && meaning(&name).contains(['-', '_']);
            let is_ambiguous = is_marked && self.0.get(&prefix).is_some_and(|meanings| meanings.len() > 1);
            written = append(&written, &if is_ambiguous { format!("[{name}]") } else { name });
            is_changed |= is_ambiguous;
        }
        is_changed.then_some(written)
    }
}

/// Each part of a key as it is written, with the relaxed key up to that part.
fn prefixes(key: &str) -> impl Iterator<Item = (Key, String)> + use<> {
    spell(key).into_iter().scan(Key::default(), |prefix, (_, name)| {
        prefix.parts.push(Part::name(without_brackets(&name)));
        Some((prefix.clone(), name))
    })
}

/// An entry of a mapping in a file.
#[derive(Default)]
struct MapEntry {
    position: usize,
    fields: BTreeSet<Part>,
    has_pattern: bool,
}

/// The maps that are not sorted by key, which is the order in which Spring and Rust read them from a context.
///
/// A file does not say whether a mapping is a map or a struct. It counts as a map if its name suggests an order, if
/// several entries have wildcards, or if all entries have the same fields and are not Spring's own settings.
pub(super) fn reordered(settings: &[FileSetting]) -> Vec<String> {
    let mut mappings = BTreeMap::<String, BTreeMap<String, MapEntry>>::new();
    for (position, setting) in settings.iter().enumerate() {
        let parts = spell(&setting.key);
        let mut parent = String::new();
        for (depth, (part, name)) in parts.iter().enumerate() {
            if depth > 0 && matches!(part, Part::Name(_)) {
                let entry = mappings.entry(parent.clone()).or_default().entry(name.clone());
                let entry = entry.or_insert(MapEntry { position, ..MapEntry::default() });
                entry.fields.extend(parts.get(depth + 1).map(|(field, _)| field.clone()));
                entry.has_pattern |= name.contains('*') || (depth + 2 >= parts.len() && setting.value.contains("/*"));
            }
            parent = append(&parent, name);
        }
    }
    let is_reordered = |(name, entries): &(String, BTreeMap<String, MapEntry>)| {
        let mut fields = entries.values().map(|entry| &entry.fields);
        let is_uniform = fields.next().is_some_and(|first| {
            first.iter().any(|field| *field != Part::name("enabled")) && fields.all(|other| other == first)
        });
        let is_framework = ["spring", "management"].contains(&name.split('.').next().unwrap_or_default());
        let is_map = (is_uniform && !is_framework)
            || entries.values().filter(|entry| entry.has_pattern).count() > 1
            || ORDERED.iter().any(|word| name.to_lowercase().ends_with(word));
        is_map && !entries.values().is_sorted_by_key(|entry| entry.position)
    };
    mappings.into_iter().filter(is_reordered).map(|(name, _)| name).collect()
}
