//! The commands that join and leave a wait queue.

use smallvec::SmallVec;

use crate::{
    CreateMode, Join, Refusal, Reply, Tree,
    access::to_create,
    command::NewNode,
    levels::{QUEUE_LEVEL, SINGLE_NODE_LEVEL},
    path::{name_of, parent_of},
    sequence::Numbering,
    state::node::{Kind, NodeId, Retention},
    work::Work,
};

/// The most ancestors that one [`Join`] creates, so that its work is proportional to its size.
pub const JOIN_ANCESTORS_MAX: usize = 8;

impl Tree {
    pub(crate) fn join(&mut self, join: &Join, work: &mut Work<'_>) -> Result<Reply, Refusal> {
        let is_valid = join.first.mode == CreateMode::EphemeralSequential && !join.second.contains('/');
        if self.level() < QUEUE_LEVEL || !is_valid {
            return Err(Refusal::BadArguments);
        }
        work.undo = Some(SmallVec::new());
        self.create_entry(join, work).inspect_err(|_| self.roll_back(work))
    }

    fn create_entry(&mut self, join: &Join, work: &mut Work<'_>) -> Result<Reply, Refusal> {
        let Join { first, second, if_empty, is_single } = join;
        let is_single = *is_single && self.level() >= SINGLE_NODE_LEVEL;
        let acl = if is_single { join.acl() } else { &first.acl };
        let (missing, mut parent) = self.missing_ancestors(&first.path);
        for ancestor in missing.into_iter().rev() {
            let node = NewNode { path: ancestor, data: Some(&[]), mode: CreateMode::Parent, acl };
            // The client then creates the ancestors itself, and gets an error that names the right one.
            if self.access.would_refuse(&work.author.identities, to_create(node)) {
                return Err(Refusal::NoNode);
            }
            let (id, _) = self.create_in(parent, node, Numbering::Appended, work).map_err(|_| Refusal::NoNode)?;
            parent = Some(id);
        }
        let node = NewNode { acl, ..first.node() };
        let numbering = if is_single { Numbering::ForAllClients } else { Numbering::Appended };
        let created = self.create_in(parent, node, numbering, work)?;
        let reply = self.reply_for(created);
        if *if_empty && parent.is_some_and(|id| self.nodes.get(id).child_count() > 1) {
            return Err(Refusal::NotEmpty);
        }
        if !second.is_empty() {
            let directory = &first.path[..first.path.len() - name_of(&first.path).len()];
            let path = [directory, second].concat();
            self.create_in(parent, NewNode { path: &path, ..node }, Numbering::Appended, work)?;
        }
        Ok(reply)
    }

    /// The ancestors of `path` that a [`Join`] would create, the nearest first, and the node above them if it exists.
    pub(crate) fn missing_ancestors<'a>(
        &self,
        path: &'a str,
    ) -> (SmallVec<[&'a str; JOIN_ANCESTORS_MAX]>, Option<NodeId>) {
        let mut missing = SmallVec::new();
        let mut ancestor = parent_of(path);
        let (nearest, existing) = self.nodes.find_nearest(ancestor);
        while ancestor != existing && missing.len() < JOIN_ANCESTORS_MAX {
            missing.push(ancestor);
            ancestor = parent_of(ancestor);
        }
        (missing, (ancestor == existing).then_some(nearest))
    }

    pub(crate) fn leave(&mut self, path: &str, with_parent: bool, work: &mut Work<'_>) -> Result<Reply, Refusal> {
        if self.level() < QUEUE_LEVEL {
            return Err(Refusal::BadArguments);
        }
        let session = work.author.session;
        let first_id = self.nodes.find(path).ok_or(Refusal::NoNode)?;
        let first = self.nodes.get(first_id);
        if first.life.owner() != session {
            return Err(Refusal::NoNode);
        }
        let czxid = first.czxid;
        let parent_id = first.parent;
        let owned = &self.sessions.get(session).expect("the author was checked").ephemerals;
        let entry = owned.range((czxid, NodeId(0))..=(czxid, NodeId(u32::MAX)));
        // In path order, because node ids differ between replicas.
        let path_of = |id| if id == first_id { path.to_owned() } else { self.nodes.path(id) };
        let mut nodes: SmallVec<[_; 2]> = entry.map(|(_, id)| (path_of(*id), *id)).collect();
        nodes.sort_unstable();
        for (path, id) in nodes {
            self.remove(id, path, work);
        }
        let parent = self.nodes.get(parent_id);
        let is_unused = parent.child_count() == 0 && parent.life.kind() == Kind::Container(Retention::Implicit);
        if with_parent && self.level() >= SINGLE_NODE_LEVEL && parent.czxid == czxid && is_unused {
            self.remove(parent_id, parent_of(path).to_owned(), work);
        }
        Ok(Reply::Done)
    }
}
