//! Creating nodes, including missing ancestors and protected creates.

use std::{future::IntoFuture, sync::Arc, time::Duration};

use bytes::Bytes;
use quorate_proto::v1::{self, reply, request::Op};
use uuid::Uuid;

use super::{call::Call, nodes::ROUNDS_MAX};
use crate::{
    client::Client,
    connection::janitor::{Release, ReleaseOnDrop, ReleaseSlot},
    error::{Error, Result},
    model::{
        acl::Acl,
        path::{self, Namespace},
        stat::{Stat, stat_of},
    },
    op::mismatch,
};

/// Determines how a node is named and when it is deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub enum CreateMode {
    /// The node exists until a client deletes it.
    #[default]
    Persistent,
    /// The node is deleted when its session closes or expires. It cannot have children.
    Ephemeral,
    /// A persistent node whose name the server extends with the parent's counter, padded to ten digits.
    PersistentSequential,
    /// An ephemeral node whose name the server extends with the parent's counter, padded to ten digits.
    EphemeralSequential,
    /// The node is deleted automatically, with its data, some time after its last child is deleted.
    Container,
    /// An implicit parent, as [`Create::parents`] creates it. It is deleted like a container, unless a client has set its
    /// data (even to an empty value) or its ACL, tried to create it as a persistent node outside a transaction, created a
    /// persistent sequential child in it, or used it for a kazoo lock or election. The attempt to create it still fails
    /// with `NodeExists`.
    ///
    /// It is a plain container if it is created with data.
    Parent,
}

impl CreateMode {
    /// Returns `true` if the server appends a sequence number to the name.
    pub fn is_sequential(self) -> bool {
        matches!(self, Self::PersistentSequential | Self::EphemeralSequential)
    }

    /// Returns `true` if the node is deleted with its session.
    pub fn is_ephemeral(self) -> bool {
        matches!(self, Self::Ephemeral | Self::EphemeralSequential)
    }

    fn sequential(self) -> Option<Self> {
        match self {
            Self::Persistent | Self::PersistentSequential => Some(Self::PersistentSequential),
            Self::Ephemeral | Self::EphemeralSequential => Some(Self::EphemeralSequential),
            Self::Container | Self::Parent => None,
        }
    }
}

/// The result of creating a node.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Created {
    /// The path of the node, including any sequence number and [protection prefix](Create::protected).
    pub path: String,
    /// The metadata of the node. Its `czxid` can serve as a fencing token.
    pub stat: Stat,
}

impl Created {
    /// Returns the last segment of the path.
    pub fn name(&self) -> &str {
        path::name(&self.path)
    }

    /// Returns the sequence number at the end of the name, or `None` if the name has fewer than ten trailing digits.
    pub fn sequence(&self) -> Option<i64> {
        let name = self.name();
        let digits = name.bytes().rev().take_while(u8::is_ascii_digit).count();
        if digits < 10 {
            return None;
        }
        name[name.len() - digits..].parse().ok()
    }
}

/// The properties of a node to create, other than its path.
#[derive(Debug, Clone, Default)]
pub(crate) struct CreateOptions {
    pub(crate) data: Bytes,
    pub(crate) mode: CreateMode,
    pub(crate) sequential: bool,
    pub(crate) acl: Option<Arc<[Acl]>>,
    pub(crate) ttl: Option<Duration>,
}

