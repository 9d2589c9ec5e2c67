//! Creates an entry in the wait queue.
//!
//! An entry is an ephemeral sequential node. A lock's entry has a second node for kazoo's locks to wait for. Both are
//! created in one transaction, so that no contender gets between them, and are deleted together.

use bytes::Bytes;
use quorate::{CreateMode, Created, Release, ReleaseOnDrop, SessionView, StateStream, TxnOp};

use super::{FencingToken, WaitQueue, name::EntryId};
use crate::{Error, Result, paths};

/// Near `i32::MAX`, the counter wraps and clients disagree about the order. See [`Error::SequenceNearOverflow`].
const SEQUENCE_MAX: i64 = 2_000_000_000;
const SEQUENCE_WARN: i64 = 1_500_000_000;
/// An empty queue's container node can be deleted between two requests, but not plausibly this many times in a row.
const ROUNDS_MAX: usize = 8;

/// This contender's entry in the queue. Dropping it deletes the nodes.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(super) nodes: Nodes,
    pub(super) token: FencingToken,
    /// The session that owns the nodes.
    pub(super) session: SessionView,
    pub(super) release: ReleaseOnDrop,
    /// A listing of the queue that includes this entry, if one was read while creating it.
    pub(super) seen: Option<Vec<String>>,
}

/// The nodes of an entry.
#[derive(Debug)]
pub(super) struct Nodes {
    /// The first node. Deleting it removes the entry from the queue.
    pub(super) path: String,
    second: Option<String>,
}

impl Entry {
    pub(super) fn name(&self) -> &str {
        paths::name(&self.nodes.path)
    }
}

impl Nodes {
    /// Deletes both nodes, starting with the first, whose error takes precedence.
    ///
    /// Not cancel safe: if dropped after its first poll, the deletion may or may not take effect.
    pub(super) async fn delete(&self, client: &quorate::Client) -> quorate::Result<()> {
        let second = async {
            match &self.second {
                Some(second) => client.delete(second).await,
                None => Ok(()),
            }
        };
        let (first, second) = tokio::join!(async { client.delete(&self.path).await }, second);
        match second {
            // Another client deleted the second node, which does not affect the entry.
            Err(quorate::Error::NoNode { .. }) => first,
            second => first.and(second),
        }
    }

    fn release(&self) -> Release {
        let first = Release::node(&self.path);
        match &self.second {
            Some(second) => first.and(Release::node(second)),
            None => first,
        }
    }
}

impl WaitQueue {
    /// Joins the back of the queue. Returns the entry and the client's state changes since just before, or `None` if
    /// the entry's session has already been lost.
    ///
    /// Cancel safe: dropping the future leaves no node behind.
    pub(super) async fn enter(&self, data: Bytes) -> Result<Option<(Entry, StateStream)>> {
        let mut delays = self.client.retry_policy().delays();
        loop {
            let error = match self.try_enter(&data).await {
                Err(Error::Client(error)) => error,
                settled => return settled,
            };
            // After an unknown outcome, the janitor cleans up by the attempt's ID, and the retry uses a new one.
            if !error.is_retryable() && !error.is_unknown_outcome() {
                return Err(error.into());
            }
            // A client that has stopped permanently gets no new session, so retrying is pointless.
            if let Err(over @ (quorate::Error::Closed | quorate::Error::SessionLost { .. })) =
                self.client.ready(std::time::Duration::ZERO).await
            {
                return Err(over.into());
            }
            let Some(delay) = delays.next_delay() else { return Err(error.into()) };
            self.client.sleep(delay).await;
        }
    }

    async fn try_enter(&self, data: &Bytes) -> Result<Option<(Entry, StateStream)>> {
        let slot = self.client.janitor().reserve().await?;
        let states = self.client.states();
        let id = EntryId::new();
        let (first, second) = (id.first(), self.label.is_seen_by_kazoo().then(|| id.second()));
        let mut left = Release::protected(self.path(), &first);
        if let Some(second) = &second {
            left = left.and(Release::protected(self.path(), second));
        }
        // Unless disarmed or replaced below, the guard finds and deletes whatever this attempt created.
        let release = slot.on_drop(left);
        let node = |name: &str| TxnOp::create(self.child(name), data.clone()).mode(CreateMode::EphemeralSequential);
        let mut ops = vec![node(&format!("{first}{}", self.label.as_str()))];
        ops.extend(second.as_deref().map(node));
        // Pipeline the listing behind the create to save a round trip. A listing without the entry is discarded.
        let (created, names) = tokio::join!(self.create(ops), self.names());
        let mut created = match created {
            Ok(created) => created.into_iter(),
            Err(error) => {
                if error.definitely_not_applied() {
                    release.disarm();
                }
                return Err(error.into());
            }
        };
        let first = created.next().ok_or_else(|| quorate::Error::Protocol("the create reply has no result".into()))?;
        let nodes = Nodes { path: first.path.clone(), second: created.next().map(|second| second.path) };
        let release = release.instead(nodes.release());
        let sequence = first.sequence().unwrap_or_default();
        if sequence >= SEQUENCE_MAX {
            return Err(Error::SequenceNearOverflow { path: self.path.to_string(), sequence });
        }
        if sequence >= SEQUENCE_WARN {
            tracing::warn!(
                path = %self.path,
                sequence,
                "sequence counter is approaching overflow; delete the node while it has no contenders"
            );
        }
        // The current session may not be the one that created the node.
        let session = self.client.session().filter(|session| first.stat.ephemeral_owner == Some(session.id()));
        Ok(session.map(|session| {
            let mut entry = Entry { nodes, token: FencingToken(first.stat.czxid), session, release, seen: None };
            entry.seen = names.ok().filter(|names| names.iter().any(|name| name == entry.name()));
            (entry, states)
        }))
    }

    /// Creates the nodes atomically, creating the queue's parent node first if it is missing.
    async fn create(&self, ops: Vec<TxnOp>) -> quorate::Result<Vec<Created>> {
        for _ in 0..ROUNDS_MAX {
            let txn = ops.iter().cloned().fold(self.client.txn(), quorate::Txn::op);
            match txn.commit().await {
                Ok(results) => return (0..results.len()).map(|index| results.created(index).cloned()).collect(),
                Err(quorate::Error::Txn { source, .. }) if matches!(*source, quorate::Error::NoNode { .. }) => {}
                Err(quorate::Error::Txn { source, .. }) => return Err(*source),
                Err(error) => return Err(error),
            }
            match self.client.create(self.path()).mode(CreateMode::Container).parents().await {
                Ok(_) | Err(quorate::Error::NodeExists { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Err(quorate::Error::NoNode { path: self.path().to_owned() })
    }
}
