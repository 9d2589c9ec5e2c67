//! Fencing tokens.

use std::fmt;

/// A number that increases with every acquisition of a lock or leadership, even across restarts of all clients and
/// members.
///
/// It is the zxid of the change that created the holder's node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FencingToken(pub u64);

impl FencingToken {
    /// Returns the token as an integer, for example to send it in a header.
    pub fn get(self) -> u64 {
        self.0
    }

    /// Returns the token as a signed integer, for column types such as PostgreSQL's `BIGINT`. The value always fits.
    ///
    /// A table that stores the highest token can reject writes from a former holder:
    ///
    /// ```sql
    /// UPDATE report SET body = $1, fence = $2 WHERE id = 7 AND fence <= $2
    /// ```
    ///
    /// Here `$2` is the token. If a later holder has already written, the statement updates no rows.
    pub fn as_i64(self) -> i64 {
        i64::try_from(self.0).unwrap_or(i64::MAX)
    }
}

impl From<FencingToken> for u64 {
    fn from(token: FencingToken) -> Self {
        token.0
    }
}

impl fmt::Display for FencingToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
