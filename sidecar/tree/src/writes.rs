//! Client writes. Each runs all of its checks before it changes anything, in the order that determines ZooKeeper's
//! error precedence. The operations of a multi are applied in sequence, and rolled back if one fails.

use std::borrow::Cow;

use crate::{
    AccessMode, Acl, Change, Check, Create, CreateMode, Delete, MultiOp, Op, Outcome, Reap, Refusal, Reply, SessionEnd,
    SessionId, SetAcl, SetData, Tree, Zxid,
    acl::{self, Permissions},
    command::NewNode,
    levels::{CONDITIONAL_LEVEL, OWN_DELETION_LEVEL},
    not_a_write,
    path::{self, name_of, parent_of},
    reaping::{is_lock_note, relies_on_parent},
    sequence::Numbering,
    state::{
        digest::PathHash,
        node::{Data, Kind, Life, Name, Node, NodeId, Retention, TTL_MS_MAX},
        nodes::Nodes,
        quotas,
    },
    work::{Undo, Work},
};

impl Tree {
    /// Checks a write against the access policy, and executes it.
    pub(crate) fn perform(&mut self, op: &Op, work: &mut Work<'_>) -> Outcome {
        if self.access.mode() == AccessMode::On
            && let Some(refused) = self.access.ungranted_part(&work.author.identities, op)
            && !self.releases_own_nodes(op, work.author.session)
        {
            return Err(refused);
        }
        self.execute(op, &[], work)
    }

    /// `mzxids` has the condition of each operation, or is empty.
    fn execute(&mut self, op: &Op, mzxids: &[Option<Zxid>], work: &mut Work<'_>) -> Outcome {
        let mzxid = mzxids.first().copied().flatten();
        match op {
            Op::Create(create) => Ok(self.create(create, work)?),
            Op::SetData(set) => Ok(self.set_data(set, mzxid, work)?),
            Op::SetAcl(set) => Ok(self.set_acl(set, work)?),
            Op::Delete(delete) => Ok(self.delete(delete, mzxid, work)?),
            Op::Multi(ops) => self.multi(ops, mzxids, work),
            Op::Join(join) => Ok(self.join(join, work)?),
            Op::Leave { path, with_parent } => Ok(self.leave(path, *with_parent, work)?),
            Op::Conditional(_) if self.level() < CONDITIONAL_LEVEL => Err(Refusal::BadArguments.into()),
            Op::Conditional(conditional) => self.execute(conditional.write(), conditional.mzxids(), work),
            not_a_write!() => unreachable!("these are not writes of clients"),
        }
    }

    pub(crate) fn create(&mut self, create: &Create, work: &mut Work<'_>) -> Result<Reply, Refusal> {
        let parent = self.nodes.find(parent_of(&create.path));
        let created = self.create_in(parent, create.node(), Numbering::Appended, work)?;
        Ok(self.reply_for(created))
    }

