//! Loads a tree from the parts of a snapshot. The input is untrusted: the result is either an error, or a tree that
//! satisfies its invariants and has the recorded digest.

use super::{
    format::{EXPLICIT_CONTAINER, FORMAT, Head, KEPT_PARENT, OutcomeItem, SessionItem, Tail},
    stored::{Stored, StoredNode, Unreadable},
};
use crate::{
    Access, Acl, DesiredMembership, LEVEL_MAX, Limits, MemberId, SessionEnd, SessionId, Tree, Zxid,
    reaping::is_lock_note,
    state::{
        digest::{PathHash, end_code},
        members::StreamState,
        node::{AclId, Data, Kind as NodeKind, Life, Name, Node, NodeId, Retention, TTL_MS_MAX},
        nodes::Nodes,
        quotas::Quotas,
        sessions::SessionRecord,
    },
    writes::RESERVED,
};

/// Builds a tree from the parts of a snapshot.
#[derive(Debug)]
pub struct TreeLoader {
    tree: Tree,
    parts: u64,
    has_head: bool,
    last_session: Option<SessionId>,
    tail: Option<Tail>,
    /// The snapshot's node ids in ascending order, indexed by the new ids. Parent links hold snapshot ids until `link`.
    ids: Vec<u32>,
}

/// An ACL of the current part.
struct PartList {
    list: Vec<Acl>,
    /// The interned id, once a node uses the ACL.
    id: Option<AclId>,
}

/// Why a snapshot cannot be loaded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoadError {
    /// A part does not decode.
    #[error("failed to decode snapshot part {part}: {detail}")]
    Malformed {
        /// The zero-based index of the part.
        part: u64,
        /// A description of the problem.
        detail: String,
    },
    /// The parts decode, but violate an invariant of the tree.
    #[error("inconsistent snapshot: {detail}")]
    Contradiction {
        /// A description of the problem.
        detail: String,
    },
    /// A newer version wrote the snapshot.
    #[error(
        "unsupported snapshot format {found}: this version reads formats up to {known}; run the version that wrote it"
    )]
    Format {
        /// The snapshot's format.
        found: u32,
        /// The newest format that this version supports.
        known: u32,
    },
    /// The snapshot is truncated.
    #[error("the snapshot is truncated: its last part is missing")]
    Incomplete,
    /// The loaded state does not match the recorded digest.
    #[error("snapshot digest mismatch: expected {expected:016x}, computed {found:016x}")]
    Digest {
        /// The digest in the snapshot.
        expected: u64,
        /// The digest of the loaded state.
        found: u64,
    },
}

/// Why an item is invalid.
enum ItemError {
    Detail(String),
    Format(u32),
}

impl From<&str> for ItemError {
    fn from(detail: &str) -> Self {
        Self::Detail(detail.into())
    }
}

impl From<String> for ItemError {
    fn from(detail: String) -> Self {
        Self::Detail(detail)
    }
}

impl From<Unreadable> for ItemError {
    fn from(unreadable: Unreadable) -> Self {
        Self::Detail(unreadable.to_string())
    }
}

/// The limit on loaded counters. Real values are far lower, and values below it cannot overflow when incremented.
const COUNTER_MAX: u64 = 1 << 62;

