//! The rules for the history of settings, which apply from [`HISTORY_LEVEL`].
//!
//! Clients record each edit of the context `/config/orders` in a child of `/config.quorate-history/orders`. Those nodes
//! have the context's grants in the access policy. A record's first line must name the client that creates it, and its
//! data cannot be replaced. Because those grants are implicit, the history must not be a way around a quota.

use crate::{Create, Identity, Refusal, Tree, caller_name, state::node::NodeId, writes::parent_of};

/// The feature level from which the rules apply.
pub(crate) const HISTORY_LEVEL: u32 = 6;

/// Follows the path of the settings' root, to form the root of their history.
const SUFFIX: &str = ".quorate-history";

/// The limits of one context's directory. Clients prune it well below them.
const DIRECTORY_NODES_MAX: u64 = 4096;
const DIRECTORY_BYTES_MAX: u64 = 8 << 20;

/// A path at or below the root of a history.
pub(crate) struct HistoryPath<'a> {
    /// The settings' root, without a trailing slash.
    root: &'a str,
    /// The name of the context, or `None` for the root of the history.
    context: Option<&'a str>,
    /// The path below the context's directory.
    record: Option<&'a str>,
}

impl<'a> HistoryPath<'a> {
    pub(crate) fn parse(path: &'a str) -> Option<Self> {
        // Almost every path fails this check, which is much cheaper than searching for positions.
        if !path.contains(SUFFIX) {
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

impl Tree {
    /// Rejects a record that does not name its creator or fit into its directory, and a node below a record, which would
    /// prevent its pruning.
    pub(crate) fn check_new_record(&self, create: &Create, identities: &[Identity]) -> Result<(), Refusal> {
        let Some(record) = self.protected_record(&create.path, identities) else { return Ok(()) };
        let author = record_author(identities).unwrap_or_default();
        let rest = create.data.as_deref().and_then(|data| data.strip_prefix(author.as_bytes()));
        let is_named = rest.is_some_and(|rest| rest.starts_with(b"\n"));
        if !is_named || record.contains('/') {
            return Err(Refusal::NoAuth);
        }
        let (nodes, bytes) = self.subtree_totals(parent_of(&create.path));
        let bytes = bytes + create.data.as_ref().map_or(0, |data| data.len() as u64);
        if nodes < DIRECTORY_NODES_MAX && bytes <= DIRECTORY_BYTES_MAX { Ok(()) } else { Err(Refusal::QuotaExceeded) }
    }

    /// If `path` is the root of a history, the settings' root. Its quota applies to the history too, which is counted
    /// separately.
    pub(crate) fn settings_root<'a>(&self, path: &'a str) -> Option<&'a str> {
        path.strip_suffix(SUFFIX).filter(|_| self.level() >= HISTORY_LEVEL)
    }

    /// Rejects a write to the data of a record.
    pub(crate) fn check_not_record(&self, path: &str, identities: &[Identity]) -> Result<(), Refusal> {
        self.protected_record(path, identities).map_or(Ok(()), |_| Err(Refusal::NoAuth))
    }

    /// Whether a node is a record. This does not build its path.
    pub(crate) fn is_record(&self, id: NodeId) -> bool {
        let directory = self.nodes.get(self.nodes.get(id).parent);
        self.nodes.get(directory.parent).name.as_bytes().ends_with(SUFFIX.as_bytes())
    }

    /// Operators are exempt, so that they can copy a history from another ensemble.
    fn protected_record<'a>(&self, path: &'a str, identities: &[Identity]) -> Option<&'a str> {
        if self.level() < HISTORY_LEVEL {
            return None;
        }
        HistoryPath::parse(path)?.record.filter(|_| identities.iter().all(|identity| identity.scheme != "super"))
    }
}

/// Whether `path` is that of a record in the history of settings.
#[must_use]
pub fn is_history_record(path: &str) -> bool {
    HistoryPath::parse(path).is_some_and(|history| history.record.is_some())
}

/// Returns the first line of the history records of a client with these identities: its [`caller_name`], with control
/// characters replaced.
#[must_use]
pub fn record_author(identities: &[Identity]) -> Option<String> {
    Some(caller_name(identities)?.replace(char::is_control, "\u{fffd}"))
}
