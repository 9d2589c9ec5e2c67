//! The wait queue that locks and elections share: the ephemeral sequential children of one node, in sequence order.
//!
//! An exclusive contender holds when it is first, a reader when only readers are ahead, and the permits of a semaphore
//! when they are within its limit. Contenders of other recipes and client libraries share the queue.
//!
//! A contender gets its turn with the creation of its nodes, and the server notifies a waiter when that changes, so its
//! cost does not depend on the length of the queue. Within a session, the holder of a mutex can also
//! [wake its successor](Hold::allow_handover). A holder knows that it still holds from the session's lease.
//!
//! Each hold that lasts for more than a few milliseconds has one task, [`monitor`], owned by the client. A wait runs in its
//! caller's future, and dropping that deletes the nodes through the janitor.

mod deadline;
mod downgrade;
mod entry;
mod fenced;
mod found;
mod hold;
mod holder;
mod join;
pub(crate) mod losses;
mod monitor;
mod name;
mod options;
mod parent;
mod permits;
mod scope;
mod several;
mod stall;
mod state;
mod token;
mod wait;

use std::sync::{Arc, atomic::AtomicBool};

use bytes::Bytes;
pub(crate) use deadline::{Deadline, Waited};
use entry::Entry;
pub use fenced::FencedClient;
pub use found::Found;
use futures_util::{StreamExt, TryStreamExt, stream};
pub use hold::Hold;
pub(crate) use hold::{OwnedHold, any_lost};
pub use holder::HolderInfo;
pub use name::Tag;
pub(crate) use name::is_candidate;
pub use options::WaitEvent;
pub(crate) use options::{Listeners, Target, WaitMode, WaitOptions, wait_options_methods};
use parent::ParentHint;
pub(crate) use permits::Permits;
pub(crate) use quorate::internal::queue::Label;
use quorate::{
    Client, Node, SessionId,
    internal::{Turn, TurnMode, TurnQuery},
};
pub(crate) use several::acquire_all;
pub use state::HoldState;
pub use token::FencingToken;
pub(crate) use wait::acquire;

use crate::{Result, paths};

/// The maximum number of concurrent reads when listing participants.
const CONCURRENT_READS_MAX: usize = 64;
/// The data that Curator's `Revoker` writes to a holder's node to request a release.
pub(crate) const REVOKE: &[u8] = b"__REVOKE__";

/// A wait queue at one path.
#[derive(Debug, Clone)]
pub(crate) struct WaitQueue {
    label: Label,
    recipe: &'static str,
    /// See [`tagged`](crate::tagged).
    tag: Option<name::Tag>,
    /// A description of the contender, for the names of its nodes.
    description: Option<Arc<str>>,
    /// The ID of a candidate, which its hold restores whenever a revocation request overwrites it.
    pub(crate) id: Option<Bytes>,
    shared: Arc<Shared>,
}

/// What the clones of a handle share. Each request clones its handle, and all threads contend for a client's counters.
#[derive(Debug)]
struct Shared {
    client: Client,
    path: String,
    parent: ParentHint,
    /// Whether the last attempt to acquire without waiting failed.
    was_busy: AtomicBool,
}

/// A holder of, or a waiter for, a lock or leadership.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Participant {
    /// The path of the participant's node.
    pub path: String,
    /// The fencing token that the participant has, or will have when it becomes the holder.
    pub token: FencingToken,
    /// The session that owns the node.
    pub session: Option<SessionId>,
    /// When the node was created, by the ensemble leader's wall clock, in milliseconds since the Unix epoch.
    pub since_ms: i64,
    /// The data of the node. See [`Participant::info`] and [`Participant::id`].
    pub data: Bytes,
}

impl Participant {
    pub(crate) fn new(path: String, czxid: u64, session: Option<SessionId>, since_ms: i64, data: &[u8]) -> Self {
        let token = name::token_in(paths::name(&path)).unwrap_or(FencingToken(czxid));
        Self { path, token, session, since_ms, data: Bytes::copy_from_slice(data) }
    }

    /// Parses the node's data as [`HolderInfo`], which locks write by default. For a candidate in an election over HTTP,
    /// returns the description that it gave. Returns `None` otherwise.
    pub fn info(&self) -> Option<HolderInfo> {
        name::description_in(paths::name(&self.path)).or_else(|| HolderInfo::from_json(&self.data))
    }

    /// Returns the node's data as text. In an election, this is the candidate's ID.
    pub fn id(&self) -> String {
        id_of(&self.data)
    }
}

/// The ID in a contender's data. Empty while a revocation request has overwritten it.
pub(crate) fn id_of(data: &[u8]) -> String {
    if data == REVOKE { String::new() } else { String::from_utf8_lossy(data).into_owned() }
}

impl WaitQueue {
    /// `recipe` labels the metrics and holdings of this queue.
    pub(crate) fn new(client: &Client, path: impl Into<String>, label: Label, recipe: &'static str) -> Result<Self> {
        let path = path.into();
        paths::validate(&path)?;
        losses::declare(client, recipe);
        Ok(Self::at_valid_path(client, path, label, recipe))
    }