impl TreeLoader {
    /// Creates a loader for a tree with these limits.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        Self {
            tree: Tree::without_nodes(limits),
            parts: 0,
            has_head: false,
            last_session: None,
            tail: None,
            ids: Vec::new(),
        }
    }

    /// Adds the next part.
    ///
    /// # Errors
    /// Fails if the part is malformed or has an unknown format. The loader must not be used after an error.
    pub fn add(&mut self, part: &[u8]) -> Result<(), LoadError> {
        self.add_items(part).map_err(|bad| match bad {
            ItemError::Detail(detail) => LoadError::Malformed { part: self.parts, detail },
            ItemError::Format(found) => LoadError::Format { found, known: FORMAT },
        })?;
        self.parts += 1;
        Ok(())
    }

    fn add_items(&mut self, mut part: &[u8]) -> Result<(), ItemError> {
        let mut lists: Vec<PartList> = Vec::new();
        while !part.is_empty() {
            let item = Stored::take(&mut part)?;
            if self.tail.is_some() {
                return Err("unexpected item after the trailer".into());
            }
            if self.has_head == matches!(item, Stored::Head(_)) {
                return Err("the header must be the first item and appear only once".into());
            }
            match item {
                Stored::Head(head) => self.add_head(head)?,
                Stored::Session(session) => self.add_session(session)?,
                Stored::Outcome(outcome) => self.add_outcome(outcome)?,
                Stored::AclList(list) => lists.push(PartList { list: list.into(), id: None }),
                Stored::Node(node) => {
                    let list = lists.get_mut(node.acl as usize).ok_or("a node refers to a missing ACL")?;
                    self.add_node(&node, list)?;
                }
                Stored::Tail(tail) => self.tail = Some(tail),
            }
        }
        Ok(())
    }

    fn add_head(&mut self, head: Head) -> Result<(), ItemError> {
        if !(1..=FORMAT).contains(&head.format) {
            return Err(ItemError::Format(head.format));
        }
        if head.level > LEVEL_MAX {
            return Err(format!("feature level {} is not supported; run a newer version", head.level).into());
        }
        self.has_head = true;
        let tree = &mut self.tree;
        tree.zxid = Zxid(counter(head.zxid)?);
        for stream in head.streams {
            let state = StreamState { incarnation: stream.incarnation, next_seq: counter(stream.next_seq)? };
            tree.members.set_stream(member(stream.member)?, state, &mut tree.digest);
        }
        for disk in head.disks {
            tree.members.register(member(disk.member)?, disk.disk_id, &mut tree.digest);
        }
        tree.members.raise_level(head.level, &mut tree.digest);
        if let Some(ensemble_id) = head.ensemble_id {
            tree.members.name_ensemble(ensemble_id, &mut tree.digest);
        }
        if let Some(rules) = head.access {
            tree.set_access(Access::new(rules.into(), Zxid(counter(head.access_zxid)?)));
        }
        if head.desired_zxid > 0 {
            let entries = head.desired.into_iter().map(|entry| Ok((member(entry.member)?, entry.address)));
            let desired = DesiredMembership {
                members: entries.collect::<Result<_, ItemError>>()?,
                zxid: Zxid(counter(head.desired_zxid)?),
            };
            tree.members.set_desired(desired, &mut tree.digest);
        }
        for range in head.skipped {
            tree.members.skip(Zxid(range.start)..Zxid(range.end), &mut tree.digest);
        }
        Ok(())
    }

    fn add_session(&mut self, item: SessionItem) -> Result<(), ItemError> {
        let id = SessionId(item.id);
        let is_possible = matches!(Life::new(NodeKind::Ephemeral(id)).kind(), NodeKind::Ephemeral(_));
        if !is_possible || self.tree.sessions.get(id).is_some() {
            return Err(format!("session {id} is invalid or duplicated").into());
        }
        let record = SessionRecord {
            timeout_ms: item.timeout_ms,
            password: item.password.try_into().map_err(|_| "a session password is not 16 bytes long")?,
            client_name: item.client_name.into(),
            member: member(item.member)?,
            attachment: counter(item.attachment)?,
            // Each outcome that follows increments this.
            next_write: counter(item.first_write)?,
            ending: ending(item.ending)?,
        };
        let tree = &mut self.tree;
        tree.sessions.open(id, record, &mut tree.digest);
        self.last_session = Some(id);
        Ok(())
    }

    fn add_outcome(&mut self, item: OutcomeItem) -> Result<(), ItemError> {
        let session = self.last_session.ok_or("a write outcome has no session")?;
        let settled = item.settled().ok_or("invalid write outcome")?;
        self.tree.sessions.settle(session, settled, &mut self.tree.digest);
        Ok(())
    }

    fn add_node(&mut self, item: &StoredNode<'_>, list: &mut PartList) -> Result<(), ItemError> {
        match self.ids.last() {
            None if item.id != 0 || item.parent != 0 || !item.name.is_empty() => {
                return Err("the first node must be the root".into());
            }
            Some(last) if item.id <= *last => return Err("nodes are out of order".into()),
            Some(_) if matches!(item.name, "" | "." | "..") || item.name.contains('/') => {
                return Err(format!("invalid node name {:?}", item.name).into());
            }
            None | Some(_) => {}
        }
        let life = match Life::from_packed(item.life).kind() {
            NodeKind::Container(_) => Life::new(NodeKind::Container(retention(item))),
            kind => Life::new(kind),
        };
        if let NodeKind::Ttl { ttl_ms } = life.kind()
            && !(1..=TTL_MS_MAX).contains(&ttl_ms)
        {
            return Err("invalid TTL".into());
        }
        let acls = &mut self.tree.nodes.acls;
        let acl = match list.id {
            Some(id) => acls.acquire_again(id),
            None => *list.id.insert(acls.acquire(&list.list)),
        };
        let mut node = Node {
            parent: NodeId(item.parent),
            name: Name::new(item.name),
            data: Data::copy_of((!item.null_data).then_some(item.data)),
            acl,
            life,
            czxid: Zxid(item.czxid),
            mzxid: Zxid(item.mzxid),
            ctime_ms: item.ctime_ms,
            mtime_ms: item.mtime_ms,
            version: item.version,
            aversion: item.aversion,
            directory: None,
        };
        if item.created > 0 || item.pzxid != item.czxid {
            let directory = node.directory_mut();
            directory.created = counter(item.created)?;
            // A greater value is damage, which the digest then reveals.
            directory.queue_base = item.queue_base.min(item.created);
            directory.pzxid = Zxid(item.pzxid);
        }
        self.tree.nodes.insert(node);
        self.ids.push(item.id);
        Ok(())
    }

    /// Validates the snapshot, and returns the tree.
    ///
    /// # Errors
    /// Fails if the snapshot is truncated, is inconsistent, or does not match its digest.
    pub fn finish(mut self) -> Result<Tree, LoadError> {
        let tail = self.tail.take().ok_or(LoadError::Incomplete)?;
        let found = (self.tree.nodes.count() as u64, self.tree.sessions.count() as u64);
        if found != (tail.nodes, tail.sessions) {
            return Err(contradiction(format!(
                "found {} nodes and {} sessions, expected {} and {}",
                found.0, found.1, tail.nodes, tail.sessions
            )));
        }
        self.link()?;
        self.settle_nodes()?;
        self.tree.quotas = Quotas::of(&self.tree.nodes);
        let found = self.tree.digest();
        if found != tail.digest {
            return Err(LoadError::Digest { expected: tail.digest, found });
        }
        Ok(self.tree)
    }

    /// Translates the parent ids from the snapshot's numbering, and builds the child tables.
    fn link(&mut self) -> Result<(), LoadError> {
        let nodes = &mut self.tree.nodes;
        let mut child_counts = vec![0_u32; self.ids.len()];
        for index in 1..self.ids.len() {
            let node = nodes.get_mut(NodeId(index as u32));
            let parent_then = node.parent.0;
            // Fast path: the ids of most snapshots have no gaps.
            let parent = if self.ids.get(parent_then as usize) == Some(&parent_then) {
                parent_then as usize
            } else {
                self.ids.binary_search(&parent_then).map_err(|_| contradiction("a node has no parent".into()))?
            };
            node.parent = NodeId(parent as u32);
            child_counts[parent] += 1;
        }
        for id in (1..self.ids.len()).map(|index| NodeId(index as u32)) {
            let node = nodes.get(id);
            if !nodes.link_one_of(id, child_counts[node.parent.0 as usize] as usize) {
                let name = nodes.get(id).name.as_str();
                return Err(contradiction(format!("a node has two children named {name:?}")));
            }
        }
        Ok(())
    }

    /// Rebuilds the derived state (digest, usage, reaping index, ephemeral owners), and rejects cycles of parent links.
    fn settle_nodes(&mut self) -> Result<(), LoadError> {
        let Tree { nodes, sessions, reaping, digest, limits, .. } = &mut self.tree;
        if nodes.count() == 0 {
            return Err(contradiction("the root node is missing".into()));
        }
        if let Some(path) = RESERVED.iter().find(|path| nodes.find(path).is_none()) {
            return Err(contradiction(format!("{path} is missing")));
        }
        // The path limit also detects cycles, and limits the time spent on each node.
        let too_long = || contradiction("a path does not lead to the root or exceeds the length limit".into());
        let mut siblings = Siblings::default();
        for id in (0..self.ids.len()).map(|index| NodeId(index as u32)) {
            let node = nodes.get(id);
            let parent = node.parent;
            let bytes = node.data.bytes();
            let path = if id == Nodes::ROOT {
                "/"
            } else {
                if parent != siblings.parent {
                    siblings.count_into(nodes);
                    siblings = Siblings::below(nodes, parent, limits.path_bytes_max).ok_or_else(too_long)?;
                }
                siblings.next(nodes.get(id).name.as_str(), bytes)
            };
            if path.len() > limits.path_bytes_max {
                return Err(too_long());
            }
            let node = nodes.get(id);
            reaping.update(id, None, node.due_from_ms());
            digest.add(nodes.item(id, PathHash::of(path)));
            if let NodeKind::Ephemeral(owner) = node.life.kind() {
                if node.child_count() > 0 || sessions.get(owner).is_none() {
                    let detail = format!("ephemeral node {path} has children, or its session is missing");
                    return Err(contradiction(detail));
                }
                sessions.own(owner, node.czxid, id);
            }
            nodes.count_transient(id, 1, sessions);
        }
        siblings.count_into(nodes);
        Ok(())
    }
}