impl CreateOptions {
    /// Builds the request for a path relative to the namespace.
    pub(crate) fn request(&self, ns: &Namespace, path: impl AsRef<str> + Into<String>) -> Result<v1::CreateRequest> {
        let refuse = |reason: &str| {
            Err(Error::BadArguments { message: format!("cannot create node {}: {reason}", path.as_ref()) })
        };
        let mode = match (self.sequential, self.mode.sequential()) {
            (false, _) => self.mode,
            (true, Some(mode)) => mode,
            (true, None) => {
                return refuse("a container node cannot be sequential; use another mode, or do not make it sequential");
            }
        };
        let wire_mode = match (mode, self.ttl) {
            (CreateMode::Persistent, None) => v1::CreateMode::Persistent,
            (CreateMode::Ephemeral, None) => v1::CreateMode::Ephemeral,
            (CreateMode::PersistentSequential, None) => v1::CreateMode::PersistentSequential,
            (CreateMode::EphemeralSequential, None) => v1::CreateMode::EphemeralSequential,
            (CreateMode::Container | CreateMode::Parent, None) => v1::CreateMode::Container,
            (CreateMode::Persistent, Some(_)) => v1::CreateMode::PersistentWithTtl,
            (CreateMode::PersistentSequential, Some(_)) => v1::CreateMode::PersistentSequentialWithTtl,
            (_, Some(_)) => {
                return refuse("a TTL can be set only on persistent nodes; remove the TTL or use a persistent mode");
            }
        };
        let ttl_ms = match self.ttl {
            None => 0,
            Some(ttl) => match u64::try_from(ttl.as_millis()) {
                Ok(ms) if (1..1 << 40).contains(&ms) => ms,
                _ => return refuse(&format!("TTL {ttl:?} is out of range: expected 1 ms to 34 years")),
            },
        };
        Ok(v1::CreateRequest {
            path: if mode.is_sequential() { ns.full_sequential(path)? } else { ns.full(path)? },
            data: self.data.clone(),
            mode: wire_mode.into(),
            acl: self.acl.iter().flat_map(|acl| acl.iter().map(v1::Acl::from)).collect(),
            ttl_ms,
            explicit_container: mode == CreateMode::Container,
            join: None,
        })
    }
}

/// A request to create a node, returned by [`Client::create`]. Await it to send it.
///
/// A lost connection never causes the node to be created twice.
///
/// # Errors
///
/// Fails with [`Error::NodeExists`] if the node exists, [`Error::NoNode`] if its parent does not, and
/// [`Error::NoChildrenForEphemerals`] if the parent is ephemeral. See [`Error`] for failures common to all requests.
///
/// # Cancel safety
///
/// A plain create is not cancel safe: if the future is dropped after its first poll, the node may or may not be
/// created. With [`Create::protected`] it is cancel safe, because the node is then deleted in the background.
#[derive(Debug, Clone)]
#[must_use = "requests do nothing unless you `.await` them"]
pub struct Create<'a> {
    client: &'a Client,
    path: &'a str,
    options: CreateOptions,
    parents: bool,
    protected: bool,
}

impl<'a> Create<'a> {
    pub(crate) fn new(client: &'a Client, path: &'a str) -> Self {
        let options = CreateOptions { acl: client.acl.clone(), ..CreateOptions::default() };
        Self { client, path, options, parents: false, protected: false }
    }

    /// Sets the node's data. Defaults to empty.
    pub fn data(mut self, data: impl Into<Bytes>) -> Self {
        self.options.data = data.into();
        self
    }

    /// Sets the create mode. Defaults to [`CreateMode::Persistent`].
    pub fn mode(mut self, mode: CreateMode) -> Self {
        self.options.mode = mode;
        self
    }

    /// Makes the node ephemeral, so that it is deleted when this client's session closes or expires.
    pub fn ephemeral(self) -> Self {
        self.mode(CreateMode::Ephemeral)
    }

    /// Makes the server append a sequence number to the name. Not valid for containers.
    pub fn sequential(mut self) -> Self {
        self.options.sequential = true;
        self
    }

    /// Sets the node's ACL, overriding the client's default.
    pub fn acl(mut self, acl: impl Into<Vec<Acl>>) -> Self {
        self.options.acl = Some(acl.into().into());
        self
    }

