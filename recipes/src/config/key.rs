//! Keys with Spring's relaxed binding: `max-pool-size`, `maxPoolSize` and `MAX_POOL_SIZE` are the same key.

use std::{collections::BTreeSet, fmt};

/// Looking up a key and its ancestors takes quadratic time in its number of parts.
const PARTS_MAX: usize = 128;

/// One part of a key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Part {
    /// A list index: `[0]`.
    Index(usize),
    /// A name in lower case without hyphens and underscores. A name in brackets is kept as written.
    Name(String),
}

impl Part {
    pub(super) fn name(written: &str) -> Self {
        Self::Name(relaxed(written))
    }

    /// The list index that this part can stand for. Both `hosts[0]` and `hosts.0` name the first element of a list.
    pub(super) fn index(&self) -> Option<usize> {
        match self {
            Self::Index(index) => Some(*index),
            Self::Name(name) => name.parse().ok().filter(|index: &usize| index.to_string() == *name),
        }
    }
}

fn relaxed(written: &str) -> String {
    written.chars().filter(|c| !matches!(c, '-' | '_')).flat_map(char::to_lowercase).collect()
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Index(index) => write!(f, "[{index}]"),
            Self::Name(name) => f.write_str(name),
        }
    }
}

/// A normalized key. Its descendants sort directly after it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub(super) struct Key {
    pub(super) parts: Vec<Part>,
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.parts.iter().fold(String::new(), |key, part| append(&key, &part.to_string())))
    }
}

impl Key {
    /// Parses `db.hosts[0].max-size`, or `limits[bar.key]`, where the brackets keep a name intact. Never fails: an
    /// unclosed bracket is part of a name.
    pub(super) fn parse(written: &str) -> Self {
        Self { parts: spell(written).into_iter().map(|(part, _)| part).collect() }
    }

    pub(super) fn child(&self, part: Part) -> Self {
        let mut parts = self.parts.clone();
        parts.push(part);
        Self { parts }
    }

    pub(super) fn starts_with(&self, prefix: &Self) -> bool {
        self.parts.starts_with(&prefix.parts)
    }

    /// The key up to its first list index, if it has one.
    pub(super) fn list(&self) -> Option<Self> {
        let at = self.parts.iter().position(|part| matches!(part, Part::Index(_)))?;
        Some(Self { parts: self.parts[..at].to_vec() })
    }

    /// The list that the key belongs to, or else the key itself.
    pub(super) fn scope(&self) -> Self {
        self.list().unwrap_or_else(|| self.clone())
    }

    /// The key and its ancestors, including the empty key.
    pub(super) fn prefixes(&self) -> impl Iterator<Item = Self> {
        (0..=self.parts.len()).map(|len| Self { parts: self.parts[..len].to_vec() })
    }

    /// The key with its bracketed names normalized, if that changes it.
    pub(super) fn relaxed(&self) -> Option<Self> {
        let is_exact = |part: &Part| matches!(part, Part::Name(name) if relaxed(name) != *name);
        self.parts.iter().any(is_exact).then(|| {
            let relax = |part: &Part| match part {
                Part::Name(name) => Part::name(name),
                Part::Index(index) => Part::Index(*index),
            };
            Self { parts: self.parts.iter().map(relax).collect() }
        })
    }

    /// Only the letters and digits, for comparison with the name of an environment variable.
    pub(super) fn squeezed(&self) -> String {
        squeeze(&self.parts)
    }
}

/// Whether a key is a condition for the document that contains it, rather than a setting. Before Spring Boot 2.4,
/// `spring.profiles` had the role of `spring.config.activate.on-profile`.
pub(super) fn is_activation(key: &Key) -> bool {
    key.starts_with(&Key::parse("spring.config.activate")) || key.scope() == Key::parse("spring.profiles")
}

pub(super) fn is_too_deep(written: &str) -> bool {
    written.matches(['.', '[']).count() >= PARTS_MAX
}

/// The keys and their ancestors, each once. They are copied one at a time, because together they have quadratic size.
pub(super) fn with_ancestors(keys: &[Key]) -> impl Iterator<Item = Key> {
    let prefixes: BTreeSet<_> =
        keys.iter().flat_map(|key| (0..=key.parts.len()).map(move |len| &key.parts[..len])).collect();
    prefixes.into_iter().map(|parts| Key { parts: parts.to_vec() })
}

pub(super) fn squeeze(parts: &[Part]) -> String {
    let text = |part: &Part| match part {
        Part::Index(index) => index.to_string(),
        Part::Name(name) => name.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase).collect(),
    };
    parts.iter().map(text).collect()
}

