//! The in-memory layout of a node. A million nodes must fit in a few hundred megabytes, so the fields of parents are
//! boxed, short names are inline, and ACLs are interned.

use std::sync::Arc;

use hashbrown::HashTable;

use super::usage::Usage;
use crate::{SessionId, Zxid};

/// A node's index in the arena. It is local to this replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct NodeId(pub(crate) u32);

/// The id of an interned ACL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct AclId(pub(super) u32);

#[derive(Debug)]
pub(crate) struct Node {
    /// The root is its own parent.
    pub(crate) parent: NodeId,
    pub(crate) name: Name,
    pub(crate) data: Data,
    pub(crate) acl: AclId,
    pub(crate) life: Life,
    pub(crate) czxid: Zxid,
    pub(crate) mzxid: Zxid,
    pub(crate) ctime_ms: i64,
    pub(crate) mtime_ms: i64,
    pub(crate) version: i32,
    pub(crate) aversion: i32,
    /// Allocated when the node gets its first child.
    pub(crate) directory: Option<Box<Directory>>,
}

/// The fields that only a node with children needs.
#[derive(Debug)]
pub(crate) struct Directory {
    /// When a child was last created or deleted.
    pub(crate) pzxid: Zxid,
    /// The number of children ever created, and the next sequence number. Unlike in ZooKeeper, it has 64 bits.
    pub(crate) created: u64,
    /// What is subtracted from `created` for the [number of a contender](crate::sequence).
    pub(crate) queue_base: u64,
    pub(crate) children: ChildTable,
    /// The usage of all descendants.
    pub(crate) below: Usage,
    /// The total size of the children's names.
    pub(crate) name_bytes: usize,
}

impl Node {
    pub(crate) fn child_count(&self) -> usize {
        self.directory.as_ref().map_or(0, |directory| directory.children.len())
    }

    pub(crate) fn created(&self) -> u64 {
        self.directory.as_ref().map_or(0, |directory| directory.created)
    }

    pub(crate) fn queue_base(&self) -> u64 {
        self.directory.as_ref().map_or(0, |directory| directory.queue_base)
    }

    pub(crate) fn below(&self) -> Usage {
        self.directory.as_ref().map_or_else(Usage::default, |directory| directory.below)
    }

    pub(crate) fn pzxid(&self) -> Zxid {
        self.directory.as_ref().map_or(self.czxid, |directory| directory.pzxid)
    }

    /// The node's directory, which is allocated on first use.
    pub(crate) fn directory_mut(&mut self) -> &mut Directory {
        let czxid = self.czxid;
        self.directory.get_or_insert_with(|| {
            let children = ChildTable::default();
            Box::new(Directory {
                pzxid: czxid,
                created: 0,
                queue_base: 0,
                children,
                below: Usage::default(),
                name_bytes: 0,
            })
        })
    }

    /// The time from which the leader proposes to reap the node, or `None` if it does not.
    pub(crate) fn due_from_ms(&self) -> Option<i64> {
        self.reapable_from_ms().filter(|_| self.life.kind() != Kind::Container(Retention::Kept))
    }

    /// The time from which a command can reap the node. It ignores [`Retention`], on which replicas can disagree.
    pub(crate) fn reapable_from_ms(&self) -> Option<i64> {
        if self.child_count() > 0 {
            return None;
        }
        match self.life.kind() {
            Kind::Container(_) if self.created() > 0 => Some(i64::MIN),
            // A node is due once strictly more than its TTL has passed.
            Kind::Ttl { ttl_ms } => Some(self.mtime_ms.saturating_add_unsigned(ttl_ms).saturating_add(1)),
            Kind::Persistent | Kind::Container(_) | Kind::Ephemeral(_) => None,
        }
    }
}

/// The lifetime of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Persistent,
    Container(Retention),
    Ephemeral(SessionId),
    Ttl { ttl_ms: u64 },
}

/// Whether the leader reaps a container once it is empty. See [`crate::reaping`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Retention {
    /// A client requested the container, so it is reaped with its data.
    Explicit,
    /// An implicit parent that no client relies on.
    Implicit,
    /// An implicit parent that is never reaped.
    Kept,
}