/// A run of consecutive nodes with the same parent, whose path is then computed only once.
struct Siblings {
    parent: NodeId,
    /// The path of the latest node, or initially of the parent, which is empty for the root.
    path: String,
    parent_path_bytes: usize,
    nodes: i64,
    data_bytes: i64,
}

impl Default for Siblings {
    fn default() -> Self {
        Self { parent: Nodes::ROOT, path: String::new(), parent_path_bytes: 0, nodes: 0, data_bytes: 0 }
    }
}

impl Siblings {
    /// Starts a run. Returns `None` if the parent's path is too long or has a cycle.
    fn below(nodes: &Nodes, parent: NodeId, path_bytes_max: usize) -> Option<Self> {
        let path = nodes.path_within(parent, path_bytes_max)?;
        Some(Self { parent, parent_path_bytes: path.len(), path, nodes: 0, data_bytes: 0 })
    }

    /// Counts the next node of the run, and returns its path.
    fn next(&mut self, name: &str, data_bytes: i64) -> &str {
        self.nodes += 1;
        self.data_bytes += data_bytes;
        self.path.truncate(self.parent_path_bytes);
        self.path.push('/');
        self.path.push_str(name);
        &self.path
    }

    fn count_into(&self, nodes: &mut Nodes) {
        nodes.add_below(self.parent, self.nodes, self.data_bytes);
    }
}

