//! The arena of nodes, and path lookup.
//!
//! Every change to a node goes through [`Nodes::get_mut`], [`Nodes::insert`] or [`Nodes::remove`], which save the
//! [`Images`] for a snapshot in progress. Permissions, sessions and the digest are the tree's responsibility.

use std::hash::{BuildHasher, RandomState};
use std::ops::ControlFlow;
use std::sync::Arc;

use memchr::memchr;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{
    acl_lists::AclLists,
    digest::{Digest, ItemHash, PathHash, node_item},
    images::{Image, Images},
    node::{Kind, Node, NodeId},
    sessions::Sessions,
    usage::Usage,
};
use crate::{Acl, Stat};

/// Slots are allocated in chunks of this size, so that growing the arena never copies it or doubles its memory.
const CHUNK_SLOTS: usize = 1024;

/// The estimated memory of a node without its path and data: its slot, its index entries and allocation overhead.
pub const NODE_BYTES: u64 = 192;

/// The arena that holds all nodes.
#[derive(Debug)]
pub(crate) struct Nodes {
    chunks: Vec<Vec<Slot>>,
    free: Option<NodeId>,
    count: usize,
    pub(crate) acls: AclLists,
    /// The estimated memory of the ephemeral nodes and the empty containers.
    pub(crate) transient_bytes: u64,
    images: Option<Images>,
    /// The seed of the child tables' hash function. It is random, so that clients cannot choose names that collide.
    name_seed: u64,
    /// A random nonzero tag of this arena, which identifies pagination cursors from other replicas.
    replica_tag: u32,
}

#[derive(Debug)]
enum Slot {
    Taken(Node),
    Vacant { next: Option<NodeId> },
}

impl Nodes {
    pub(crate) const ROOT: NodeId = NodeId(0);

    /// Creates an empty arena. The root must be inserted first.
    pub(crate) fn new() -> Self {
        Self {
            chunks: Vec::new(),
            free: None,
            count: 0,
            acls: AclLists::default(),
            transient_bytes: 0,
            images: None,
            name_seed: RandomState::new().hash_one("names"),
            replica_tag: RandomState::new().hash_one("copy") as u32 | 1,
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.count
    }

    pub(crate) fn replica_tag(&self) -> u32 {
        self.replica_tag
    }

    /// The number of slots, including vacant ones. All node ids are below it.
    pub(crate) fn slot_count(&self) -> usize {
        match self.chunks.last() {
            Some(last) => (self.chunks.len() - 1) * CHUNK_SLOTS + last.len(),
            None => 0,
        }
    }

    pub(crate) fn get(&self, id: NodeId) -> &Node {
        self.try_get(id).expect("ids of deleted nodes are never used")
    }

    pub(crate) fn try_get(&self, id: NodeId) -> Option<&Node> {
        match self.chunks.get(id.0 as usize / CHUNK_SLOTS)?.get(id.0 as usize % CHUNK_SLOTS)? {
            Slot::Taken(node) => Some(node),
            Slot::Vacant { .. } => None,
        }
    }

    pub(crate) fn get_mut(&mut self, id: NodeId) -> &mut Node {
        self.keep_image(id);
        match self.slot_mut(id) {
            Slot::Taken(node) => node,
            Slot::Vacant { .. } => panic!("ids of deleted nodes are never used"),
        }
    }

    pub(crate) fn insert(&mut self, node: Node) -> NodeId {
        self.count += 1;
        if let Some(id) = self.free {
            self.keep_image(id);
            let slot = self.slot_mut(id);
            let Slot::Vacant { next } = *slot else { panic!("a slot of the free list is vacant") };
            *slot = Slot::Taken(node);
            self.free = next;
            return id;
        }
        let id = NodeId(u32::try_from(self.slot_count()).expect("fewer than 2^32 nodes fit in memory"));
        if self.chunks.last().is_none_or(|chunk| chunk.len() == CHUNK_SLOTS) {
            self.chunks.push(Vec::with_capacity(CHUNK_SLOTS));
        }
        self.chunks.last_mut().expect("the last chunk has a free slot").push(Slot::Taken(node));
        id
    }

    /// Frees a node's slot. The caller must have unlinked the node from its parent.
    pub(crate) fn remove(&mut self, id: NodeId) {
        self.keep_image(id);
        let vacant = Slot::Vacant { next: self.free };
        if let Slot::Taken(node) = std::mem::replace(self.slot_mut(id), vacant) {
            self.acls.release(node.acl);
            self.count -= 1;
            self.free = Some(id);
        }
    }

    fn slot_mut(&mut self, id: NodeId) -> &mut Slot {
        &mut self.chunks[id.0 as usize / CHUNK_SLOTS][id.0 as usize % CHUNK_SLOTS]
    }

    /// Looks up a path. A malformed path matches no node.
    pub(crate) fn find(&self, path: &str) -> Option<NodeId> {
        let (id, found) = self.find_nearest(path);
        (found == path).then_some(id)
    }

    /// Returns the deepest existing node on `path`, and that node's path.
    pub(crate) fn find_nearest<'a>(&self, path: &'a str) -> (NodeId, &'a str) {
        let mut nearest = (Self::ROOT, "/");
        let mut rest = path;
        while let Some(below) = rest.strip_prefix('/').filter(|below| !below.is_empty()) {
            let (name, after) = below.split_at(memchr(b'/', below.as_bytes()).unwrap_or(below.len()));
            let Some(child) = self.child(nearest.0, name) else { break };
            nearest = (child, &path[..path.len() - after.len()]);
            rest = after;
        }
        nearest
    }

