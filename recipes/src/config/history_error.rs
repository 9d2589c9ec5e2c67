//! Why a rollback is not possible, and why an edit was not recorded.

use std::sync::Arc;

use quorate::Error;

/// The most keys that a message lists.
const KEYS_MAX: usize = 10;

/// Why an operation on the [`History`](super::History) failed. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum HistoryError {
    /// The history has no entry with this revision.
    #[error("cannot roll back: revision {revision} is not in the history")]
    NoRevision {
        /// The requested revision.
        revision: u64,
    },
    /// The history does not reach back to this revision.
    #[error("cannot roll back to revision {revision}: the history only reaches back to revision {oldest}")]
    TooOld {
        /// The requested revision.
        revision: u64,
        /// The oldest revision that can be restored.
        oldest: u64,
    },
    /// The rollback would overwrite later changes. [`Rollback::force`](super::Rollback::force) overwrites them.
    #[error("cannot roll back: that would overwrite a later change to {}", list(.keys))]
    Conflict {
        /// The keys that have changed.
        keys: Vec<String>,
    },
    /// The history lacks old values or ACLs. [`Rollback::force`](super::Rollback::force) rolls back the other keys.
    #[error("cannot roll back {}: the earlier state was not recorded, or an ACL hides it", list(.keys))]
    Incomplete {
        /// The keys, or the path of a context if not even its keys were recorded.
        keys: Vec<String>,
    },
    /// The client may read a context, but not its history.
    #[error("cannot read the history in {path}: permission denied; {DENIED_HINT}")]
    Denied {
        /// The directory of the records.
        path: String,
    },
    /// The message of an edit is too long.
    #[error("cannot commit an edit with a message of {bytes} bytes: the limit is {bytes_max} bytes")]
    MessageTooLong {
        /// The length of the message.
        bytes: usize,
        /// The longest length allowed.
        bytes_max: usize,
    },
}

const DENIED_HINT: &str = "under an access policy, run `quorate upgrade finish`; otherwise check the ACL of that node";

/// Why an edit was committed without a complete record. It cannot be rolled back completely.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum HistoryWarning {
    /// The old and new values do not fit into a record.
    #[error("the history of {context} omits values of this edit, which is too large to record; use smaller edits")]
    TooLarge {
        /// The path of the context.
        context: String,
    },
    /// The client cannot copy an ACL that the record needs.
    #[error(
        "the history omits this edit of {path}, or its values, because this client cannot copy the node's ACL; make \
         edits as a client that may change that ACL"
    )]
    Acl {
        /// The path of the context or setting.
        path: String,
    },
    /// The client may not write the history.
    #[error("the history omits this edit: permission denied for {path}; {DENIED_HINT}")]
    Denied {
        /// The directory of the records.
        path: String,
    },
    /// The ensemble rejected the record, for example because of a quota or a lack of space.
    #[error("the history of {context} omits this edit or its values: {cause}")]
    Rejected {
        /// The path of the context.
        context: String,
        /// The ensemble's response.
        cause: Arc<Error>,
    },
}

fn list(keys: &[String]) -> String {
    let listed = keys[..keys.len().min(KEYS_MAX)].join(", ");
    match keys.len().saturating_sub(KEYS_MAX) {
        0 => listed,
        more => format!("{listed} and {more} more"),
    }
}
