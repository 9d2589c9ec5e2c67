//! Distinguishes keys that relaxed binding treats as one, so that an edit of one does not silently replace the other.

use std::collections::BTreeSet;

use super::{
    ConfigError,
    key::{Key, spell, without_brackets},
    nodes::{Context, KeyIndex},
    plan::Values,
};

/// What the spellings of the keys in an edit imply.
#[derive(Default)]
pub(super) struct Spellings {
    /// The first two spellings of one key that the edit changes in different ways.
    collision: Option<(String, String)>,
    /// The keys that are removed in one spelling, and then set in another.
    replaced: BTreeSet<Key>,
}

impl Spellings {
    /// Adds a change. Unless it `overrides` earlier ones, it must agree with a change of another spelling of its key.
    pub(super) fn insert(&mut self, changes: &mut Values, written: String, value: Option<String>, overrides: bool) {
        let key = Key::parse(&written);
        if let Some((earlier, earlier_value)) = changes.get(&key).filter(|(earlier, _)| !is_same(earlier, &written)) {
            if earlier_value.is_none() && value.is_some() {
                self.replaced.insert(key.clone());
            } else if is_distinct(earlier, &written) || (!overrides && *earlier_value != value) {
                self.collision.get_or_insert_with(|| (written.clone(), earlier.clone()));
            }
        }
        changes.insert(key, (written, value));
    }

    /// The stored keys whose nodes are replaced to change their spelling. With `all`, no other spelling is kept.
    ///
    /// # Errors
    /// Returns an error if two changes collide, or if one would hit a stored key that has another meaning.
    pub(super) fn renamed(
        &self,
        context: &Context,
        index: &KeyIndex<'_>,
        changes: &Values,
        all: bool,
    ) -> Result<BTreeSet<Key>, ConfigError> {
        if let Some((key, other)) = self.collision.clone() {
            return Err(ConfigError::Collision { key, other });
        }
        let mut renamed = BTreeSet::new();
        for (key, (written, value)) in changes {
            let Some((stored, _)) = index.get(key).and_then(|nodes| context.setting(nodes)) else { continue };
            if value.is_some() && (all || self.replaced.contains(key)) && !is_same(&stored, written) {
                renamed.insert(key.clone());
            } else if is_distinct(&stored, written) {
                return Err(ConfigError::Collision { key: written.clone(), other: stored });
            }
        }
        Ok(renamed)
    }
}

/// Whether two spellings of a key give the same names in a map.
pub(super) fn is_same(one: &str, other: &str) -> bool {
    one == other || names(one, str::to_owned) == names(other, str::to_owned)
}

/// Whether two spellings of a key cannot be meant as the same name, like `-1` and `1`, or `1-2` and `12`.
fn is_distinct(one: &str, other: &str) -> bool {
    one != other && names(one, meaning) != names(other, meaning)
}

fn names(written: &str, convert: fn(&str) -> String) -> Vec<String> {
    spell(written).iter().map(|(_, name)| convert(without_brackets(name))).collect()
}

/// A name in lower case, with only the hyphens and underscores that do not separate words: at its start, or between
/// digits.
pub(super) fn meaning(name: &str) -> String {
    let is_kept = |(at, c): &(usize, char)| {
        let is_digit = |c: char| c.is_ascii_digit();
        !matches!(c, '-' | '_') || *at == 0 || (name[..*at].ends_with(is_digit) && name[at + 1..].starts_with(is_digit))
    };
    name.char_indices().filter(is_kept).flat_map(|(_, c)| c.to_lowercase()).collect()
}