    pub(crate) fn child(&self, parent: NodeId, name: &str) -> Option<NodeId> {
        let directory = self.get(parent).directory.as_ref()?;
        let name = name.as_bytes();
        directory.children.find(self.name_hash(name), |id| self.get(id).name.as_bytes() == name)
    }

    /// Adds a node to its parent's child table. The caller must have checked that the name is not present.
    pub(crate) fn link(&mut self, id: NodeId) {
        let node = self.get(id);
        let parent = node.parent;
        let name = node.name.as_bytes();
        let hash = self.name_hash(name);
        let bytes = name.len();
        let directory = self.get_mut(parent).directory_mut();
        directory.children.insert(hash, id);
        directory.name_bytes += bytes;
    }

    /// Like `link`, but reserves capacity for `count` children, and returns `false` if the name is already present.
    pub(crate) fn link_one_of(&mut self, id: NodeId, count: usize) -> bool {
        let node = self.get(id);
        let parent = node.parent;
        let name = node.name.as_bytes();
        let hash = self.name_hash(name);
        let bytes = name.len();
        let has_name = |id| self.get(id).name.as_bytes() == name;
        let directory = self.get(parent).directory.as_ref();
        if directory.is_some_and(|directory| directory.children.find(hash, has_name).is_some()) {
            return false;
        }
        let directory = self.get_mut(parent).directory_mut();
        directory.children.reserve(count);
        directory.children.insert(hash, id);
        directory.name_bytes += bytes;
        true
    }

    /// Removes a node from its parent's child table.
    pub(crate) fn unlink(&mut self, id: NodeId) {
        let node = self.get(id);
        let parent = node.parent;
        let name = node.name.as_bytes();
        let hash = self.name_hash(name);
        let bytes = name.len();
        let directory = self.get_mut(parent).directory_mut();
        directory.children.remove(hash, id);
        directory.name_bytes -= bytes;
    }

    fn name_hash(&self, name: &[u8]) -> u32 {
        xxh3_64_with_seed(name, self.name_seed) as u32
    }

    /// The node and its ancestors, excluding the root.
    fn upwards(&self, id: NodeId) -> impl Iterator<Item = &Node> {
        let mut next = id;
        std::iter::from_fn(move || {
            if next == Self::ROOT {
                return None;
            }
            let node = self.get(next);
            next = node.parent;
            Some(node)
        })
    }

    pub(crate) fn path(&self, id: NodeId) -> String {
        if id == Self::ROOT {
            return "/".into();
        }
        self.path_within(id, usize::MAX).expect("the length is unlimited")
    }

    /// A node's path, or an empty string for the root. Returns `None` if it exceeds `bytes_max`, which also ensures
    /// termination if the parent links form a cycle.
    pub(crate) fn path_within(&self, id: NodeId, bytes_max: usize) -> Option<String> {
        let mut length = 0;
        for node in self.upwards(id) {
            length += node.name.as_bytes().len() + 1;
            if length > bytes_max {
                return None;
            }
        }
        let mut path = vec![b'/'; length];
        let mut end = length;
        for node in self.upwards(id) {
            let name = node.name.as_bytes();
            path[end - name.len()..end].copy_from_slice(name);
            end -= name.len() + 1;
        }
        Some(String::from_utf8(path).expect("names are UTF-8"))
    }

    pub(crate) fn item(&self, id: NodeId, path: PathHash) -> ItemHash {
        let node = self.get(id);
        node_item(path, node, self.acls.hash(node.acl))
    }