/// A [`Kind`] packed into eight bytes, like ZooKeeper's `ephemeralOwner`: 0 is persistent, only the top bit set is a
/// container, a top byte of 0xff is a TTL, and any other value is the owner of an ephemeral node. In memory only, two
/// TTLs above the maximum stand for implicit parents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Life(u64);

const CONTAINER: u64 = 1 << 63;
const TTL_MARK: u64 = 0xff << 56;
const IMPLICIT_PARENT: u64 = TTL_MARK | (TTL_MS_MAX + 1);
const KEPT_PARENT: u64 = TTL_MARK | (TTL_MS_MAX + 2);

/// The maximum TTL, in milliseconds.
pub(crate) const TTL_MS_MAX: u64 = (1 << 40) - 1;

impl Life {
    pub(crate) const PERSISTENT: Self = Self(0);

    pub(crate) fn new(kind: Kind) -> Self {
        Self(match kind {
            Kind::Persistent => 0,
            Kind::Container(Retention::Explicit) => CONTAINER,
            Kind::Container(Retention::Implicit) => IMPLICIT_PARENT,
            Kind::Container(Retention::Kept) => KEPT_PARENT,
            Kind::Ephemeral(owner) => owner.0,
            Kind::Ttl { ttl_ms } => TTL_MARK | ttl_ms,
        })
    }

    pub(crate) fn kind(self) -> Kind {
        match self.0 {
            0 => Kind::Persistent,
            CONTAINER => Kind::Container(Retention::Explicit),
            IMPLICIT_PARENT => Kind::Container(Retention::Implicit),
            KEPT_PARENT => Kind::Container(Retention::Kept),
            packed if packed & TTL_MARK == TTL_MARK => Kind::Ttl { ttl_ms: packed & !TTL_MARK },
            owner => Kind::Ephemeral(SessionId(owner)),
        }
    }

    pub(crate) fn from_packed(packed: u64) -> Self {
        Self(packed)
    }

    /// The value in snapshots and in the digest, which is the same for all containers.
    pub(crate) fn packed(self) -> u64 {
        if matches!(self.0, IMPLICIT_PARENT | KEPT_PARENT) { CONTAINER } else { self.0 }
    }

    /// The owner of an ephemeral node, or [`SessionId::NONE`] for other nodes.
    pub(crate) fn owner(self) -> SessionId {
        match self.kind() {
            Kind::Ephemeral(owner) => owner,
            Kind::Persistent | Kind::Container(_) | Kind::Ttl { .. } => SessionId::NONE,
        }
    }
}

/// A node's data, which readers share, and its hash. ZooKeeper clients distinguish null from empty data.
#[derive(Clone, Debug, Default)]
pub(crate) struct Data {
    /// `None` for both null and empty.
    bytes: Option<Arc<[u8]>>,
    /// 0 for empty, [`NULL`] for null.
    hash: u64,
}

const NULL: u64 = 1;

impl Data {
    /// Copies `bytes`: a slice of a received frame would keep the whole frame in memory.
    pub(crate) fn copy_of(bytes: Option<&[u8]>) -> Self {
        let Some(bytes) = bytes else { return Self { bytes: None, hash: NULL } };
        if bytes.is_empty() {
            return Self::default();
        }
        Self { bytes: Some(bytes.into()), hash: xxhash_rust::xxh3::xxh3_64(bytes) }
    }

    pub(crate) fn as_slice(&self) -> &[u8] {
        self.bytes.as_deref().unwrap_or_default()
    }

    pub(crate) fn shared(&self) -> Option<bytes::Bytes> {
        match &self.bytes {
            Some(bytes) => Some(bytes::Bytes::from_owner(Arc::clone(bytes))),
            None => (!self.is_null()).then(bytes::Bytes::new),
        }
    }

    pub(crate) fn bytes(&self) -> i64 {
        self.as_slice().len() as i64
    }

    pub(crate) fn is_null(&self) -> bool {
        self.bytes.is_none() && self.hash == NULL
    }