    /// Like [`WaitQueue::new`], for a caller that has validated the path and declared the recipe's metrics.
    pub(crate) fn at_valid_path(client: &Client, path: String, label: Label, recipe: &'static str) -> Self {
        let shared = Shared { client: client.clone(), path, parent: ParentHint::default(), was_busy: false.into() };
        Self { label, recipe, tag: None, description: None, id: None, shared: Arc::new(shared) }
    }

    /// Makes the contender a candidate with this ID.
    pub(crate) fn with_id(self, id: Bytes) -> Self {
        Self { id: Some(id), ..self }
    }

    /// A handle to the same queue whose entries have another label.
    pub(crate) fn with_label(&self, label: Label) -> Self {
        Self { label, ..self.clone() }
    }

    pub(crate) fn client(&self) -> &Client {
        &self.shared.client
    }

    pub(crate) fn path(&self) -> &str {
        &self.shared.path
    }

    pub(crate) fn child(&self, name: &str) -> String {
        paths::join(self.path(), name)
    }

    /// The names of all children, in byte order.
    async fn children(&self) -> quorate::Result<Vec<String>> {
        Ok(self.client().children(self.path()).opt().await?.map(|list| list.names).unwrap_or_default())
    }

    /// The turn that a new contender would get, and the name of the first one.
    pub(crate) async fn peek(&self, mode: TurnMode) -> quorate::Result<Turn> {
        let query = TurnQuery { path: self.path(), prefix: self.label.as_str(), nodes: 0, limit: 0 };
        Ok(query.read(self.client(), mode).await?.turn)
    }

    /// The contenders and their data. Those that leave during the call are omitted.
    pub(crate) async fn participants(&self) -> Result<Vec<Participant>> {
        let list = self.client().children(self.path()).linearizable().opt().await?;
        self.read_all(list.map(|list| list.names).unwrap_or_default()).await
    }

    /// Like [`WaitQueue::participants`], from the local replica. Unlike that, it works in a read-only session.
    pub(crate) async fn local_participants(&self) -> Result<Vec<Participant>> {
        self.read_all(self.children().await?).await
    }

    async fn read_all(&self, names: Vec<String>) -> Result<Vec<Participant>> {
        let read = stream::iter(self.label.in_order(names)).map(|name| self.read(name)).buffered(CONCURRENT_READS_MAX);
        Ok(read.try_filter_map(|participant| async { Ok(participant) }).try_collect().await?)
    }

    /// The first contender that still exists when it is read.
    pub(crate) async fn first(&self) -> Result<Option<Participant>> {
        let name = self.peek(TurnMode::Linearizable).await?.first;
        if name.is_empty() {
            return Ok(None);
        }
        if let Some(first) = self.read(name).await? {
            return Ok(Some(first));
        }
        // On a hot lock, the first contender can be gone before every read. A listing also has its successors.
        for name in self.label.in_order(self.children().await?) {
            if let Some(first) = self.read(name).await? {
                return Ok(Some(first));
            }
        }
        Ok(None)
    }

    /// Returns `None` unless the child exists and is ephemeral.
    async fn read(&self, name: String) -> quorate::Result<Option<Participant>> {
        let path = self.child(&name);
        let node = self.client().get(&path).opt().await?;
        Ok(node.filter(|node| node.stat.ephemeral_owner.is_some()).map(|Node { stat, data, .. }| {
            Participant::new(path, stat.czxid, stat.ephemeral_owner, stat.ctime_ms, &data)
        }))
    }

    /// Deletes all nodes of a participant's entry, which are those that were created together.
    pub(crate) async fn evict(&self, participant: &Participant) -> Result<()> {
        let name = paths::name(&participant.path);
        let mut nodes = vec![participant.path.clone()];
        let others = self.children().await?.into_iter().filter(|other| name::may_share_entry(name, other));
        for path in others.map(|other| self.child(&other)) {
            if self.client().exists(&path).await?.is_some_and(|stat| stat.czxid == participant.token.0) {
                nodes.push(path);
            }
        }
        let deleted = match nodes.iter().fold(self.client().txn(), quorate::Txn::delete).commit().await {
            Err(quorate::Error::Txn { source, .. }) if matches!(*source, quorate::Error::NoNode { .. }) => {
                entry::delete_each(self.client(), &nodes).await
            }
            Err(quorate::Error::Txn { source, .. }) => Err(*source),
            result => result.map(drop),
        };
        match deleted {
            Ok(()) | Err(quorate::Error::NoNode { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Asks a contender to release. Succeeds if it has already left.
    pub(crate) async fn revoke(&self, participant: &Participant) -> Result<()> {
        match self.client().set(&participant.path, REVOKE).await {
            Ok(_) | Err(quorate::Error::NoNode { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}
