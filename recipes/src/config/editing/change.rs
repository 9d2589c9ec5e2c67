//! What edits, their plans and their history have in common.

use std::collections::BTreeMap;

use quorate::Error;

use crate::config::key::Key;

/// What an edit does to one key. Returned by [`Edit::preview`](crate::config::Edit::preview).
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct KeyChange {
    /// The path of the context.
    pub context: String,
    /// The key.
    pub key: String,
    /// The value in that context before the edit, if the key is set there.
    pub before: Option<String>,
    /// The value after the edit, or `None` if the key is removed.
    pub after: Option<String>,
}

/// The original spelling of each key, and a value or `None` for a key that is not set.
pub(super) type Values = BTreeMap<Key, (String, Option<String>)>;

/// Whether a concurrent change has failed the transaction.
pub(super) fn is_conflict(error: &Error) -> bool {
    matches!(error, Error::BadVersion { .. } | Error::NoNode { .. } | Error::NodeExists { .. } | Error::NotEmpty { .. })
}
