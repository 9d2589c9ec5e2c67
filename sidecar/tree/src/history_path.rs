//! Recognizes the paths in the history of settings. Both the access policy and the rules in `history.rs` depend on them.

/// Follows the path of the settings' root, to form the root of their history.
pub(crate) const SUFFIX: &str = ".quorate-history";

/// A path at or below the root of a history.
pub(crate) struct HistoryPath<'a> {
    /// The settings' root, without a trailing slash.
    root: &'a str,
    /// The name of the context, or `None` for the root of the history.
    context: Option<&'a str>,
    /// The path below the context's directory.
    pub(crate) record: Option<&'a str>,
}

impl<'a> HistoryPath<'a> {
    pub(crate) fn parse(path: &'a str) -> Option<Self> {
        // Almost every path fails this check, which is much cheaper than searching for positions.
        if memchr::memchr(b'.', path.as_bytes()).is_none() || !path.contains(SUFFIX) {
            return None;
        }
        let mut splits = path.match_indices(SUFFIX).map(|(at, _)| (&path[..at], &path[at + SUFFIX.len()..]));
        let (root, rest) = splits.find(|(_, rest)| rest.is_empty() || rest.starts_with('/'))?;
        let mut below = rest.splitn(3, '/').skip(1);
        Some(Self { root: root.strip_suffix('/').unwrap_or(root), context: below.next(), record: below.next() })
    }

    pub(crate) fn has_context(&self) -> bool {
        self.context.is_some()
    }

    /// The path of the context, or of the settings' root, whose grants apply.
    pub(crate) fn settings(&self) -> String {
        match self.context {
            Some(context) => format!("{}/{context}", self.root),
            None if self.root.is_empty() => "/".to_owned(),
            None => self.root.to_owned(),
        }
    }
}

/// Whether `path` is that of a record in the history of settings.
#[must_use]
pub fn is_history_record(path: &str) -> bool {
    HistoryPath::parse(path).is_some_and(|history| history.record.is_some())
}