    pub(crate) fn stat(&self, id: NodeId) -> Stat {
        let node = self.get(id);
        let num_children = node.child_count() as u32;
        Stat {
            czxid: node.czxid,
            mzxid: node.mzxid,
            pzxid: node.pzxid(),
            ctime_ms: node.ctime_ms,
            mtime_ms: node.mtime_ms,
            version: node.version,
            // Creations plus deletions, where deletions are creations minus the current children.
            cversion: (node.created() as i32).wrapping_mul(2).wrapping_sub(num_children as i32),
            aversion: node.aversion,
            ephemeral_owner: node.life.owner(),
            data_length: node.data.as_slice().len() as u32,
            num_children,
        }
    }

    pub(crate) fn acl(&self, id: NodeId) -> &Arc<[Acl]> {
        self.acls.get(self.get(id).acl)
    }

    /// All descendants of a node, in an order that differs between replicas.
    pub(crate) fn below(&self, top: NodeId) -> impl Iterator<Item = NodeId> + '_ {
        let mut open: Vec<NodeId> = self.children_of(top).collect();
        std::iter::from_fn(move || {
            let id = open.pop()?;
            open.extend(self.children_of(id));
            Some(id)
        })
    }

    pub(crate) fn children_of(&self, id: NodeId) -> impl Iterator<Item = NodeId> + '_ {
        self.get(id).directory.iter().flat_map(|directory| directory.children.iter())
    }

    /// Adjusts the descendant usage of a node and of all its ancestors. The cost is proportional to the depth.
    ///
    /// Snapshots do not contain usage, so this saves no images.
    pub(crate) fn add_below(&mut self, id: NodeId, nodes: i64, bytes: i64) {
        let mut next = id;
        loop {
            let Slot::Taken(node) = self.slot_mut(next) else { panic!("an ancestor's slot is occupied") };
            let directory = node.directory.as_mut().expect("a parent has a directory");
            directory.below = directory.below.after(nodes, bytes);
            if next == Self::ROOT {
                return;
            }
            next = node.parent;
        }
    }

    /// Adds a node to the transient memory and to its owner's (`sign` is 1), or subtracts it before a change (-1).
    pub(crate) fn count_transient(&mut self, id: NodeId, sign: i64, sessions: &mut Sessions) {
        let node = self.get(id);
        let owner = match node.life.kind() {
            Kind::Ephemeral(owner) => Some(owner),
            Kind::Container(_) if node.child_count() == 0 && node.data.bytes() == 0 => None,
            _ => return,
        };
        let overhead = NODE_BYTES + node.name.as_bytes().len() as u64 + self.acls.bytes_of(node.acl);
        let bytes = sign * (overhead as i64 + node.data.bytes());
        self.transient_bytes = self.transient_bytes.saturating_add_signed(bytes);
        if let Some(owner) = owner {
            sessions.add_ephemeral_bytes(owner, bytes);
        }
    }

    /// The usage of a node's subtree, including the node itself.
    pub(crate) fn usage(&self, id: NodeId) -> Usage {
        let node = self.get(id);
        node.below().after(1, node.data.bytes())
    }

    /// Visits every node that is reachable from the root, parents first, until `visit` breaks.
    pub(crate) fn walk(&self, mut visit: impl FnMut(NodeId, &str) -> ControlFlow<()>) {
        let mut path = String::new();
        let mut open = vec![(Self::ROOT, 0)];
        while let Some((id, parent_length)) = open.pop() {
            path.truncate(parent_length);
            if id != Self::ROOT {
                path.push('/');
                path.push_str(self.get(id).name.as_str());
            }
            let shown = if id == Self::ROOT { "/" } else { &path };
            if visit(id, shown).is_break() {
                return;
            }
            if let Some(directory) = &self.get(id).directory {
                open.extend(directory.children.iter().map(|child| (child, path.len())));
            }
        }
    }

    /// Adds all nodes to a digest that is being recomputed.
    pub(crate) fn add_to(&self, digest: &mut Digest) {
        self.walk(|id, path| {
            digest.add(self.item(id, PathHash::of(path)));
            ControlFlow::Continue(())
        });
    }

    pub(crate) fn freeze(&mut self) {
        self.images = Some(Images::new(self.slot_count()));
    }

    pub(crate) fn thaw(&mut self) {
        self.images = None;
    }

    /// The next slot of the frozen state with its node, if it had one. Returns `None` after the last slot.
    pub(crate) fn next_frozen(&mut self) -> Option<(NodeId, Option<Image>)> {
        let (id, kept) = self.images.as_mut()?.step()?;
        let image = match kept {
            Some(image) => image,
            None => self.try_get(id).map(|node| Image::of(node, &self.acls)),
        };
        Some((id, image))
    }

    fn keep_image(&mut self, id: NodeId) {
        if let Some(images) = &self.images
            && images.needs(id)
        {
            let image = self.try_get(id).map(|node| Image::of(node, &self.acls));
            self.images.as_mut().expect("checked above").keep(id, image);
        }
    }
}
