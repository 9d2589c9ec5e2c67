//! Validates and splits node paths.

use std::fmt;

use memchr::memrchr;

/// An absolute, valid path.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Path(Box<str>);

/// Why a string is not a valid path.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PathError {
    /// The path is empty.
    #[error("a path must not be empty")]
    Empty,
    /// The path is relative.
    #[error("a path must start with '/'")]
    NotAbsolute,
    /// The path ends with a slash, as in `/a/`.
    #[error("a path must not end with '/'")]
    TrailingSlash,
    /// The path has an empty component, as in `/a//b`.
    #[error("a path must not have an empty component")]
    EmptyComponent,
    /// The path has a relative component, as in `/a/./b` or `/a/../b`.
    #[error("a path must not have a '.' or '..' component")]
    RelativeComponent,
    /// The path has a control character, a private-use character, or a character from U+FFF0 up.
    #[error("a path must not contain the character U+{0:04X}")]
    Character(u32),
}

impl Path {
    /// Validates a path by ZooKeeper's rules.
    ///
    /// # Errors
    /// Returns the rule that the path violates.
    pub fn parse(text: &str) -> Result<Self, PathError> {
        check(text)?;
        Ok(Self(text.into()))
    }

    /// Returns the path as a string slice.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The path before the last slash, without validation. The root is its own parent.
#[must_use]
pub fn parent_of(path: &str) -> &str {
    match memrchr(b'/', path.as_bytes()) {
        None | Some(0) => "/",
        Some(slash) => &path[..slash],
    }
}

/// The last component of a path.
#[must_use]
pub fn name_of(path: &str) -> &str {
    &path[memrchr(b'/', path.as_bytes()).map_or(0, |slash| slash + 1)..]
}

/// Like [`Path::parse`], but without allocating.
pub(crate) fn check(text: &str) -> Result<(), PathError> {
    if text.is_empty() {
        return Err(PathError::Empty);
    }
    let Some(rest) = text.strip_prefix('/') else {
        return Err(PathError::NotAbsolute);
    };
    if rest.is_empty() || is_plain(rest) {
        return Ok(());
    }
    if rest.ends_with('/') {
        return Err(PathError::TrailingSlash);
    }
    for component in rest.split('/') {
        match component {
            "" => return Err(PathError::EmptyComponent),
            "." | ".." => return Err(PathError::RelativeComponent),
            _ => {}
        }
    }
    match rest.chars().find(|c| !is_allowed(*c)) {
        Some(c) => Err(PathError::Character(c.into())),
        None => Ok(()),
    }
}

/// A fast check that accepts ordinary, nonempty ASCII paths. `false` means that the full check is needed.
fn is_plain(rest: &str) -> bool {
    // Without branches or early exits, the compiler vectorizes these loops.
    let bytes = rest.as_bytes();
    let is_special = |byte: u8| (byte == b'/') | (byte == b'.');
    let is_printable = bytes.iter().fold(true, |all, byte| all & matches!(byte, b' '..=b'~'));
    let pairs = bytes.iter().zip(&bytes[1..]);
    let has_special =
        pairs.fold(is_special(bytes[0]), |any, (before, byte)| any | ((*before == b'/') & is_special(*byte)));
    is_printable && !has_special && !rest.ends_with('/')
}

fn is_allowed(c: char) -> bool {
    !matches!(c,
        '\u{0}'..='\u{1f}' | '\u{7f}'..='\u{9f}' | '\u{e000}'..='\u{f8ff}' | '\u{fff0}'..='\u{ffff}' | '\u{10000}'..)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_validated_like_zookeeper() {
        #[track_caller]
        fn check(text: &str, expected: Result<(), PathError>) {
            assert_eq!(Path::parse(text).map(|path| assert_eq!(path.as_str(), text)), expected, "{text:?}");
        }

        for text in
            ["/", "/a", "/a/b", "/...", "/.a", "/a..b", "/a b:c=d", "/žluťoučký/kůň", "/\u{d7ff}\u{f900}\u{ffef}"]
        {
            check(text, Ok(()));
        }
        check("", Err(PathError::Empty));
        check("a", Err(PathError::NotAbsolute));
        check("a/b", Err(PathError::NotAbsolute));
        check("/a/", Err(PathError::TrailingSlash));
        check("//", Err(PathError::TrailingSlash));
        check("//a", Err(PathError::EmptyComponent));
        check("/a//b", Err(PathError::EmptyComponent));
        check("/.", Err(PathError::RelativeComponent));
        check("/a/./b", Err(PathError::RelativeComponent));
        check("/a/..", Err(PathError::RelativeComponent));
        for character in
            ['\0', '\u{1}', '\u{1f}', '\u{7f}', '\u{9f}', '\u{e000}', '\u{f8ff}', '\u{fff0}', '\u{ffff}', '\u{1f600}']
        {
            check(&format!("/a{character}b"), Err(PathError::Character(character.into())));
        }
    }
}
