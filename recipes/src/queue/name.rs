//! The names of contender nodes and their order.
//!
//! The order must match Curator's exactly. If two clients sorted the same names differently, both could believe that
//! they are first.
//!
//! Each library labels its nodes differently and waits only for certain labels:
//!
//! | Label | Used by | Waits for |
//! |---|---|---|
//! | `lock-` | this crate's locks, Curator's `InterProcessMutex` and `LeaderSelector`, go-zookeeper's lock | `lock-` |
//! | `latch-` | this crate's elections, Curator's `LeaderLatch` | `latch-` |
//! | `__lock__` | kazoo's `Lock`, `WriteLock` and `Election` | `__lock__`; `WriteLock` also for `__rlock__` |
//! | `__rlock__` | kazoo's `ReadLock` | `__lock__` |
//! | `__WRIT__`, `__READ__` | Curator's `InterProcessReadWriteLock` | both of these |
//!
//! This crate waits for all labels, and shows that with a [`EntryId`] in its names. A lock has a second node with kazoo's
//! label, so that kazoo waits for it.

use uuid::{Builder, Uuid, Version};

/// The part of a node name that precedes the sequence number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Label(&'static str);

impl Label {
    /// Curator's `InterProcessMutex` and `LeaderSelector`.
    pub(crate) const LOCK: Self = Self("lock-");
    /// Curator's `LeaderLatch`.
    pub(crate) const LATCH: Self = Self("latch-");
    const KAZOO_LOCK: Self = Self("__lock__");
    const KAZOO_READ: Self = Self("__rlock__");
    const WRITE: Self = Self("__WRIT__");
    const READ: Self = Self("__READ__");

    const ALL: [Self; 6] = [Self::LOCK, Self::LATCH, Self::KAZOO_LOCK, Self::KAZOO_READ, Self::WRITE, Self::READ];

    pub(crate) fn as_str(self) -> &'static str {
        self.0
    }

    /// Whether entries with this label have a second node for kazoo's locks to see.
    pub(super) fn is_seen_by_kazoo(self) -> bool {
        self == Self::LOCK
    }

    /// Returns a name's label and the offset of its sort key, or `None` if the child is not a contender.
    ///
    /// The key is everything after the last label, compared bytewise. Sequence numbers that have wrapped around
    /// therefore sort first. That order is wrong, but it is the one that all other clients use.
    fn of(name: &str) -> Option<(Self, usize)> {
        let digits = name.bytes().rev().take_while(u8::is_ascii_digit).count();
        if digits < 10 {
            return None;
        }
        let found = |label: Self| name.rfind(label.0).map(|at| (label, at + label.0.len()));
        Self::ALL.into_iter().filter_map(found).max_by_key(|(_, key_at)| *key_at)
    }

    /// Filters the names to contenders and sorts them into queue order.
    pub(crate) fn in_order(names: Vec<String>) -> Vec<String> {
        let entries = names.into_iter().filter(|name| !is_second(name));
        // Compute each key once, because a long queue needs many comparisons.
        let mut entries: Vec<_> = entries.filter_map(|name| Some((Self::of(&name)?.1, name))).collect();
        // A stable sort, as in Curator.
        entries.sort_by(|(one_at, one), (other_at, other)| one[*one_at..].cmp(&other[*other_at..]));
        entries.into_iter().map(|(_, name)| name).collect()
    }

    /// Whether the contender with this name ignores entries with this label, and so would hold concurrently.
    pub(super) fn is_disregarded_by(self, name: &str) -> bool {
        let Some((theirs, _)) = Self::of(name) else { return false };
        let counts_us = match theirs {
            Self::KAZOO_LOCK | Self::KAZOO_READ => self.is_seen_by_kazoo(),
            theirs => theirs == self,
        };
        !counts_us && !EntryId::is_in(name) && !is_second(name)
    }
}

/// Whether this is the second node of an entry, which is represented by its first.
fn is_second(name: &str) -> bool {
    name.starts_with(PREFIX) && matches!(Label::of(name), Some((Label::KAZOO_LOCK, _)))
}

/// Curator's prefix for the ID of a protected node.
const PREFIX: &str = "_c_";

/// The unique ID in the node names of one entry. Curator treats it like its own UUIDs. Its version field signals that
/// the creator waits for contenders of every label.
#[derive(Debug, Clone, Copy)]
pub(super) struct EntryId(Uuid);

impl EntryId {
    pub(super) fn new() -> Self {
        let random = Uuid::new_v4().into_bytes();
        Self(Builder::from_bytes(random).with_version(Version::Custom).into_uuid())
    }

