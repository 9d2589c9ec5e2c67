//! Finds the parts of a subtree that a client may read, without revealing the names of other nodes.

use std::collections::BTreeSet;

use crate::{AccessRequest, Identity, Permissions, Tree, allows, state::node::NodeId};

/// The most nodes whose ACLs one search examines. Any further nodes count as denied.
const NODES_MAX: usize = 50_000;
const SEQUENCE_DIGITS: usize = 10;

/// What a client may read at and below a path.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Readable {
    /// The sorted roots of the subtrees that the client may read. They need not exist.
    pub subtrees: Vec<String>,
    /// Whether the client may read every node.
    pub all_nodes: bool,
    /// Whether the client may read every ephemeral sequential node and its parent.
    pub all_sequential_ephemerals: bool,
}

impl Tree {
    /// Returns what `identities` may read at and below `path`, and adds the number of examined items to `work`.
    #[must_use]
    pub fn readable_below(&self, path: &str, identities: &[Identity], work: &mut usize) -> Readable {
        let is_granted = |path: &str| !self.access.refuses(identities, AccessRequest::Read(path));
        let is_open = |id: NodeId| allows(self.nodes.acl(id), Permissions::READ, identities);
        let is_readable = |path: &str| is_granted(path) && self.nodes.find(path).is_none_or(is_open);
        let prefix = format!("{}/", path.trim_end_matches('/'));
        if !is_readable(path) {
            // A path whose parent is granted could come from another client's rule, so only the topmost ones are
            // listed.
            let is_topmost = |top: &str| !is_granted(&top[..top.rfind('/').unwrap_or(0).max(1)]);
            let granted = self.access.rules().grants.iter().flat_map(|grant| grant.read.iter().chain(&grant.write));
            let below = granted.inspect(|_| *work += 1).filter(|top| top.starts_with(&prefix));
            let subtrees: BTreeSet<_> = below.filter(|top| is_readable(top) && is_topmost(top)).cloned().collect();
            return Readable { subtrees: subtrees.into_iter().collect(), ..Readable::default() };
        }

        let is_every_acl_open =
            self.nodes.acls.iter().inspect(|_| *work += 1).all(|list| allows(list, Permissions::READ, identities));
        let all_nodes = is_every_acl_open
            || self.nodes.find(path).is_none_or(|top| {
                self.nodes.get(top).below().nodes as usize <= NODES_MAX
                    && self.nodes.below(top).inspect(|_| *work += 1).all(is_open)
            });
        let is_hidden = |id: NodeId| {
            let node = self.nodes.get(id);
            node.name.as_bytes().iter().rev().take_while(|byte| byte.is_ascii_digit()).count() >= SEQUENCE_DIGITS
                && !(is_open(id) && is_open(node.parent))
                && self.nodes.path(id).starts_with(&prefix)
        };
        let ephemerals = self.sessions.iter().flat_map(|(_, session)| session.ephemerals.iter().map(|(_, id)| *id));
        let mut ephemerals = ephemerals.inspect(|_| *work += 1).enumerate();
        let all_sequential_ephemerals = all_nodes || ephemerals.all(|(nth, id)| nth < NODES_MAX && !is_hidden(id));
        Readable { subtrees: vec![path.to_owned()], all_nodes, all_sequential_ephemerals }
    }
}
