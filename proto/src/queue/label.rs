//! The names of contender nodes and their order.
//!
//! The order must match Curator's exactly. If two clients sorted the same names differently, both could believe that
//! they are first.
//!
//! Each library labels its nodes differently and waits only for certain labels:
//!
//! | Label | Used by | Waits for |
//! |---|---|---|
//! | `lock-` | Quorate's locks, Curator's `InterProcessMutex` and `LeaderSelector`, go-zookeeper's lock | `lock-` |
//! | `latch-` | Quorate's elections, Curator's `LeaderLatch` | `latch-` |
//! | `__lock__` | kazoo's `Lock`, `WriteLock` and `Election` | `__lock__`; `WriteLock` also for `__rlock__` |
//! | `__rlock__` | kazoo's `ReadLock` | `__lock__` |
//! | `__WRIT__`, `__READ__` | Quorate's `RwLock`, Curator's `InterProcessReadWriteLock` | both of these |
//!
//! Quorate waits for all labels. Its contenders are [single nodes](super::Single), for which all these libraries wait.
//! Below feature level 10, and in SDKs of 0.9.0, they have one of the labels and a UUID of version 8 instead, and a lock
//! has a second node with kazoo's label.
//!
//! The permits of a semaphore, labelled `lease-`, have a parent of their own and never share a queue with these.

use super::single::{self, Single};

/// Curator's prefix for the ID of a protected node.
pub const PREFIX: &str = "_c_";
/// The end of the name, before the sequence number, of a semaphore's waiter that needs only one permit.
pub const ONE_PERMIT: &str = "permit-lock-";

/// The part of a node name that precedes the sequence number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Label(&'static str);

impl Label {
    /// Curator's `InterProcessMutex` and `LeaderSelector`.
    pub const LOCK: Self = Self("lock-");
    /// Curator's `LeaderLatch`.
    pub const LATCH: Self = Self("latch-");
    /// kazoo's exclusive locks.
    pub const KAZOO_LOCK: Self = Self("__lock__");
    const KAZOO_READ: Self = Self("__rlock__");
    /// A writer of Curator's `InterProcessReadWriteLock`.
    pub const WRITE: Self = Self("__WRIT__");
    /// A reader of Curator's `InterProcessReadWriteLock`.
    pub const READ: Self = Self("__READ__");
    /// A permit of Curator's `InterProcessSemaphoreV2`.
    pub const LEASE: Self = Self("lease-");

    pub(super) const ALL: [Self; 6] =
        [Self::LOCK, Self::LATCH, Self::KAZOO_LOCK, Self::KAZOO_READ, Self::WRITE, Self::READ];

    /// Returns the label of the contender whose name has this [prefix](prefix_of).
    pub fn of_prefix(prefix: &str) -> Option<Self> {
        if let Some(single) = Single::of_prefix(prefix) {
            return Some(single.role.label());
        }
        Self::ALL.into_iter().chain([Self::LEASE]).find(|label| prefix.ends_with(label.0))
    }

