//! The commands that join and leave a wait queue. They create and delete the same nodes as a client's transactions would.

use crate::{
    Create, CreateMode, Join, Refusal, Reply, Tree,
    access::to_create,
    levels::QUEUE_LEVEL,
    path::{name_of, parent_of},
    state::node::NodeId,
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
        work.undo = Some(Vec::new());
        self.create_entry(join, work).inspect_err(|_| self.roll_back(work))
    }

    fn create_entry(&mut self, join: &Join, work: &mut Work<'_>) -> Result<Reply, Refusal> {
        let Join { first, second, if_empty } = join;
        let mut node = Create { data: Some(Default::default()), mode: CreateMode::Parent, ..first.clone() };
        let (missing, mut parent) = self.missing_ancestors(&first.path);
        for ancestor in missing.into_iter().rev() {
            ancestor.clone_into(&mut node.path);
            // The client then creates the ancestors itself, and gets an error that names the right one.
            if self.access.would_refuse(&work.author.identities, to_create(&node))
                || self.create_in(parent, &node, work).is_err()
            {
                return Err(Refusal::NoNode);
            }
            parent = parent.and_then(|above| self.nodes.child(above, name_of(ancestor)));
        }
        let reply = self.create_in(parent, first, work)?;
        if *if_empty && parent.is_some_and(|id| self.nodes.get(id).child_count() > 1) {
            return Err(Refusal::NotEmpty);
        }
        if !second.is_empty() {
            let directory = &first.path[..first.path.len() - name_of(&first.path).len()];
            let path = [directory, second].concat();
            self.create_in(parent, &Create { path, data: first.data.clone(), mode: first.mode, acl: node.acl }, work)?;
        }
        Ok(reply)
    }

    /// The ancestors of `path` that a [`Join`] would create, the nearest first, and the node above them if it exists.
    pub(crate) fn missing_ancestors<'a>(&self, mut path: &'a str) -> (Vec<&'a str>, Option<NodeId>) {
        let mut missing = Vec::new();
        loop {
            path = parent_of(path);
            let found = self.nodes.find(path);
            if found.is_some() || missing.len() == JOIN_ANCESTORS_MAX {
                return (missing, found);
            }
            missing.push(path);
        }
    }

    pub(crate) fn leave(&mut self, path: &str, work: &mut Work<'_>) -> Result<Reply, Refusal> {
        if self.level() < QUEUE_LEVEL {
            return Err(Refusal::BadArguments);
        }
        let session = work.author.session;
        let first = self.nodes.find(path).map(|id| self.nodes.get(id));
        let czxid = first.filter(|node| node.life.owner() == session).ok_or(Refusal::NoNode)?.czxid;
        let owned = &self.sessions.get(session).expect("the author was checked").ephemerals;
        let entry = owned.range((czxid, NodeId(0))..=(czxid, NodeId(u32::MAX)));
        // In path order, because node ids differ between replicas.
        let mut nodes: Vec<_> = entry.map(|(_, id)| (self.nodes.path(*id), *id)).collect();
        nodes.sort_unstable();
        for (path, id) in nodes {
            self.remove(id, path, work);
        }
        Ok(Reply::Done)
    }
}