    /// Sets a time to live. The node is deleted once it has no children and has not been modified for this long. Valid
    /// only for persistent nodes.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.options.ttl = Some(ttl);
        self
    }

    /// Creates missing ancestors as [implicit parents](CreateMode::Parent).
    ///
    /// The ancestors get the client's default ACL rather than this node's, because other clients may need to create
    /// nodes under them.
    pub fn parents(mut self) -> Self {
        self.parents = true;
        self
    }

    /// Prefixes the name with a unique ID, in Curator's `_c_<uuid>-` format, so that the create survives session loss.
    ///
    /// If the session is lost before the response arrives, the client looks for the prefix and creates the node again
    /// only if it is missing. Exactly one node results, or none if the future is dropped.
    pub fn protected(mut self) -> Self {
        self.protected = true;
        self
    }

    fn call(&self, path: &str) -> Call<'a, Created> {
        let op = self.options.request(&self.client.ns, path).map(Op::Create);
        Call::single(&self.client.core, &self.client.ns, op, finish_create)
    }

    async fn with_parents(&self, path: &str) -> Result<Created> {
        let mut last = None;
        let in_this_session = self.client.core.in_this_session();
        for _ in 0..ROUNDS_MAX {
            match self.call(path).await {
                Err(error @ Error::NoNode { .. }) if self.parents => last = Some(error),
                other => return other,
            }
            let full = self.options.request(&self.client.ns, path)?.path;
            create_parents(self.client, &full).await?;
            in_this_session()?;
        }
        Err(last.expect("a round ends with an error"))
    }

    /// Performs a [protected](Create::protected) create, and turns the reserved `slot` into a guard that deletes the
    /// node when dropped.
    ///
    /// The cleanup is registered before the request is sent, so the node cannot leak.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`Create`], after retrying transient ones within the client's retry policy.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped, the node is deleted in the background.
    pub async fn guarded(self, slot: ReleaseSlot) -> Result<(Created, ReleaseOnDrop)> {
        let (parent, name) = self
            .path
            .rsplit_once('/')
            .ok_or_else(|| Error::InvalidPath { path: self.path.to_owned(), reason: "it must start with a slash" })?;
        let parent = if parent.is_empty() { "/" } else { parent };
        let prefix = format!("{PROTECTED_PREFIX}{}-", Uuid::new_v4());
        let path = path::join(parent, &format!("{prefix}{name}"));
        // Unless disarmed or replaced below, the guard finds and deletes whatever an attempt created.
        let guard = slot.on_drop(Release::protected(parent, &prefix));
        let runtime = &self.client.core.runtime;
        let mut delays = runtime.inside(|| self.client.core.retry.delays());
        loop {
            let error = match self.with_parents(&path).await {
                Ok(created) => {
                    let release = Release::node(&created.path);
                    return Ok((created, guard.instead(release)));
                }
                // This attempt created nothing, and earlier attempts have been checked.
                Err(error) if error.definitely_not_applied() && !error.is_retryable() => {
                    guard.disarm();
                    return Err(error);
                }
                Err(error) => error,
            };
            // A client that has stopped permanently gets no new session, so retrying is pointless.
            if self.client.core.is_shut() {
                return Err(error);
            }
            if error.is_unknown_outcome()
                && let Some(found) = self.find(parent, &prefix).await?
            {
                let release = Release::node(&found.path);
                return Ok((found, guard.instead(release)));
            }
            let delay = runtime.inside(|| delays.next_delay().filter(|_| self.client.core.budget.withdraw()));
            let Some(delay) = delay else { return Err(error) };
            runtime.sleep(delay).await;
        }
    }

    async fn create_protected(self) -> Result<Created> {
        let slot = self.client.janitor().reserve().await?;
        let (created, guard) = self.guarded(slot).await?;
        guard.disarm();
        Ok(created)
    }

    /// Finds the node of an earlier attempt. An ephemeral node that belongs to a previous session is about to be
    /// deleted, so it does not count.
    async fn find(&self, parent: &str, prefix: &str) -> Result<Option<Created>> {
        let names = match self.client.children(parent).linearizable().opt().await? {
            Some(list) => list.names,
            None => return Ok(None),
        };
        let mut found: Vec<String> = names.into_iter().filter(|name| name.starts_with(prefix)).collect();
        found.sort();
        for name in found {
            let path = path::join(parent, &name);
            let Some(stat) = self.client.exists(&path).await? else { continue };
            let session = self.client.core.session().map(|session| session.id());
            if stat.ephemeral_owner.is_none() || stat.ephemeral_owner == session {
                return Ok(Some(Created { path, stat }));
            }
        }
        Ok(None)
    }
}

