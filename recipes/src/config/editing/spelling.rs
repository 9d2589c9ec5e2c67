//! Distinguishes keys that relaxed binding treats as one, so that an edit of one does not silently replace the other.

use std::collections::{BTreeMap, BTreeSet};

use quorate::{Acl, Client, Error, Permissions};

use super::{change::Values, history::is_masked};
use crate::config::{
    ConfigError,
    key::{Key, spell, without_brackets},
    nodes::{Context, KeyIndex},
};
use crate::paths::join;

/// The ACLs of new nodes, by path.
pub(super) type Acls = BTreeMap<String, Vec<Acl>>;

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

/// The ACLs that the nodes of `renamed` keys take from the nodes that they replace.
///
/// # Errors
/// Returns an error if an ACL cannot be copied, because the new node would otherwise reveal its value.
pub(super) async fn kept_acls(
    client: &Client,
    context: &Context,
    index: &KeyIndex<'_>,
    changes: &Values,
    renamed: &BTreeSet<Key>,
) -> Result<Acls, ConfigError> {
    let mut acls = Acls::new();
    for key in renamed {
        let written = &changes[key].0;
        for (path, _) in &index[key] {
            let acl = match client.get_acl(path).await {
                // The transaction will report the conflict.
                Err(Error::NoNode { .. }) => continue,
                list => list?.acl,
            };
            if is_masked(&acl) {
                let reason =
                    "changing its spelling needs the ADMIN permission, to copy its ACL; use the stored spelling";
                return Err(ConfigError::Key { key: written.clone(), reason });
            }
            let kept = acls.entry(join(&context.path, written)).or_default();
            if kept.is_empty() || acl != [Acl::world(Permissions::ALL)] {
                *kept = acl;
            }
        }
    }
    Ok(acls)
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
/// digits, where both count as a hyphen.
pub(super) fn meaning(name: &str) -> String {
    let is_kept = |(at, c): &(usize, char)| {
        let is_digit = |c: char| c.is_ascii_digit();
        !matches!(c, '-' | '_') || *at == 0 || (name[..*at].ends_with(is_digit) && name[at + 1..].starts_with(is_digit))
    };
    let kept = name.char_indices().filter(is_kept).map(|(at, c)| if c == '_' && at > 0 { '-' } else { c });
    kept.flat_map(char::to_lowercase).collect()
}
