//! Creates and deletes an entry in the wait queue.
//!
//! An entry is an ephemeral sequential node, or one for each permit of a semaphore. A mutex's entry has a second node
//! for kazoo's locks to wait for. All nodes of an entry are created in one transaction, so that no contender gets
//! between them, and are deleted together.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use quorate::{
    Client, CreateMode, Release, ReleaseOnDrop, SessionView, StateStream, TxnOp,
    internal::{
        Turn, TurnMode, TurnQuery, TurnState, TurnWatch,
        queue::{ONE_PERMIT, prefix_of},
    },
};

use super::{
    FencingToken, Label, WaitQueue,
    name::{EntryId, TRY_MARKER},
};
use crate::{
    Error, Result, paths,
    retry::{check_lease_wait, retry_through_outages},
};

/// Near `i32::MAX`, the counter wraps and clients disagree about the order. See [`Error::SequenceNearOverflow`].
const SEQUENCE_MAX: i64 = 2_000_000_000;
const SEQUENCE_WARN: i64 = 1_500_000_000;
/// How often a holder reads its turn from a server that does not notify it, such as one before version 0.5.0.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Describes the entry to create.
#[derive(Debug, Clone)]
pub(super) struct Request {
    pub(super) data: Bytes,
    /// The number of nodes with the queue's label. Only a semaphore has more than one.
    pub(super) count: usize,
    /// The limit of a semaphore, for its permits and for a waiter that needs only one. Otherwise 0.
    pub(super) limit: usize,
    /// Whether to create [`TRY_MARKER`], and fail with [`quorate::Error::NodeExists`] if it exists.
    pub(super) with_marker: bool,
}

impl Request {
    pub(super) fn new(data: Bytes) -> Self {
        Self { data, count: 1, limit: 0, with_marker: false }
    }
}

/// This contender's entry in the queue. Dropping it deletes the nodes.
pub(super) struct Entry {
    pub(super) nodes: Nodes,
    pub(super) token: FencingToken,
    /// See [`Request::limit`].
    pub(super) limit: usize,
    /// The session that owns the nodes.
    pub(super) session: SessionView,
    /// The client's state changes since just before the nodes were created.
    pub(super) states: StateStream,
    pub(super) release: ReleaseOnDrop,
    /// The latest turn, unless it must be read again.
    pub(super) turn: Option<TurnWatch>,
}

/// The nodes of an entry.
#[derive(Debug, Clone)]
pub(super) struct Nodes {
    paths: Vec<String>,
    /// The number of leading paths that make up the hold. The others are auxiliary, and may be deleted by anyone.
    essential: usize,
    /// The zxid of their creation.
    pub(super) czxid: u64,
}

impl Entry {
    /// Deletes the nodes now, since a background deletion could leave them visible to the caller.
    pub(super) async fn leave(self, client: &Client) {
        match self.nodes.delete(client).await {
            Ok(()) | Err(quorate::Error::NoNode { .. }) => self.release.disarm(),
            Err(error) => {
                tracing::debug!(path = self.nodes.first(), %error, "delete failed; retrying in the background")
            }
        }
    }
}

impl Nodes {
    /// Only the first of `paths` is essential.
    pub(super) fn with_auxiliary(paths: Vec<String>, czxid: u64) -> Self {
        Self { paths, essential: 1, czxid }
    }

    /// The path of the node that represents the entry.
    pub(super) fn first(&self) -> &str {
        &self.paths[0]
    }

    /// The paths of the nodes whose deletion ends the hold, in queue order.
    pub(super) fn essential(&self) -> &[String] {
        &self.paths[..self.essential]
    }

    /// Identifies these nodes in a request for their turn.
    pub(super) fn query(&self, limit: usize) -> TurnQuery<'_> {
        let (path, prefix) = (paths::parent(self.first()), prefix_of(paths::name(self.first())));
        TurnQuery { path, prefix, nodes: self.essential, limit }
    }

    /// Waits for the next turn of these nodes, and stores it in `known`. Without a known turn, it reads one. Cancel safe.
    pub(super) async fn next_turn(&self, client: &Client, limit: usize, known: &mut Option<TurnWatch>) -> Result<Turn> {
        if let Some(watch) = known {
            let is_updated = if watch.turn.state() == TurnState::Granted && !watch.turn.followed {
                client.sleep(POLL_INTERVAL).await;
                false
            } else {
                watch.changed().await
            };
            if is_updated {
                return Ok(watch.turn.clone());
            }
        }
        *known = None;
        let read = || async { Ok(self.query(limit).read(client, TurnMode::WatchTurn).await?) };
        Ok(known.insert(Box::pin(retry_through_outages(client, read)).await?).turn.clone())
    }

    /// See [`delete_nodes`].
    pub(super) async fn delete(&self, client: &Client) -> quorate::Result<()> {
        delete_nodes(client, &self.paths).await
    }

    pub(super) fn release(&self) -> Release {
        self.paths[1..].iter().map(Release::node).fold(Release::node(self.first()), Release::and)
    }
}