    pub(crate) fn reply_for(&self, (id, path): (NodeId, Cow<'_, str>)) -> Reply {
        Reply::Created { path: path.into_owned(), stat: self.nodes.stat(id) }
    }

    /// Creates a node whose `parent` has been looked up, and returns it with its path.
    pub(crate) fn create_in<'a>(
        &mut self,
        parent: Option<NodeId>,
        create: NewNode<'a>,
        numbering: Numbering,
        work: &mut Work<'_>,
    ) -> Result<(NodeId, Cow<'a, str>), Refusal> {
        let (kind, is_sequential) = kind_of(create, work.author.session)?;
        if create.data.is_some_and(|data| data.len() > self.limits.node_bytes_max) {
            return Err(Refusal::LimitExceeded);
        }
        if is_malformed(create.path) {
            return Err(Refusal::BadArguments);
        }
        let acl = acl::normalize(create.acl, &work.author.identities, &self.limits, self.level())?;
        let parent = parent.ok_or(Refusal::NoNode)?;
        self.check_access(parent, Permissions::CREATE, work)?;
        self.check_new_record(create, &work.author.identities)?;

        let sequence = is_sequential.then(|| self.next_sequence(parent, create, numbering)).transpose()?;
        let path = match &sequence {
            Some(sequence) => Cow::Owned(numbering.path(create.path, sequence.number)),
            None => Cow::Borrowed(create.path),
        };
        if path.len() > self.limits.path_bytes_max {
            return Err(Refusal::LimitExceeded);
        }
        path::check(&path).map_err(|_| Refusal::BadArguments)?;
        let name = name_of(&path);
        // Only the root has no name.
        if let Some(existing) = if name.is_empty() { Some(Nodes::ROOT) } else { self.nodes.child(parent, name) } {
            // Clients take this refusal to mean that their persistent node exists.
            if create.mode == CreateMode::Persistent {
                self.keep_parent(existing, &path, work);
            }
            return Err(Refusal::NodeExists);
        }
        if matches!(self.nodes.get(parent).life.kind(), Kind::Ephemeral(_)) {
            return Err(Refusal::NoChildrenForEphemerals);
        }
        let passed = self.check_quota(&path, 1, create.data.map_or(0, |data| data.len() as i64))?;

        if relies_on_parent(create) {
            self.keep_parent(parent, parent_of(&path), work);
        }
        let parent_pzxid = self.nodes.get(parent).pzxid();
        let queue_base = self.nodes.get(parent).queue_base();
        let acl = self.nodes.acls.acquire(&acl);
        let id = self.nodes.insert(Node {
            parent,
            name: Name::new(name),
            data: self.usage_at(&path).unwrap_or_else(|| Data::copy_of(create.data)),
            acl,
            life: Life::new(kind),
            czxid: work.zxid,
            mzxid: work.zxid,
            ctime_ms: work.stamp_ms,
            mtime_ms: work.stamp_ms,
            version: 0,
            aversion: 0,
            directory: None,
        });
        if let Some((id, data)) = self.sibling_usage(&path) {
            work.remember(|| Undo::Usage { id, data });
        }
        self.attach(id, &path);
        // After the child is linked, so that a new container does not enter the reaping index in between.
        self.change_node(parent, parent_of(&path), |node| {
            let directory = node.directory_mut();
            directory.created += 1;
            directory.queue_base = sequence.map_or(queue_base, |sequence| sequence.queue_base);
            directory.pzxid = work.zxid;
        });
        work.remember(|| Undo::Create { id, parent_pzxid, queue_base });
        work.changes.push(Change::Created { path: str::to_owned(&path) });
        work.changes.extend(passed);
        Ok((id, path))
    }

    pub(crate) fn set_data(
        &mut self,
        set: &SetData,
        mzxid: Option<Zxid>,
        work: &mut Work<'_>,
    ) -> Result<Reply, Refusal> {
        if set.data.as_ref().is_some_and(|data| data.len() > self.limits.node_bytes_max) {
            return Err(Refusal::LimitExceeded);
        }
        let id = self.find_valid(&set.path)?;
        self.check_access(id, Permissions::WRITE, work)?;
        self.check_not_record(&set.path, &work.author.identities)?;
        let node = self.nodes.get(id);
        let data = Data::copy_of(set.data.as_deref());
        let more_bytes = data.bytes() - node.data.bytes();
        let passed = self.check_quota(&set.path, 0, more_bytes)?;
        check_version(set.version, node.version)?;
        check_mzxid(mzxid, node.mzxid)?;

        let mzxid = node.mzxid;
        let mtime_ms = node.mtime_ms;
        if !is_lock_note(data.as_slice()) {
            self.keep_parent(id, &set.path, work);
        }
        let old = self.change_node(id, &set.path, |node| {
            node.mzxid = work.zxid;
            node.mtime_ms = work.stamp_ms;
            node.version = node.version.wrapping_add(1);
            std::mem::replace(&mut node.data, data)
        });
        if more_bytes != 0 {
            self.show_usages(&set.path);
        }
        self.quota_node_set(&set.path);
        work.remember(|| Undo::SetData { id, data: old, mzxid, mtime_ms });
        work.changes.push(Change::DataChanged { path: set.path.clone() });
        work.changes.extend(passed);
        Ok(Reply::Stat(self.nodes.stat(id)))
    }

    fn set_acl(&mut self, set: &SetAcl, work: &mut Work<'_>) -> Result<Reply, Refusal> {
        path::check(&set.path).map_err(|_| Refusal::BadArguments)?;
        let list = acl::normalize(&set.acl, &work.author.identities, &self.limits, self.level())?;
        let id = self.nodes.find(&set.path).ok_or(Refusal::NoNode)?;
        self.check_access(id, Permissions::ADMIN, work)?;
        check_version(set.version, self.nodes.get(id).aversion)?;

        self.keep_parent(id, &set.path, work);
        let new = self.nodes.acls.acquire(&list);
        let old = self.change_node(id, &set.path, |node| {
            node.aversion = node.aversion.wrapping_add(1);
            std::mem::replace(&mut node.acl, new)
        });
        self.nodes.acls.release(old);
        Ok(Reply::Stat(self.nodes.stat(id)))
    }