/// Orders the spellings of one key. The canonical spelling `max-amount` has the highest rank.
pub(super) fn rank(written: &str) -> (bool, usize) {
    (!written.contains(|c: char| c == '_' || c.is_uppercase()), written.matches('-').count())
}

/// Appends a part, in its original spelling, to a written key.
pub(super) fn append(key: &str, part: &str) -> String {
    if key.is_empty() || part.starts_with('[') { format!("{key}{part}") } else { format!("{key}.{part}") }
}

/// The parts of a key, each with its original spelling, including brackets.
pub(super) fn spell(written: &str) -> Vec<(Part, String)> {
    let mut parts = Vec::new();
    if written.is_empty() {
        return parts;
    }
    let mut rest = written;
    loop {
        let is_end = |(at, c): &(usize, char)| *c == '.' || bracket(&rest[*at..]).is_some();
        let end = rest.char_indices().find(is_end).map_or(rest.len(), |(at, _)| at);
        let name = &rest[..end];
        rest = &rest[end..];
        if !name.is_empty() || bracket(rest).is_none() {
            parts.push((Part::name(name), name.to_owned()));
        }
        while let Some((content, behind)) = bracket(rest) {
            let part = content.parse().map_or_else(|_| Part::Name(content.to_owned()), Part::Index);
            parts.push((part, format!("[{content}]")));
            rest = behind;
        }
        if rest.is_empty() {
            return parts;
        }
        rest = rest.strip_prefix('.').unwrap_or(rest);
    }
}

/// Splits a leading `[content]` from the rest, if the brackets close a part of the key.
fn bracket(text: &str) -> Option<(&str, &str)> {
    let inside = text.strip_prefix('[')?;
    let (content, behind) = inside.split_at(inside.find(['[', ']'])?);
    let behind = behind.strip_prefix(']')?;
    let is_end = behind.is_empty() || behind.starts_with(['.', '[']);
    (!content.is_empty() && is_end).then_some((content, behind))
}

/// A part of a key as a map key, without brackets.
pub(super) fn without_brackets(written: &str) -> &str {
    bracket(written).map_or(written, |(content, _)| content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_ignore_case_dashes_and_underscores() {
        for written in ["db.maxPoolSize", "db.max-pool-size", "DB.MAX_POOL_SIZE", "db.maxpoolsize"] {
            assert_eq!(Key::parse(written), Key::parse("db.max-pool-size"), "{written}");
        }
        assert_ne!(Key::parse("db.max.pool.size"), Key::parse("db.max-pool-size"));
    }

    #[test]
    fn list_indexes_sort_numerically() {
        let key = Key::parse("hosts[10].ports[2]");

        assert_eq!(key.parts, [Part::name("hosts"), Part::Index(10), Part::name("ports"), Part::Index(2)]);
        assert!(Key::parse("hosts[2]") < Key::parse("hosts[10]"));
        assert_eq!(key.list(), Some(Key::parse("hosts")));
    }

    #[test]
    fn names_in_brackets_are_not_split_or_normalized() {
        let name = |name: &str| Part::Name(name.to_owned());

        assert_eq!(Key::parse("sizes[bar.key]").parts, [name("sizes"), name("bar.key")]);
        assert_eq!(Key::parse("a[X-Trace][0].b").parts, [name("a"), name("X-Trace"), Part::Index(0), name("b")]);
        assert_eq!(Key::parse("a[x]"), Key::parse("a.x"));
        assert_eq!(Key::parse("a[X-y]").relaxed(), Some(Key::parse("a.x-y")));
        assert_eq!(Key::parse("a.X-y").relaxed(), None);
        for written in ["a[", "a[]", "a[x", "a[x]y", "a]x["] {
            assert_eq!(Key::parse(written).parts, [Part::name(written)], "{written}");
        }
        assert_eq!(Key::parse("a[x][").parts, [name("a"), name("x"), name("[")]);
        assert_eq!(Key::parse("a[x.y").parts, [name("a[x"), name("y")]);
        assert_eq!(Key::parse("a..b.").parts, [name("a"), name(""), name("b"), name("")]);
        assert_eq!(Key::parse("[a.b].c").parts, [name("a.b"), name("c")]);
    }

    #[test]
    fn starts_with_compares_whole_key_segments() {
        assert!(Key::parse("db.pool.max").starts_with(&Key::parse("db.pool")));
        assert!(!Key::parse("db.pools").starts_with(&Key::parse("db.pool")));
        assert!(Key::parse("db").starts_with(&Key::default()));
        assert_eq!(Key::parse(""), Key::default());
    }
}