/// Deletes the nodes of an entry in one transaction. Fails with [`quorate::Error::NoNode`], after deleting the others,
/// if the first is missing.
///
/// Not cancel safe: if dropped after its first poll, the deletion may or may not take effect.
pub(super) async fn delete_nodes(client: &Client, paths: &[String]) -> quorate::Result<()> {
    match paths.iter().fold(client.txn(), quorate::Txn::delete).commit().await {
        Ok(_) => return Ok(()),
        Err(quorate::Error::Txn { source, .. }) if matches!(*source, quorate::Error::NoNode { .. }) => {}
        Err(quorate::Error::Txn { source, .. }) => return Err(*source),
        Err(error) => return Err(error),
    }
    let mut results = join_all(paths.iter().map(|path| client.delete(path).into_future())).await.into_iter();
    let first = results.next().unwrap_or(Ok(()));
    results.filter(|result| !matches!(result, Err(quorate::Error::NoNode { .. }))).fold(first, Result::and)
}

impl WaitQueue {
    /// Joins the back of the queue. Returns `None` if the entry's session has already been lost.
    ///
    /// Cancel safe: dropping the future leaves no node behind.
    pub(super) async fn enter(&self, request: &Request) -> Result<Option<Entry>> {
        let mut delays = None;
        loop {
            let error = match self.try_enter(request).await {
                Err(Error::Client(error)) => error,
                settled => return settled,
            };
            // After an unknown outcome, the janitor cleans up by the attempt's ID, and the retry uses a new one.
            if !error.is_retryable() && !error.is_unknown_outcome() {
                return Err(error.into());
            }
            // A client that has stopped permanently gets no new session, so retrying is pointless.
            if let Err(over @ (quorate::Error::Closed | quorate::Error::SessionLost { .. })) =
                self.client.ready(Duration::ZERO).await
            {
                return Err(over.into());
            }
            let delays = delays.get_or_insert_with(|| self.client.retry_policy().delays());
            let Some(delay) = delays.next_delay() else { return Err(error.into()) };
            self.client.sleep(delay).await;
        }
    }

    async fn try_enter(&self, request: &Request) -> Result<Option<Entry>> {
        let slot = self.client.janitor().reserve().await?;
        check_lease_wait(&self.client, self.path()).await?;
        let states = self.client.states();
        let id = EntryId::new(self.tag);
        let label = if self.label == Label::LOCK && request.limit > 0 { ONE_PERMIT } else { self.label.as_str() };
        let description = self.description.as_deref().unwrap_or_default();
        let (first, second) = (id.first(description, label), self.label.is_seen_by_kazoo().then(|| id.second()));
        let query = TurnQuery { path: self.path(), prefix: &first, nodes: request.count, limit: request.limit };
        let mut cleanup = Release::protected(self.path(), &first);
        if let Some(second) = &second {
            cleanup = cleanup.and(Release::protected(self.path(), second));
        }
        if request.with_marker {
            cleanup = cleanup.and(Release::node(self.child(TRY_MARKER)));
        }
        // Unless disarmed or replaced below, the guard finds and deletes whatever this attempt created.
        let release = slot.on_drop(cleanup);
        let (created, turn) = match self.create(|| self.plan(request, &first, second.as_deref()), query).await {
            Ok(created) => created,
            Err(error) => {
                if error.definitely_not_applied() {
                    release.disarm();
                }
                return Err(error.into());
            }
        };
        let last = created.get(request.count - 1).ok_or_else(|| {
            quorate::Error::Protocol(format!("the reply to joining the queue at {} lacks a result", self.path()))
        })?;
        let (stat, sequence) = (last.stat, last.sequence().unwrap_or_default());
        let paths = created.into_iter().map(|created| created.path).collect();
        let nodes = Nodes { paths, essential: request.count, czxid: stat.czxid };
        let release = release.instead(nodes.release());
        self.check_sequence(sequence)?;
        // The current session may not be the one that created the nodes.
        let session = self.client.session().filter(|session| stat.ephemeral_owner == Some(session.id()));
        let (token, limit) = (FencingToken(stat.czxid), request.limit);
        Ok(session.map(|session| Entry { nodes, token, limit, session, states, release, turn }))
    }

    /// Returns the transaction that creates an entry whose nodes have these names.
    fn plan(&self, request: &Request, first: &str, second: Option<&str>) -> quorate::Txn {
        let node = |name: &str, data| TxnOp::create(self.child(name), data).mode(CreateMode::EphemeralSequential);
        let others = (1..request.count).map(|_| node(first, Bytes::new()));
        let second = second.map(|name| node(name, request.data.clone()));
        let marker = request.with_marker.then(|| node(TRY_MARKER, Bytes::new()).mode(CreateMode::Ephemeral));
        others
            .chain(second)
            .chain(marker)
            .fold(self.client.txn().op(node(first, request.data.clone())), quorate::Txn::op)
    }

    fn check_sequence(&self, sequence: i64) -> Result<()> {
        if sequence >= SEQUENCE_MAX {
            return Err(Error::SequenceNearOverflow { path: self.path().to_owned(), sequence });
        }
        if sequence >= SEQUENCE_WARN {
            tracing::warn!(
                path = self.path(),
                sequence,
                "sequence counter is approaching overflow; delete the node while it has no contenders"
            );
        }
        Ok(())
    }
}