    pub fn as_str(self) -> &'static str {
        self.0
    }

    /// Whether entries with this label have a second node for kazoo's locks to see.
    pub fn is_seen_by_kazoo(self) -> bool {
        self == Self::LOCK
    }

    /// Whether entries with this label hold together with other readers.
    pub fn is_reader(self) -> bool {
        self == Self::READ || self == Self::KAZOO_READ
    }

    /// Returns a name's label and its sort key, or `None` if the child is not a contender.
    ///
    /// The key is everything after the last label, compared bytewise. Sequence numbers that have wrapped around
    /// therefore sort first. That order is wrong, but it is the one that all other clients use.
    pub fn of(name: &str) -> Option<(Self, &str)> {
        let (stem, digits) = split_sequence(name)?;
        if let Some(single) = Single::of(name) {
            return Some((single.role.label(), digits));
        }
        // The usual case needs no search, which matters in a long queue.
        if let Some(label) = Self::ALL.into_iter().find(|label| stem.ends_with(label.0)) {
            return Some((label, digits));
        }
        let found = |label: Self| name.rfind(label.0).map(|at| (label, &name[at + label.0.len()..]));
        Self::ALL.into_iter().filter_map(found).min_by_key(|(_, key)| key.len())
    }

    /// Returns the label and sort key of a child that represents an entry in a queue with this label.
    pub fn contender(self, name: &str) -> Option<(Self, &str)> {
        if self == Self::LEASE {
            // `contains` is much faster than `rfind` at rejecting the names of locks.
            let at = name.contains(self.0).then(|| name.rfind(self.0))??;
            let key = &name[at + self.0.len()..];
            return split_sequence(key).map(|_| (self, key));
        }
        Self::of(name).filter(|(label, _)| !is_auxiliary(name, *label))
    }

    /// Whether a node with this name is part of an entry of a lock or election.
    pub fn is_in(name: &str) -> bool {
        Self::of(name).is_some()
    }

    /// Whether the contender with this name ignores entries with this label, and so would hold concurrently.
    pub fn is_disregarded_by(self, name: &str) -> bool {
        let Some((theirs, _)) = Self::of(name) else { return false };
        let counts_us = match theirs {
            Self::KAZOO_LOCK | Self::KAZOO_READ => self.is_seen_by_kazoo(),
            Self::WRITE | Self::READ => self == Self::WRITE || self == Self::READ,
            theirs => theirs == self,
        };
        let is_compatible = self == Self::LEASE || (self.is_reader() && theirs.is_reader());
        !counts_us && !is_compatible && !has_entry_id(name) && !is_auxiliary(name, theirs)
    }
}

/// Splits a name before its sequence number, which has at least ten digits.
fn split_sequence(name: &str) -> Option<(&str, &str)> {
    let digits = name.bytes().rev().take_while(u8::is_ascii_digit).count();
    (digits >= 10).then(|| name.split_at(name.len() - digits))
}

/// Whether this is an additional node of an entry, which is represented by its first.
fn is_auxiliary(name: &str, label: Label) -> bool {
    label == Label::KAZOO_LOCK && name.starts_with(PREFIX)
}

/// Whether a name is one that a lock, election or semaphore of any client could give its node.
///
/// A [`Queue`](super::Queue) also waits for any other name in which Curator would find a label and a number, such as
/// `time-clock-1790000001`. That is no evidence of a lock.
pub fn is_of_recipe(name: &str) -> bool {
    let Some((label, key)) = Label::of(name).or(Label::LEASE.contender(name)) else { return false };
    let before_label = name[..name.len() - key.len()].strip_suffix(label.0);
    is_unmistakable(name) || before_label.is_some_and(|text| !text.ends_with(char::is_alphanumeric))
}

/// Whether a name has a contender's ID or label that users do not choose for their own nodes, unlike a word such as `lock-`.
pub fn is_unmistakable(name: &str) -> bool {
    let is_word = |(label, _)| [Label::LOCK, Label::LATCH].contains(&label);
    name.starts_with(PREFIX) || has_entry_id(name) || Label::of(name).is_some_and(|found| !is_word(found))
}

/// Whether a name has one of Quorate's forms of an ID, so that its creator waits for contenders of every label.
pub fn has_entry_id(name: &str) -> bool {
    if Single::of(name).is_some() {
        return true;
    }
    let is_valid = |(at, byte): (usize, u8)| match at {
        8 | 13 | 18 | 23 => byte == b'-',
        14 => byte == b'8',
        _ => byte.is_ascii_hexdigit(),
    };
    name.strip_prefix(PREFIX).and_then(|rest| rest.get(..36)).is_some_and(|id| id.bytes().enumerate().all(is_valid))
}

/// Returns the part of a contender's name that its client has chosen.
pub fn prefix_of(name: &str) -> &str {
    single::split(name).map_or_else(|| name.trim_end_matches(|c: char| c.is_ascii_digit()), |(prefix, _)| prefix)
}

/// Whether a name starts with `prefix`, or belongs to the single node that has this prefix.
pub fn has_prefix(name: &str, prefix: &str) -> bool {
    name.starts_with(prefix) || prefix_of(name) == prefix
}
