//! Path validation and namespaces.

use std::sync::Arc;

use crate::error::{Error, Result};

/// The longest path that the client sends. The ensemble's limit may be lower.
const PATH_BYTES_MAX: usize = 64 * 1024;

/// The prefix of all paths of a client.
#[derive(Debug, Clone, Default)]
pub(crate) struct Namespace {
    /// `None` instead of an empty string, so that cloning a client without a namespace counts no references for it.
    prefix: Option<Arc<str>>,
}

impl Namespace {
    /// Returns a nested namespace. Accepts `orders`, `/orders` and `/teams/orders`.
    pub(crate) fn below(&self, name: &str) -> Result<Self> {
        let path = if name.starts_with('/') { name.to_owned() } else { format!("/{name}") };
        check(&path)?;
        if path == "/" {
            return Ok(self.clone());
        }
        Ok(Self { prefix: Some(format!("{}{path}", self.prefix()).into()) })
    }

    /// Validates a path and prepends the namespace. Without a namespace, an owned path is not copied.
    pub(crate) fn full(&self, path: impl AsRef<str> + Into<String>) -> Result<String> {
        check(path.as_ref())?;
        Ok(self.join(path))
    }

    /// Like [`Namespace::full`], for a sequential node, whose last segment may be empty.
    pub(crate) fn full_sequential(&self, path: impl AsRef<str> + Into<String>) -> Result<String> {
        match path.as_ref().strip_suffix('/') {
            Some("") | None => check(path.as_ref())?,
            Some(parent) => check(parent)?,
        }
        Ok(if path.as_ref() == "/" { format!("{}/", self.prefix()) } else { self.join(path) })
    }

    fn join(&self, path: impl AsRef<str> + Into<String>) -> String {
        match self.prefix() {
            "" => path.into(),
            prefix if path.as_ref() == "/" => prefix.to_owned(),
            prefix => [prefix, path.as_ref()].concat(),
        }
    }

    /// Removes the namespace from a path. A path outside the namespace is unchanged.
    pub(crate) fn strip<'a>(&self, full: &'a str) -> &'a str {
        match full.strip_prefix(self.prefix()) {
            Some("") => "/",
            Some(path) if path.starts_with('/') => path,
            _ => full,
        }
    }

    /// [`Namespace::strip`] without a copy where there is no namespace.
    pub(crate) fn strip_owned(&self, full: String) -> String {
        if self.prefix.is_none() { full } else { self.strip(&full).to_owned() }
    }

    pub(crate) fn prefix(&self) -> &str {
        self.prefix.as_deref().unwrap_or_default()
    }
}

/// The parent path, or `None` for the root.
pub(crate) fn parent(path: &str) -> Option<&str> {
    match path.rfind('/')? {
        0 if path.len() == 1 => None,
        0 => Some("/"),
        at => Some(&path[..at]),
    }
}

/// The last segment.
pub fn name(path: &str) -> &str {
    &path[path.rfind('/').map_or(0, |at| at + 1)..]
}

/// The path of a child.
pub fn join(parent: &str, name: &str) -> String {
    [if parent == "/" { "" } else { parent }, "/", name].concat()
}

/// Validates a path by ZooKeeper's rules.
pub fn check(path: &str) -> Result<()> {
    let refuse = |reason| Err(Error::InvalidPath { path: path.to_owned(), reason });
    if path == "/" {
        return Ok(());
    }
    if path.len() > PATH_BYTES_MAX {
        return refuse("it is longer than 64 KiB; shorten it");
    }
    let Some(rest) = path.strip_prefix('/') else { return refuse("it must start with a slash") };
    if may_have_invalid_segment(path) {
        for part in rest.split('/') {
            match part {
                "" => return refuse("it has an empty segment; remove the repeated or trailing slash"),
                "." | ".." => {
                    return refuse("the segments `.` and `..` are not allowed; write the absolute path without them");
                }
                _ => {}
            }
        }
    }
    // Fast path for printable ASCII, which is vectorized because it has no early exit.
    if path.bytes().fold(true, |all, byte| all & (0x20..0x7f).contains(&byte)) {
        return Ok(());
    }
    let illegal = |c: char| matches!(c, '\0'..='\u{1f}' | '\u{7f}'..='\u{9f}' | '\u{e000}'..='\u{f8ff}' | '\u{fff0}'..='\u{ffff}');
    if path.chars().any(illegal) {
        return refuse("it contains a control, private-use or reserved character; remove or encode it");
    }
    Ok(())
}

/// Whether a slash is last, or precedes a slash or a dot. This is vectorized, and much faster than splitting the path.
fn may_have_invalid_segment(path: &str) -> bool {
    let bytes = path.as_bytes();
    let pairs = bytes.iter().zip(&bytes[1..]);
    pairs.fold(path.ends_with('/'), |any, (before, byte)| any | ((*before == b'/') & matches!(byte, b'/' | b'.')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_checked_by_zookeepers_rules() {
        for path in ["/", "/a", "/a/b", "/a/.b", "/a/...", "/größe"] {
            assert!(check(path).is_ok(), "{path:?}");
        }
        for path in ["", "a", "//", "/a/", "/a//b", "/.", "/a/../b", "/a\0", "/a\u{1}", "/\u{e000}", "/\u{ffff}"] {
            assert!(matches!(check(path), Err(Error::InvalidPath { .. })), "{path:?}");
        }
    }

    #[test]
    fn namespace_is_prepended_and_stripped() {
        let ns = Namespace::default().below("teams").unwrap().below("/orders").unwrap();

        assert_eq!(ns.full("/a").unwrap(), "/teams/orders/a");
        assert_eq!(ns.full("/").unwrap(), "/teams/orders");
        assert_eq!(ns.strip("/teams/orders/a"), "/a");
        assert_eq!(ns.strip("/teams/orders"), "/");
        assert_eq!(ns.strip("/teams/orders2"), "/teams/orders2");
    }

    #[test]
    fn a_sequential_name_may_be_empty() {
        let root = Namespace::default();
        let ns = root.below("app").unwrap();

        assert_eq!(root.full_sequential("/q/").unwrap(), "/q/");
        assert_eq!(root.full_sequential("/").unwrap(), "/");
        assert_eq!(ns.full_sequential("/").unwrap(), "/app/");
        assert_eq!(ns.full_sequential("/q/item-").unwrap(), "/app/q/item-");
        assert!(root.full_sequential("/q//").is_err());
    }

    #[test]
    fn paths_split_into_parent_and_name_and_join_again() {
        assert_eq!(parent("/"), None);
        assert_eq!(parent("/a"), Some("/"));
        assert_eq!(parent("/a/b"), Some("/a"));
        assert_eq!(name("/a/b"), "b");
        assert_eq!(join("/", "a"), "/a");
        assert_eq!(join("/a", "b"), "/a/b");
    }
}
