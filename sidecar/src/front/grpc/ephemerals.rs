//! `ListEphemerals`: the ephemeral nodes that a caller may see, found through their sessions.

use quorate_proto::v1 as proto;
use quorate_tree::{Identity, SessionId, Tree, Zxid};

use crate::replica::Replica;

/// The number of nodes that are examined at a time. Writes wait for that long.
const SLICE_NODES: usize = 256;
const PAGE_BYTES: usize = 1 << 20;
const DATA_BYTES_MAX: u32 = 4_096;
/// An upper bound for the encoded size of a node without its path and data.
const NODE_BYTES: usize = 48;
const SEQUENCE_DIGITS: usize = 10;

/// A reply in progress.
struct Page<'a> {
    request: &'a proto::ListEphemeralsRequest,
    identities: &'a [Identity],
    cursor: (SessionId, Zxid),
    nodes: Vec<proto::EphemeralNode>,
    bytes: usize,
}

pub(super) async fn list(
    replica: &Replica,
    identities: &[Identity],
    request: &proto::ListEphemeralsRequest,
) -> proto::ListEphemeralsReply {
    if request.digest_only {
        return proto::ListEphemeralsReply { digest: replica.read(Tree::ephemerals_digest), ..Default::default() };
    }
    let after = request.after.unwrap_or_default();
    let cursor = (SessionId(after.session_id), Zxid(after.czxid));
    let mut page = Page { request, identities, cursor, nodes: Vec::new(), bytes: 0 };
    let next = loop {
        if !replica.read(|tree| page.add_slice(tree)) {
            break None;
        }
        if page.bytes >= PAGE_BYTES {
            break Some(proto::EphemeralsCursor { session_id: page.cursor.0.0, czxid: page.cursor.1.0 });
        }
        tokio::task::yield_now().await;
    };
    proto::ListEphemeralsReply { nodes: page.nodes, next, digest: 0 }
}

impl Page<'_> {
    /// Returns whether nodes remain.
    fn add_slice(&mut self, tree: &Tree) -> bool {
        for (count, (position, path)) in tree.ephemerals_after(self.cursor).enumerate() {
            // The nodes of one transaction have the same position, so a slice cannot stop between them.
            if position != self.cursor && (count >= SLICE_NODES || self.bytes >= PAGE_BYTES) {
                return true;
            }
            self.cursor = position;
            if let Some(node) = self.read(tree, path) {
                self.bytes += NODE_BYTES + node.path.len() + node.data.len();
                self.nodes.push(node);
            }
        }
        false
    }

    fn read(&self, tree: &Tree, path: String) -> Option<proto::EphemeralNode> {
        if self.request.sequential && path.bytes().rev().take_while(u8::is_ascii_digit).count() < SEQUENCE_DIGITS {
            return None;
        }
        let parent = &path[..path.rfind('/')?.max(1)];
        tree.children_extent(parent, self.identities).ok()?;
        let Ok((data, stat)) = tree.get(&path, self.identities) else {
            return Some(proto::EphemeralNode { path, ..Default::default() });
        };
        let mut data = data.unwrap_or_default();
        data.truncate(self.request.data_bytes_max.min(DATA_BYTES_MAX) as usize);
        let (session, czxid) = self.cursor;
        Some(proto::EphemeralNode { path, session_id: session.0, czxid: czxid.0, ctime_ms: stat.ctime_ms, data })
    }
}