fn contradiction(detail: String) -> LoadError {
    LoadError::Contradiction { detail }
}

fn counter(value: u64) -> Result<u64, ItemError> {
    if value < COUNTER_MAX { Ok(value) } else { Err("a counter is out of range".into()) }
}

fn ending(code: u64) -> Result<Option<SessionEnd>, ItemError> {
    let known = [SessionEnd::Closed, SessionEnd::Expired].into_iter().find(|end| end_code(*end) == code);
    if known.is_some() || code == 0 {
        Ok(known)
    } else {
        Err(format!("unknown session termination code {code}").into())
    }
}

fn member(id: u32) -> Result<MemberId, ItemError> {
    Ok(MemberId(u8::try_from(id).map_err(|_| format!("invalid member id {id}"))?))
}

/// A version before 0.4.0 does not record how a container was created, so one that was written to is kept.
fn retention(item: &StoredNode<'_>) -> Retention {
    let is_written = item.aversion != 0 || (item.version != 0 && !is_lock_note(item.data));
    match item.retention {
        EXPLICIT_CONTAINER => Retention::Explicit,
        KEPT_PARENT => Retention::Kept,
        _ if is_written => Retention::Kept,
        _ => Retention::Implicit,
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;
    use crate::state::snapshot::format::{AclListItem, Item, Kind, NodeItem, ReplyItem, StreamItem};

    /// The items of a new tree with one session, whose ephemeral node is the item at index [`EPHEMERAL`].
    fn items() -> Vec<Item> {
        let node = |id, parent, name: &str| {
            Kind::Node(NodeItem { id, parent, name: name.into(), life: 0, ..NodeItem::default() })
        };
        let session =
            SessionItem { id: 9, password: vec![0; 16], attachment: 1, first_write: 1, ..SessionItem::default() };
        let mut ephemeral = node(7, 0, "e");
        if let Kind::Node(node) = &mut ephemeral {
            node.life = 9;
        }
        let kinds = vec![
            Kind::Head(Head { format: FORMAT, zxid: 5, ..Head::default() }),
            Kind::Session(session),
            Kind::Outcome(OutcomeItem { zxid: 1, replies: vec![ReplyItem::default()], ..OutcomeItem::default() }),
            Kind::AclList(AclListItem::from(&[Acl::open()][..])),
            node(0, 0, ""),
            node(1, 0, "zookeeper"),
            node(2, 1, "quota"),
            node(3, 1, "config"),
            ephemeral,
            Kind::Tail(Tail { nodes: 5, sessions: 1, digest: 0 }),
        ];
        kinds.into_iter().map(|kind| Item { kind: Some(kind) }).collect()
    }

    const OUTCOME: usize = 2;
    const LIST: usize = 3;
    const ROOT: usize = 4;
    const ZOOKEEPER: usize = 5;
    const QUOTA: usize = 6;
    const EPHEMERAL: usize = 8;
    const TAIL: usize = 9;

    fn load(items: &[Item]) -> Result<Tree, LoadError> {
        let mut loader = TreeLoader::new(Limits::DEFAULT);
        let part: Vec<u8> = items.iter().flat_map(Message::encode_length_delimited_to_vec).collect();
        loader.add(&part)?;
        loader.finish()
    }

    /// The error message from loading the items after `change` has modified them.
    fn said(change: impl FnOnce(&mut Vec<Item>)) -> String {
        let mut items = items();
        change(&mut items);
        load(&items).expect_err("the fixture's digest is wrong").to_string()
    }

    fn head(items: &mut [Item]) -> &mut Head {
        match &mut items[0].kind {
            Some(Kind::Head(head)) => head,
            other => panic!("{other:?}"),
        }
    }

    fn session(items: &mut [Item]) -> &mut SessionItem {
        match &mut items[1].kind {
            Some(Kind::Session(session)) => session,
            other => panic!("{other:?}"),
        }
    }

    fn outcome(items: &mut [Item]) -> &mut OutcomeItem {
        match &mut items[OUTCOME].kind {
            Some(Kind::Outcome(outcome)) => outcome,
            other => panic!("{other:?}"),
        }
    }

    fn node(items: &mut [Item], index: usize) -> &mut NodeItem {
        match &mut items[index].kind {
            Some(Kind::Node(node)) => node,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn fixture_loads_once_its_digest_is_correct() {
        let mut items = items();
        let Err(LoadError::Digest { expected: 0, found }) = load(&items) else { panic!("expected a digest mismatch") };

        items[TAIL].kind = Some(Kind::Tail(Tail { nodes: 5, sessions: 1, digest: found }));

        let tree = load(&items).expect("the digest is now correct");
        assert_eq!(tree.ephemerals(SessionId(9)), ["/e"]);
        assert_eq!(tree.digest_recomputed(), found);
    }

    #[test]
    fn newer_format_is_named_in_the_error() {
        let mut items = items();
        head(&mut items).format = FORMAT + 1;

        assert_eq!(load(&items).unwrap_err(), LoadError::Format { found: FORMAT + 1, known: FORMAT });
    }

    #[test]
    fn every_kind_of_inconsistency_is_rejected() {
        #[track_caller]
        fn check(sentence: &str, change: impl FnOnce(&mut Vec<Item>)) {
            let said = said(change);
            assert!(said.contains(sentence), "{said}");
        }

        check("header must be the first item", |items| drop(items.remove(0)));
        check("header must be the first item", |items| items.insert(1, items[0].clone()));
        check("counter is out of range", |items| head(items).zxid = u64::MAX);
        check("invalid member id 256", |items| {
            head(items).streams.push(StreamItem { member: 256, ..StreamItem::default() });
        });
        check("session 0x0000000000000000 is invalid", |items| session(items).id = 0);
        check("is invalid", |items| session(items).id = 0xff << 56 | 1);
        check("duplicated", |items| items.insert(1, items[1].clone()));
        check("16 bytes", |items| session(items).password.push(0));
        check("termination code 3", |items| session(items).ending = 3);
        check("outcome has no session", |items| drop(items.remove(1)));
        check("counter is out of range", |items| session(items).first_write = u64::MAX);
        check("counter is out of range", |items| session(items).attachment = u64::MAX);
        check("invalid write outcome", |items| outcome(items).refusal = 99);
        check("invalid write outcome", |items| outcome(items).replies.clear());
        check("missing ACL", |items| drop(items.remove(LIST)));
        check("must be the root", |items| drop(items.remove(ROOT)));
        check("must be the root", |items| node(items, ROOT).name = "x".into());
        check("out of order", |items| node(items, EPHEMERAL).id = 3);
        check("invalid node name \"a/b\"", |items| node(items, EPHEMERAL).name = "a/b".into());
        check("invalid node name \"\"", |items| node(items, EPHEMERAL).name.clear());
        check("invalid node name \"..\"", |items| node(items, EPHEMERAL).name = "..".into());
        check("invalid TTL", |items| node(items, EPHEMERAL).life = 0xff << 56);
        check("counter is out of range", |items| node(items, EPHEMERAL).created = u64::MAX);
        check("unknown item kind", |items| items.push(Item { kind: None }));
        check("after the trailer", |items| items.push(items[1].clone()));
        check("last part is missing", |items| drop(items.pop()));
        check("4 nodes and 1 sessions, expected 5 and 1", |items| drop(items.remove(EPHEMERAL)));
        check("has no parent", |items| node(items, EPHEMERAL).parent = 6);
        check("two children named \"zookeeper\"", |items| node(items, EPHEMERAL).name = "zookeeper".into());
        check("/zookeeper/quota is missing", |items| node(items, QUOTA).name = "quotas".into());
        check("/zookeeper is missing", |items| node(items, ZOOKEEPER).parent = 1);
        check("does not lead to the root", |items| node(items, EPHEMERAL).parent = 7);
        check("its session is missing", |items| node(items, EPHEMERAL).life = 8);
        check("has children", |items| node(items, ZOOKEEPER).life = 9);
        check("exceeds the length limit", |items| {
            node(items, EPHEMERAL).name = "x".repeat(Limits::DEFAULT.path_bytes_max)
        });
    }

    #[test]
    fn snapshot_without_parts_or_root_is_rejected() {
        assert_eq!(TreeLoader::new(Limits::DEFAULT).finish().unwrap_err(), LoadError::Incomplete);
        let tail = Item { kind: Some(Kind::Tail(Tail::default())) };
        let head = Item { kind: Some(Kind::Head(Head { format: FORMAT, ..Head::default() })) };
        assert!(load(&[head, tail]).unwrap_err().to_string().contains("root node is missing"));
    }
}
