//! Distinct types for the ids of commands, sessions and members.

use std::fmt;

/// The number of an applied command, which is greater than that of all earlier ones. Zxid 0 is the initial state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Zxid(pub u64);

/// A session id, which is never 0. The top byte is the member that opened the session (254 for an observer), and the
/// rest is the zxid at which it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionId(pub u64);

impl SessionId {
    /// Returns the member that opened the session, or 0 if no member proposed it.
    #[must_use]
    pub fn member(self) -> MemberId {
        MemberId((self.0 >> 56) as u8)
    }
}

/// A member of the ensemble, 1 to 254, or [`MemberId::OBSERVER`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberId(pub u8);

impl MemberId {
    /// The id that all observers share. Their proposal streams are distinguished by number.
    pub const OBSERVER: Self = Self(255);
}

impl Zxid {
    /// The zxids that are reserved for each second of the clock. No ensemble uses them this fast.
    pub const PER_SECOND: u64 = 1 << 20;

    /// Returns the zxid for a time in milliseconds since the Unix epoch. It exceeds every zxid that an ensemble with a
    /// correct clock has used before that time.
    #[must_use]
    pub fn at(clock_ms: i64) -> Self {
        // Saturating keeps the zxid of any clock within the 56 bits of a session id.
        Self(clock_ms.max(0).cast_unsigned().saturating_mul(Self::PER_SECOND) / 1000)
    }

    /// Returns the following zxid.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl SessionId {
    /// The absence of a session, which is the author of the members' own commands.
    pub const NONE: Self = Self(0);

    /// Returns the id of the session that `member` opens at `zxid`. It is unique because the zxid is.
    #[must_use]
    pub fn opened_by(member: MemberId, zxid: Zxid) -> Self {
        // ZooKeeper clients interpret an `ephemeralOwner` with a top byte of 255 as a TTL node.
        Self(u64::from(member.0.min(254)) << 56 | zxid.0 & 0x00ff_ffff_ffff_ffff)
    }
}

impl fmt::Display for Zxid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The SDK and the frontends use this format too, so an id from a log can be passed to a command.
        write!(f, "{:#018x}", self.0)
    }
}

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}