    fn is_in(name: &str) -> bool {
        // Only Curator's form has dashes.
        let id = name.strip_prefix(PREFIX).and_then(|rest| rest.get(..36)).filter(|id| id.as_bytes()[8] == b'-');
        id.and_then(|id| Uuid::try_parse(id).ok()).is_some_and(|id| id.get_version() == Some(Version::Custom))
    }

    /// The name prefix of the entry's first node.
    pub(super) fn first(self) -> String {
        format!("{PREFIX}{}-", self.0)
    }

    /// The name of the second node, without its sequence number. It has no dash, because some releases of go-zookeeper
    /// parse whatever follows a dash as the number. Curator sorts it by its whole name, and therefore after all
    /// entries.
    pub(super) fn second(self) -> String {
        format!("{PREFIX}{}{}", self.0.simple(), Label::KAZOO_LOCK.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ordered(names: &[&str]) -> Vec<String> {
        Label::in_order(names.iter().map(|name| (*name).to_owned()).collect())
    }

    #[test]
    fn names_stand_in_curators_order_also_after_the_counter_has_wrapped() {
        let names = ["_c_b-lock-2147483647", "_c_c-lock-0000000003", "_c_a-lock--2147483648", "_c_d-lock--2147483647"];

        assert_eq!(
            ordered(&names),
            ["_c_d-lock--2147483647", "_c_a-lock--2147483648", "_c_c-lock-0000000003", "_c_b-lock-2147483647"]
        );
    }

    #[test]
    fn the_mark_before_the_label_has_no_say_in_the_order() {
        let names = [
            "_c_ffffffff-ffff-4fff-8fff-ffffffffffff-lock-0000000001",
            "_c_00000000-0000-4000-8000-000000000000-lock-0000000002",
        ];

        assert_eq!(ordered(&names), names);
    }

    #[test]
    fn the_last_label_counts() {
        assert_eq!(Label::of("_c_x-lock-lock-0000000007"), Some((Label::LOCK, "_c_x-lock-lock-".len())));
        assert_eq!(Label::of("_c_x-lock-a__lock__0000000007"), Some((Label::KAZOO_LOCK, "_c_x-lock-a__lock__".len())));
        assert_eq!(Label::of("no label 0000000007"), None);
    }

    #[test]
    fn contenders_of_all_kinds_stand_in_one_line_by_their_numbers() {
        let names = [
            "fe0192837465564738291098afbecd01__lock__0000000001",
            "lock-0000000002",
            "_c_x-latch-0000000003",
            "000192837465564738291098afbecd01__rlock__0000000004",
            "_c_x-__WRIT__0000000005",
            "_c_x-__READ__0000000006",
            "_c_0123456789abcdef0123456789abcdef-lock-0000000007",
        ];
        let mut mixed = names;
        mixed.reverse();

        assert_eq!(ordered(&mixed), names);
    }

    #[test]
    fn children_that_do_not_contend_have_no_place() {
        let second = format!("{}0000000003", EntryId::new().second());
        let names = ["stray", "lock-", "lock-123", "0000000001", "locks", "leases", &second];

        assert_eq!(ordered(&names), Vec::<String>::new());
        // A lease of kazoo's semaphore.
        assert_eq!(ordered(&["0a1b2c3d4e5f60718293a41234567890"]), Vec::<String>::new());
    }

    #[test]
    fn it_is_known_who_takes_no_notice_of_whom() {
        let ours = EntryId::new();
        let (lock, latch) = (format!("{}lock-0000000001", ours.first()), format!("{}latch-0000000001", ours.first()));
        let java = "_c_6d4e5121-6c17-4023-8f7b-8922f8b70cae-";
        let (javas_lock, javas_latch) = (format!("{java}lock-0000000001"), format!("{java}latch-0000000001"));
        let kazoo = "fe0192837465564738291098afbecd01__lock__0000000001";
        let second = format!("{}0000000002", ours.second());
        let writer = format!("{java}__WRIT__0000000001");

        for (name, by_a_lock, by_an_election) in [
            (lock.as_str(), true, true),
            (&latch, true, true),
            (&second, true, true),
            (&javas_lock, true, false),
            (&javas_latch, false, true),
            ("_c_0123456789abcdef0123456789abcdef-lock-0000000001", true, false),
            (kazoo, true, false),
            (&writer, false, false),
            ("stray", true, true),
        ] {
            assert_eq!(!Label::LOCK.is_disregarded_by(name), by_a_lock, "{name}");
            assert_eq!(!Label::LATCH.is_disregarded_by(name), by_an_election, "{name}");
        }
    }
}