    pub(crate) fn delete(
        &mut self,
        delete: &Delete,
        mzxid: Option<Zxid>,
        work: &mut Work<'_>,
    ) -> Result<Reply, Refusal> {
        if is_malformed(&delete.path) || RESERVED.contains(&delete.path.as_str()) {
            return Err(Refusal::BadArguments);
        }
        let parent = self.nodes.find(parent_of(&delete.path)).ok_or(Refusal::NoNode)?;
        // ZooKeeper clients, whose writes are not numbered, get ZooKeeper's result.
        self.check_access(parent, Permissions::DELETE, work).or_else(|refusal| {
            let is_exempt = work.author.write.is_some() && self.releases_own_node(delete, work.author.session);
            if is_exempt { Ok(()) } else { Err(refusal) }
        })?;
        // Like ZooKeeper, report any other malformed path as a missing node.
        path::check(&delete.path).map_err(|_| Refusal::NoNode)?;
        let id = self.nodes.child(parent, name_of(&delete.path)).ok_or(Refusal::NoNode)?;
        let node = self.nodes.get(id);
        check_version(delete.version, node.version)?;
        check_mzxid(mzxid, node.mzxid)?;
        if node.child_count() > 0 {
            return Err(Refusal::NotEmpty);
        }

        self.remove(id, delete.path.clone(), work);
        Ok(Reply::Done)
    }

    /// Whether this deletes an ephemeral node of the session, as closing the session would. That needs no permission, so
    /// that a client that has lost its permission does not keep others waiting for its locks.
    fn releases_own_node(&self, delete: &Delete, session: SessionId) -> bool {
        self.level() >= OWN_DELETION_LEVEL
            && self.nodes.find(&delete.path).is_some_and(|id| self.nodes.get(id).life.owner() == session)
    }

    fn releases_own_nodes(&self, op: &Op, session: SessionId) -> bool {
        let is_own = |delete| self.releases_own_node(delete, session);
        match op {
            Op::Delete(delete) => is_own(delete),
            Op::Multi(ops) => ops.iter().all(|op| matches!(op, MultiOp::Delete(delete) if is_own(delete))),
            Op::Conditional(conditional) => self.releases_own_nodes(conditional.write(), session),
            Op::Leave { .. } => true,
            Op::Create(_) | Op::SetData(_) | Op::SetAcl(_) | Op::Join(_) | not_a_write!() => false,
        }
    }

    pub(crate) fn check(&mut self, check: &Check, mzxid: Option<Zxid>, work: &mut Work<'_>) -> Result<Reply, Refusal> {
        let id = self.find_valid(&check.path)?;
        self.check_access(id, Permissions::READ, work)?;
        let node = self.nodes.get(id);
        check_version(check.version, node.version)?;
        check_mzxid(mzxid, node.mzxid)?;
        Ok(Reply::Done)
    }

    /// If the node is an implicit parent, stops the leader from reaping it.
    fn keep_parent(&mut self, id: NodeId, path: &str, work: &mut Work<'_>) {
        if self.nodes.get(id).life.kind() == Kind::Container(Retention::Implicit) {
            self.change_node(id, path, |node| node.life = Life::new(Kind::Container(Retention::Kept)));
            work.remember(|| Undo::Keep { id });
        }
    }

    /// Deletes a container or TTL node that the leader found to be due, if it still is.
    pub(crate) fn reap(&mut self, reap: &Reap, work: &mut Work<'_>) -> Result<Reply, Refusal> {
        let id = self.nodes.find(&reap.path).ok_or(Refusal::NoNode)?;
        let node = self.nodes.get(id);
        if node.czxid != reap.czxid {
            return Err(Refusal::NoNode);
        }
        if node.child_count() > 0 {
            return Err(Refusal::NotEmpty);
        }
        if node.reapable_from_ms().is_none_or(|due_from_ms| due_from_ms > work.stamp_ms) {
            return Err(Refusal::BadVersion);
        }
        self.remove(id, reap.path.clone(), work);
        Ok(Reply::Done)
    }

