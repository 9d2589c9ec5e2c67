//! The watch on a contender's own node, while it waits and while it holds.

use futures_util::StreamExt;
use quorate::{Client, DataEvent, Error, WatchStream};

use super::{FencingToken, REVOKE};

/// The state of the contender's node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NodeState {
    /// The node exists and no release was requested.
    Present,
    /// The node was deleted, or replaced by another of the same name.
    Deleted,
    /// Another client has requested a release.
    Revoked,
}

pub(super) struct OwnNode {
    /// `None` once the watch can report nothing more.
    watch: Option<WatchStream<DataEvent>>,
    token: FencingToken,
    revoked: bool,
}

impl OwnNode {
    pub(super) fn new(client: &Client, path: &str, token: FencingToken) -> Self {
        Self { watch: Some(client.unowned().watch(path).data()), token, revoked: false }
    }

    /// Whether [`NodeState::Revoked`] has been returned.
    pub(super) fn is_revoked(&self) -> bool {
        self.revoked
    }

    /// Returns the current state on the first call, and then waits for each change. Never completes once the watch has
    /// stopped; the caller detects session loss separately. Cancel safe.
    pub(super) async fn next(&mut self) -> NodeState {
        while let Some(watch) = &mut self.watch {
            match watch.next().await {
                Some(Ok(DataEvent::Value(node))) => {
                    return match &*node.data {
                        _ if node.stat.czxid != self.token.0 => NodeState::Deleted,
                        REVOKE => {
                            self.revoked = true;
                            NodeState::Revoked
                        }
                        _ => NodeState::Present,
                    };
                }
                Some(Ok(DataEvent::Absent)) => return NodeState::Deleted,
                // The ACL does not let this client read its own node. Listing the queue still shows whether it exists.
                Some(Err(Error::NoAuth { .. })) | None => self.watch = None,
                // The watch retries after a backoff.
                Some(Ok(_) | Err(_)) => {}
            }
        }
        std::future::pending().await
    }
}