    pub(crate) fn hash(&self) -> u64 {
        self.hash
    }
}

const SHORT_NAME_BYTES_MAX: usize = 22;

/// The last component of a path. Always UTF-8.
#[derive(Clone, Debug)]
pub(crate) enum Name {
    Short { length: u8, bytes: [u8; SHORT_NAME_BYTES_MAX] },
    Long(Box<str>),
}

impl Name {
    pub(crate) fn new(text: &str) -> Self {
        if text.len() > SHORT_NAME_BYTES_MAX {
            return Self::Long(text.into());
        }
        let mut bytes = [0; SHORT_NAME_BYTES_MAX];
        bytes[..text.len()].copy_from_slice(text.as_bytes());
        Self::Short { length: text.len() as u8, bytes }
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        match self {
            Self::Short { length, bytes } => &bytes[..usize::from(*length)],
            Self::Long(text) => text.as_bytes(),
        }
    }

    pub(crate) fn as_str(&self) -> &str {
        match self {
            Self::Short { .. } => std::str::from_utf8(self.as_bytes()).expect("names are created from `&str`"),
            Self::Long(text) => text,
        }
    }
}

/// A hash table of a node's children by name. It stores 32 bits of each hash, so that resizing and most failed lookups
/// read no node.
#[derive(Debug, Default)]
pub(crate) struct ChildTable(HashTable<Child>);

#[derive(Clone, Copy, Debug)]
struct Child {
    hash: u32,
    id: NodeId,
}

impl ChildTable {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// The children, in an order that differs between replicas.
    pub(crate) fn iter(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.0.iter().map(|child| child.id)
    }

    pub(crate) fn find(&self, hash: u32, mut is_it: impl FnMut(NodeId) -> bool) -> Option<NodeId> {
        self.0.find(spread(hash), |child| child.hash == hash && is_it(child.id)).map(|child| child.id)
    }

    /// Reserves capacity for `count` children in total.
    pub(crate) fn reserve(&mut self, count: usize) {
        self.0.reserve(count.saturating_sub(self.0.len()), |child| spread(child.hash));
    }

    /// Inserts a child. The caller must have checked that its name is not present.
    pub(crate) fn insert(&mut self, hash: u32, id: NodeId) {
        self.0.insert_unique(spread(hash), Child { hash, id }, |child| spread(child.hash));
    }

    pub(crate) fn remove(&mut self, hash: u32, id: NodeId) {
        if let Ok(entry) = self.0.find_entry(spread(hash), |child| child.id == id) {
            entry.remove();
        }
        if self.0.is_empty() {
            // Free the memory of a parent that once had many children.
            self.0 = HashTable::new();
        } else if self.0.len() < self.0.capacity() / 8 {
            self.0.shrink_to(self.0.len() * 2, |child| spread(child.hash));
        }
    }
}

/// Copies the hash into both halves, because hashbrown uses the lowest bits and the highest seven.
fn spread(hash: u32) -> u64 {
    u64::from(hash) << 32 | u64::from(hash)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_fits_in_112_bytes() {
        assert!(size_of::<Node>() <= 112, "{}", size_of::<Node>());
    }

    #[test]
    fn every_kind_survives_packing() {
        let kinds = [
            Kind::Persistent,
            Kind::Container(Retention::Explicit),
            Kind::Container(Retention::Implicit),
            Kind::Container(Retention::Kept),
            Kind::Ephemeral(SessionId(1 << 56 | 1)),
            Kind::Ephemeral(SessionId(0x80 << 56 | 1)),
            Kind::Ephemeral(SessionId(0xfe << 56 | 0x00ff_ffff_ffff_ffff)),
            Kind::Ttl { ttl_ms: 1 },
            Kind::Ttl { ttl_ms: TTL_MS_MAX },
        ];

        for kind in kinds {
            assert_eq!(Life::new(kind).kind(), kind);
        }
    }

    #[test]
    fn inline_and_heap_names_round_trip() {
        for name in ["", "a", "1234567890123456789012", "12345678901234567890123", "žluťoučký kůň"] {
            assert_eq!(Name::new(name).as_str(), name);
        }
    }
}