    /// Deletes a session's ephemeral nodes in path order, and then the session. Quota nodes go last, so that their
    /// usage reflects the other deletions. With more than `nodes_max` nodes, only the oldest are deleted, and the
    /// session remains ending.
    pub(crate) fn end_session(&mut self, session: SessionId, end: SessionEnd, nodes_max: u32, work: &mut Work<'_>) {
        for (_, path, id) in self.oldest_ephemerals(session, nodes_max as usize) {
            self.remove(id, path, work);
        }
        if self.sessions.get(session).is_some_and(|live| !live.ephemerals.is_empty()) {
            if self.sessions.begin_end(session, end, &mut self.digest) {
                work.changes.push(Change::SessionEnding { session, end });
            }
            return;
        }
        let end = self.sessions.end(session, &mut self.digest).unwrap_or(end);
        work.changes.push(Change::SessionEnded { session, end });
    }

    /// A session's oldest `count_min` nodes and any that share a czxid with the last of them, in deletion order. The
    /// flag marks quota nodes. The batch is chosen by czxid, because node ids differ between replicas.
    fn oldest_ephemerals(&self, session: SessionId, count_min: usize) -> Vec<(bool, String, NodeId)> {
        let mut oldest = Vec::new();
        let mut newest = None;
        for (czxid, id) in self.sessions.get(session).into_iter().flat_map(|live| &live.ephemerals) {
            if oldest.len() >= count_min && newest.is_some_and(|newest| newest != czxid) {
                break;
            }
            newest = Some(czxid);
            let path = self.nodes.path(*id);
            oldest.push((quotas::is_below_quotas(&path), path, *id));
        }
        oldest.sort_unstable();
        oldest
    }

    /// Deletes a node that has no children.
    pub(crate) fn remove(&mut self, id: NodeId, path: String, work: &mut Work<'_>) {
        let parent = self.nodes.get(id).parent;
        let parent_pzxid = self.nodes.get(parent).pzxid();
        self.detach(id, &path);
        // If this command has already deleted a sibling, the parent's pzxid is up to date.
        if parent_pzxid != work.zxid {
            self.change_node(parent, parent_of(&path), |node| node.directory_mut().pzxid = work.zxid);
        }
        work.changes.push(Change::Deleted { path, acl: self.nodes.acl(id).clone() });
        match &mut work.undo {
            Some(log) => log.push(Undo::Delete { id, parent_pzxid }),
            None => self.nodes.remove(id),
        }
    }

    /// Checks the author's permission on a node. Expensive results are cached, because a multi may repeat the check.
    fn check_access(&self, id: NodeId, wanted: Permissions, work: &mut Work<'_>) -> Result<(), Refusal> {
        let author = work.author;
        let list = self.nodes.acl(id);
        let identities = &*author.identities;
        if !acl::is_costly(list, identities) {
            return acl::check(list, wanted, identities);
        }
        let key = (self.nodes.get(id).acl, wanted);
        let allowed = *work.checked.entry(key).or_insert_with(|| acl::allows(list, wanted, identities));
        if allowed { Ok(()) } else { Err(Refusal::NoAuth) }
    }

    fn find_valid(&self, path: &str) -> Result<NodeId, Refusal> {
        path::check(path).map_err(|_| Refusal::BadArguments)?;
        self.nodes.find(path).ok_or(Refusal::NoNode)
    }

    /// Modifies a node, and updates the digest, the ancestors' usage and the reaping index.
    pub(crate) fn change_node<T>(&mut self, id: NodeId, path: &str, change: impl FnOnce(&mut Node) -> T) -> T {
        let node = self.nodes.get(id);
        let parent = node.parent;
        let due_before = node.due_from_ms();
        let bytes_before = node.data.bytes();
        let path = PathHash::of(path);
        self.digest.remove(self.nodes.item(id, path));
        self.nodes.count_transient(id, -1, &mut self.sessions);
        let result = change(self.nodes.get_mut(id));
        self.nodes.count_transient(id, 1, &mut self.sessions);
        let more_bytes = self.nodes.get(id).data.bytes() - bytes_before;
        if more_bytes != 0 && id != Nodes::ROOT {
            self.nodes.add_below(parent, 0, more_bytes);
        }
        self.digest.add(self.nodes.item(id, path));
        self.reaping.update(id, due_before, self.nodes.get(id).due_from_ms());
        result
    }

