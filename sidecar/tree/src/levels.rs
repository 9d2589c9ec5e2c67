//! The feature levels, which are the versions of the rules by which the tree applies commands.
//!
//! A server serves clients only from [`LEVEL_MIN`]. The tree keeps the rules of every lower level, because a stored log
//! must replay with the outcomes that it first had. Only the tree compares with the named levels.

/// The highest feature level that this version supports. An operator raises the ensemble's level
/// ([`Op::RaiseLevel`](crate::Op::RaiseLevel)) once no member will run the previous release again.
pub const LEVEL_MAX: u32 = CLOCK_LEVEL;

/// The lowest feature level at which this version serves clients, which is the highest of the previous release. Every
/// peer must support it, so a leader raises a lower level without asking them.
pub const LEVEL_MIN: u32 = CONDITIONAL_LEVEL;

/// The first release that supports [`LEVEL_MIN`].
pub const VERSION_MIN: &str = "0.9.0";

/// ACL entries can name certificates (`x509` and `spiffe`).
pub(crate) const CERTIFICATE_LEVEL: u32 = 1;

/// Adds the access policy, ACL entries for `token` and `jwt`, and hashed session passwords.
pub(crate) const ACCESS_LEVEL: u32 = 2;

/// Adds membership changes ([`Op::ChangeMembers`](crate::Op::ChangeMembers)).
pub(crate) const MEMBERSHIP_LEVEL: u32 = 3;

/// Adds proposal streams for observers ([`Op::EnrolObserver`](crate::Op::EnrolObserver)).
pub const OBSERVER_LEVEL: u32 = 4;

/// A session may delete its own ephemeral nodes despite the access policy, and by a numbered write despite an ACL.
pub(crate) const OWN_DELETION_LEVEL: u32 = 5;

/// The history of settings has the grants and quota of the settings, and its records name their true authors.
pub(crate) const HISTORY_LEVEL: u32 = 6;

/// Adds the commands that join and leave a wait queue ([`Op::Join`](crate::Op::Join), [`Op::Leave`](crate::Op::Leave)).
pub const QUEUE_LEVEL: u32 = 7;

/// The sequence numbers of a wait queue wrap while it is empty, and never get an eleventh digit.
pub(crate) const WRAP_LEVEL: u32 = 8;

/// A set, a delete and a check can require the mzxid of their node.
pub const CONDITIONAL_LEVEL: u32 = 9;

/// Zxids can follow the clock ([`Op::AdvanceZxid`](crate::Op::AdvanceZxid)).
pub const CLOCK_LEVEL: u32 = 10;

/// An entry of a wait queue can be a [single node](crate::Join::is_single), which can omit an open ACL, and can take its
/// parent with it when it leaves.
pub const SINGLE_NODE_LEVEL: u32 = 10;
