//! The rules for the history of settings, which apply from [`HISTORY_LEVEL`].
//!
//! Clients record each edit of the context `/config/orders` in a child of `/config.quorate-history/orders`. Those nodes
//! have the context's grants in the access policy. A record's first line must name the client that creates it, and its
//! data cannot be replaced. Because those grants are implicit, the history must not be a way around a quota.
//!
//! The records are outside the root of the settings, because Spring and released tools would read nodes below it as
//! settings or applications.

use crate::{
    Identity, Refusal, Tree, caller_name,
    command::NewNode,
    history_path::{HistoryPath, SUFFIX},
    levels::HISTORY_LEVEL,
    path::parent_of,
    state::node::NodeId,
};

/// The limits of one context's directory. Clients prune it well below them.
const DIRECTORY_NODES_MAX: u64 = 4096;
const DIRECTORY_BYTES_MAX: u64 = 8 << 20;

impl Tree {
    /// Rejects a record that does not name its creator or fit into its directory, and a node below a record, which would
    /// prevent its pruning.
    pub(crate) fn check_new_record(&self, create: NewNode<'_>, identities: &[Identity]) -> Result<(), Refusal> {
        let Some(record) = self.protected_record(create.path, identities) else { return Ok(()) };
        let author = record_author(identities).unwrap_or_default();
        let rest = create.data.and_then(|data| data.strip_prefix(author.as_bytes()));
        let is_named = rest.is_some_and(|rest| rest.starts_with(b"\n"));
        if !is_named || record.contains('/') {
            return Err(Refusal::NoAuth);
        }
        let (nodes, bytes) = self.subtree_totals(parent_of(create.path));
        let bytes = bytes + create.data.map_or(0, |data| data.len() as u64);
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

/// Returns the first line of the history records of a client with these identities: its [`caller_name`], with control
/// characters replaced.
#[must_use]
pub fn record_author(identities: &[Identity]) -> Option<String> {
    Some(caller_name(identities)?.replace(char::is_control, "\u{fffd}"))
}