    /// Links a node of the arena into the tree, and updates all derived state.
    pub(crate) fn attach(&mut self, id: NodeId, path: &str) {
        let node = self.nodes.get(id);
        let parent = node.parent;
        let bytes = node.data.bytes();
        if let Kind::Ephemeral(owner) = node.life.kind() {
            self.sessions.own(owner, node.czxid, id);
        }
        self.digest.add(self.nodes.item(id, PathHash::of(path)));
        self.reaping.update(id, None, node.due_from_ms());
        // A node with children is neither reapable nor transient.
        if self.nodes.get(parent).child_count() == 0 {
            self.reaping.update(parent, self.nodes.get(parent).due_from_ms(), None);
            self.nodes.count_transient(parent, -1, &mut self.sessions);
        }
        self.nodes.link(id);
        self.nodes.count_transient(id, 1, &mut self.sessions);
        self.nodes.add_below(parent, 1, bytes);
        self.show_usages(path);
        self.quota_node_created(id, path);
    }

    /// The opposite of [`Tree::attach`].
    pub(crate) fn detach(&mut self, id: NodeId, path: &str) {
        self.quota_node_deleted(path);
        let node = self.nodes.get(id);
        let parent = node.parent;
        let bytes = node.data.bytes();
        if let Kind::Ephemeral(owner) = node.life.kind() {
            self.sessions.disown(owner, node.czxid, id);
        }
        self.digest.remove(self.nodes.item(id, PathHash::of(path)));
        self.reaping.update(id, node.due_from_ms(), None);
        self.nodes.count_transient(id, -1, &mut self.sessions);
        self.nodes.unlink(id);
        self.nodes.add_below(parent, -1, -bytes);
        if self.nodes.get(parent).child_count() == 0 {
            self.reaping.update(parent, None, self.nodes.get(parent).due_from_ms());
            self.nodes.count_transient(parent, 1, &mut self.sessions);
        }
        self.show_usages(path);
    }

    /// Creates the reserved nodes. No client created them, so their parents' counters stay at 0.
    pub(crate) fn create_reserved(&mut self) {
        let open = [Acl::open()];
        let read_only = [Acl { permissions: Permissions::READ, ..Acl::open() }];
        for path in RESERVED {
            let list: &[Acl] = if path == CONFIG { &read_only } else { &open };
            let parent = self.nodes.find(parent_of(path)).unwrap_or(Nodes::ROOT);
            let acl = self.nodes.acls.acquire(list);
            let id = self.nodes.insert(Node {
                parent,
                name: Name::new(name_of(path)),
                data: Data::default(),
                acl,
                life: Life::PERSISTENT,
                czxid: Zxid(0),
                mzxid: Zxid(0),
                ctime_ms: 0,
                mtime_ms: 0,
                version: 0,
                // ZooKeeper reports -1, because it sets this node's ACL after creating it.
                aversion: if path == CONFIG { -1 } else { 0 },
                directory: None,
            });
            if id == Nodes::ROOT {
                self.digest.add(self.nodes.item(id, PathHash::of(path)));
            } else {
                self.attach(id, path);
            }
        }
    }
}

pub(crate) const CONFIG: &str = "/zookeeper/config";

/// The nodes that every tree has, parents first.
pub(crate) const RESERVED: [&str; 4] = ["/", "/zookeeper", "/zookeeper/quota", CONFIG];

fn kind_of(create: NewNode<'_>, author: SessionId) -> Result<(Kind, bool), Refusal> {
    Ok(match create.mode {
        CreateMode::Persistent => (Kind::Persistent, false),
        CreateMode::PersistentSequential => (Kind::Persistent, true),
        CreateMode::Ephemeral => (Kind::Ephemeral(author), false),
        CreateMode::EphemeralSequential => (Kind::Ephemeral(author), true),
        // A stored command may not mark an explicit container, but an implicit parent never has data.
        CreateMode::Parent if create.data.is_none_or(<[u8]>::is_empty) => (Kind::Container(Retention::Implicit), false),
        CreateMode::Container | CreateMode::Parent => (Kind::Container(Retention::Explicit), false),
        CreateMode::PersistentWithTtl { ttl_ms } => (ttl(ttl_ms)?, false),
        CreateMode::PersistentSequentialWithTtl { ttl_ms } => (ttl(ttl_ms)?, true),
    })
}