impl<'a> IntoFuture for Create<'a> {
    type Output = Result<Created>;
    type IntoFuture = Call<'a, Created>;

    fn into_future(self) -> Call<'a, Created> {
        if self.protected {
            return Call::composed(self.create_protected());
        }
        if self.parents {
            return Call::composed(async move { self.with_parents(self.path).await });
        }
        self.call(self.path)
    }
}

/// Curator's prefix for the ID of a protected node.
pub(crate) const PROTECTED_PREFIX: &str = "_c_";

pub(crate) fn finish_create(reply: Result<v1::Reply>, ns: &Namespace) -> Result<Created> {
    let reply = reply?;
    match reply.result {
        Some(reply::Result::Create(created)) => created_of(created, ns),
        _ => mismatch("create", &reply),
    }
}

pub(crate) fn created_of(created: v1::CreateReply, ns: &Namespace) -> Result<Created> {
    Ok(Created { path: ns.strip_owned(created.path), stat: stat_of("create", created.stat)? })
}

/// Creates the missing ancestors of an absolute path, including the namespace's root and its ancestors.
async fn create_parents(client: &Client, full: &str) -> Result<()> {
    let made = create_above(&client.without_namespace(), full).await;
    made.map_err(|error| error.map_path(&|path| client.ns.strip(path).to_owned()))
}

/// Creates ancestors downwards from the deepest one that exists.
async fn create_above(client: &Client, path: &str) -> Result<()> {
    let mut missing = Vec::new();
    let mut at = path::parent(path);
    while let Some(above) = at.filter(|above| *above != "/") {
        if client.exists(above).await?.is_some() {
            break;
        }
        missing.push(above);
        at = path::parent(above);
    }
    for above in missing.into_iter().rev() {
        create_parent(client, above).await?;
    }
    Ok(())
}

async fn create_parent(client: &Client, path: &str) -> Result<()> {
    let options = CreateOptions { mode: CreateMode::Parent, acl: client.acl.clone(), ..CreateOptions::default() };
    let op = options.request(&client.ns, path).map(Op::Create);
    match Call::single(&client.core, &client.ns, op, finish_create).await {
        // Another client created the node or deleted its parent. The caller's next round handles both.
        Ok(_) | Err(Error::NodeExists { .. } | Error::NoNode { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Creates the namespace of the client itself.
pub(crate) async fn create_chroot(client: &Client) -> Result<()> {
    let prefix = client.ns.prefix();
    if prefix.is_empty() {
        return Ok(());
    }
    match client.without_namespace().create(prefix).parents().await {
        Ok(_) | Err(Error::NodeExists { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn created(path: &str) -> Created {
        Created { path: path.into(), stat: Stat::default() }
    }

    #[test]
    fn sequence_number_is_parsed_from_the_last_ten_digits() {
        assert_eq!(created("/q/item-0000000042").sequence(), Some(42));
        assert_eq!(created("/q/_c_6d4e5121-6c17-4023-8f7b-8922f8b70cae-lock-0000000007").sequence(), Some(7));
        assert_eq!(created("/q/item-42").sequence(), None);
        assert_eq!(created("/q/item").sequence(), None);
    }

    #[test]
    fn invalid_create_options_are_rejected_before_sending() {
        let ns = Namespace::default();
        let ttl = Some(Duration::from_secs(1));
        let options = |mode, sequential, ttl| CreateOptions { mode, sequential, ttl, ..CreateOptions::default() };

        for bad in [
            options(CreateMode::Container, true, None),
            options(CreateMode::Ephemeral, false, ttl),
            options(CreateMode::Container, false, ttl),
            options(CreateMode::Persistent, false, Some(Duration::ZERO)),
        ] {
            let refused = bad.request(&ns, "/a");
            assert!(matches!(refused, Err(Error::BadArguments { .. })), "{bad:?}");
        }
        let good = options(CreateMode::Persistent, true, ttl).request(&ns, "/a-").unwrap();
        assert_eq!(good.mode(), v1::CreateMode::PersistentSequentialWithTtl);
        assert_eq!(good.ttl_ms, 1000);
    }
}