/// Whether ZooKeeper rejects a path before it looks up the parent.
fn is_malformed(path: &str) -> bool {
    !path.contains('/') || memchr::memchr(0, path.as_bytes()).is_some()
}

fn ttl(ttl_ms: u64) -> Result<Kind, Refusal> {
    if (1..=TTL_MS_MAX).contains(&ttl_ms) { Ok(Kind::Ttl { ttl_ms }) } else { Err(Refusal::BadArguments) }
}

/// Checks an expected version, where -1 matches any.
fn check_version(wanted: i32, found: i32) -> Result<(), Refusal> {
    if wanted == -1 || wanted == found { Ok(()) } else { Err(Refusal::BadVersion) }
}

fn check_mzxid(wanted: Option<Zxid>, found: Zxid) -> Result<(), Refusal> {
    if wanted.is_none_or(|wanted| wanted == found) { Ok(()) } else { Err(Refusal::BadVersion) }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::{Applied, Author, Command, Limits, MemberId, MultiOp, StreamPosition};

    #[test]
    fn sequence_numbers_continue_past_i32_max() {
        let mut tree = Tree::new(Limits::DEFAULT);
        let mut seq = 0;
        let mut apply = |tree: &mut Tree, author: &Author, op| {
            seq += 1;
            let position = StreamPosition { member: MemberId(1), incarnation: 1, seq };
            match tree.apply(&Command { lane: position, stamp_ms: 0, author: author.clone(), op }) {
                Applied::Fresh { outcome: Ok(reply), .. } => reply,
                other => panic!("{other:?}"),
            }
        };
        let password = Bytes::from_static(&[0; 16]);
        let open = Op::OpenSession { timeout_ms: 1, password, client_name: String::new() };
        let Reply::Opened { session, attachment, .. } = apply(&mut tree, &Author::default(), open) else {
            panic!("expected `Opened`")
        };
        let author = Author { session, attachment, ..Author::default() };
        tree.change_node(Nodes::ROOT, "/", |root| root.directory_mut().created = i32::MAX as u64);
        let create = Op::Create(Create {
            path: "/n-".into(),
            data: None,
            mode: CreateMode::PersistentSequential,
            acl: vec![Acl::open()],
        });

        for (name, cversion) in [("/n-2147483647", -2), ("/n-2147483648", -1), ("/n-2147483649", 0)] {
            let Reply::Created { path, stat } = apply(&mut tree, &author, create.clone()) else {
                panic!("expected `Created`")
            };
            let root = tree.stat("/", &[]).unwrap();
            assert_eq!((path.as_str(), root.cversion, root.pzxid), (name, cversion, stat.czxid));
        }
        assert_eq!(tree.digest(), tree.digest_recomputed());
    }

    #[test]
    fn unused_acls_are_freed() {
        let mut tree = Tree::new(Limits::DEFAULT);
        let author = Author { identities: [crate::Identity::superuser()].into(), ..Author::default() };
        let list = |id: &str| {
            vec![Acl {
                permissions: Permissions::ALL,
                identity: crate::Identity { scheme: "digest".into(), id: format!("{id}:x") },
            }]
        };
        let before = tree.nodes.acls.len();
        let create = |path: &str, acl| {
            MultiOp::Create(Create { path: path.into(), data: None, mode: CreateMode::Persistent, acl })
        };
        let mut work = Work::new(Zxid(1), 0, &author);

        let fails = vec![
            create("/a", list("a")),
            MultiOp::Delete(Delete { path: "/a".into(), version: -1 }),
            create("/", list("b")),
        ];
        tree.perform(&Op::Multi(fails), &mut work).unwrap_err();
        assert_eq!(tree.nodes.acls.len(), before);

        tree.perform(&Op::Multi(vec![create("/a", list("a")), create("/b", list("a"))]), &mut work).unwrap();
        assert_eq!(tree.nodes.acls.len(), before + 1);
        let set = SetAcl { path: "/a".into(), acl: list("c"), version: -1 };
        tree.perform(&Op::SetAcl(set), &mut work).unwrap();
        assert_eq!(tree.nodes.acls.len(), before + 2);
        for path in ["/a", "/b"] {
            tree.perform(&Op::Delete(Delete { path: path.into(), version: -1 }), &mut work).unwrap();
        }
        assert_eq!(tree.nodes.acls.len(), before);
    }
}
