//! Shows who holds and who waits for any lock or election, and evicts them. This is meant for operators' tools, which do
//! not know in advance which recipe uses a path.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let ensemble = quorate_sidecar::testing::TestEnsemble::start(1).await?;
//! # let client = quorate::Client::builder(ensemble.endpoints()).connect().await?;
//! use quorate_recipes::{Mutex, inspect};
//!
//! let guard = Mutex::new(&client, "/locks/report")?.lock().await?;
//! assert_eq!(inspect::lock_path(guard.path()), Some("/locks/report"));
//!
//! let queue = inspect::read(&client, "/locks/report").await?.expect("it has a holder");
//! assert_eq!(queue.kind, inspect::Kind::Mutex);
//!
//! inspect::evict(&client, "/locks/report", queue.entries[0].participant.token).await?;
//! guard.lost().await;
//! # client.close(std::time::Duration::from_secs(5)).await?;
//! # Ok(())
//! # }
//! ```
//!
//! The contenders of Curator and kazoo are included, except those of kazoo's semaphore.

pub(crate) mod listing;

use futures_util::{Stream, StreamExt as _, future::try_join, stream};
use quorate::{
    Client,
    internal::{Action, audit_failure, audited, queue},
};

use crate::{
    Error, FencingToken, Participant, Result,
    discovery::SPRING_ROOT,
    paths,
    queue::{Label, Permits, WaitQueue},
};

/// How often the permits of a semaphore are read again while it has waiters but no holder.
const PERMIT_REREADS_MAX: usize = 16;

/// The recipe that uses a path, as far as its nodes show.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kind {
    /// An exclusive lock. Jobs, elections with [`Layout::Selector`](crate::election::Layout::Selector), Curator's
    /// `LeaderSelector`, and kazoo's `WriteLock` and `Election` have the same nodes.
    Mutex,
    /// An election with the default layout, or Curator's `LeaderLatch`.
    Election,
    /// A read-write lock.
    ReadWriteLock,
    /// A semaphore.
    Semaphore,
}

impl Kind {
    /// Returns `mutex`, `election`, `read-write-lock` or `semaphore`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Mutex => "mutex",
            Self::Election => "election",
            Self::ReadWriteLock => "read-write-lock",
            Self::Semaphore => "semaphore",
        }
    }
}

/// What a contender holds or waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Access {
    /// A mutex, a write lock or the leadership.
    Exclusive,
    /// A read lock.
    Shared,
    /// This many permits. Only the first waiter has published its number; the others are reported as 1.
    Permits(usize),
}

/// The contenders of a lock or election.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Queue {
    /// The path of the lock or election.
    pub path: String,
    /// The recipe that uses the path.
    pub kind: Kind,
    /// The holders, followed by the waiters in order of arrival. Never empty.
    pub entries: Vec<Entry>,
}

/// One contender of a [`Queue`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    /// Its node, fencing token, session, creation time and data. A waiter for a semaphore gets a new token when it is
    /// granted.
    pub participant: Participant,
    /// What it holds or waits for.
    pub access: Access,
    /// Whether it holds rather than waits.
    pub is_holder: bool,
}

impl Entry {
    /// Returns whether [`evict`] accepts this entry. It refuses the holders of other libraries, such as Curator and
    /// kazoo, which do not watch their own nodes and notice only the loss of their session.
    pub fn is_evictable(&self) -> bool {
        !self.is_holder || queue::has_entry_id(paths::name(&self.participant.path))
    }
}

/// Returns the path to [`read`] for the lock or election that a node belongs to, or `None` if the node's name is not
/// one that a recipe gives its contenders, or the node is an instance below `/services`. This does no I/O.
pub fn lock_path(node: &str) -> Option<&str> {
    let parent = paths::parent(node);
    let name = paths::name(node);
    let is_instance =
        node.strip_prefix(SPRING_ROOT).is_some_and(|rest| rest.starts_with('/')) && !queue::is_unmistakable(name);
    if is_instance || !queue::is_of_recipe(name) {
        return None;
    }
    if paths::name(parent) == queue::LEASES && Label::LEASE.contender(name).is_some() {
        return Some(paths::parent(parent));
    }
    Label::is_in(name).then_some(parent)
}

/// Reads the queue of the lock or election at `path`. Returns `None` if it has no contenders.
///
/// For the `locks` or `leases` child of a semaphore, this returns the semaphore, so [`Queue::path`] can differ from
/// `path`. The result reflects every earlier write. It is not an atomic snapshot: contenders that leave during the call
/// are omitted.
///
/// # Errors
///
/// Returns [`Error::Client`] if `path` is invalid or a read fails.
///
/// # Cancel safety
///
/// This function is cancel safe.
pub async fn read(client: &Client, path: &str) -> Result<Option<Queue>> {
    let queue = WaitQueue::new(client, path, Label::LOCK, "lock")?;
    client.sync(path).await?;
    if [queue::WAITERS, queue::LEASES].contains(&paths::name(path))
        && let Some(semaphore) = read_semaphore(client, paths::parent(path)).await?
    {
        return Ok(Some(semaphore));
    }
    let participants = queue.local_participants().await?;
    if participants.iter().all(|participant| lock_path(&participant.path).is_none()) {
        return read_semaphore(client, path).await;
    }
    Ok(Some(lock(path, participants)))
}

/// `participants` are in queue order.
fn lock(path: &str, participants: Vec<Participant>) -> Queue {
    let mut kind = Kind::Mutex;
    let rules = queue::Queue::new(participants.iter().map(|participant| paths::name(&participant.path)));
    let mut entries = Vec::new();
    for participant in participants {
        let label = Label::LOCK.contender(paths::name(&participant.path)).map_or(Label::LOCK, |(label, _)| label);
        if label.is_reader() || label == Label::WRITE {
            kind = Kind::ReadWriteLock;
        } else if label == Label::LATCH && entries.is_empty() {
            kind = Kind::Election;
        }
        let is_holder = rules.is_unblocked(paths::name(&participant.path));
        let access = if label.is_reader() { Access::Shared } else { Access::Exclusive };
        entries.push(Entry { participant, access, is_holder });
    }
    Queue { path: path.to_owned(), kind, entries }
}

async fn read_semaphore(client: &Client, path: &str) -> Result<Option<Queue>> {
    let permits = Permits::new(client, path)?;
    // Without this node, `locks` is an ordinary mutex.
    if client.exists(permits.leases.path()).await?.is_none() {
        return Ok(None);
    }
    let (waiters, mut leases) =
        try_join(permits.waiters.local_participants(), permits.leases.local_participants()).await?;
    // On a busy semaphore, all listed permits can be released before they are read.
    for _ in 0..PERMIT_REREADS_MAX {
        if waiters.is_empty() || !leases.is_empty() {
            break;
        }
        leases = permits.leases.local_participants().await?;
    }
    Ok(semaphore(path, waiters, &leases))
}

fn semaphore(path: &str, waiters: Vec<Participant>, leases: &[Participant]) -> Option<Queue> {
    // The permits of one request are created together.
    let holder = |permits: &[Participant]| Entry {
        participant: permits[0].clone(),
        access: Access::Permits(permits.len()),
        is_holder: true,
    };
    let mut entries: Vec<_> = leases.chunk_by(|one, other| one.token == other.token).map(holder).collect();
    for (index, participant) in waiters.into_iter().enumerate() {
        // The first waiter has already created the permits that it is waiting for.
        let is_pending = |last: &mut Entry| {
            index == 0 && last.participant.session == participant.session && last.participant.token > participant.token
        };
        // Nothing blocks the oldest permits, so their owner holds them even if it has not left the waiters yet.
        if entries.len() == 1 && is_pending(&mut entries[0]) {
            continue;
        }
        let access = entries.pop_if(is_pending).map_or(Access::Permits(1), |pending| pending.access);
        entries.push(Entry { participant, access, is_holder: false });
    }
    (!entries.is_empty()).then(|| Queue { path: path.to_owned(), kind: Kind::Semaphore, entries })
}

/// Returns a stream that yields whenever a contender may have joined or left the lock or election at `path`. It also
/// yields at the start, and finishes when the client is closed.
pub fn changes(client: &Client, path: &str) -> impl Stream<Item = ()> + Send + use<> {
    let parents = [path.to_owned(), paths::join(path, queue::WAITERS), paths::join(path, queue::LEASES)];
    stream::select_all(parents.map(|parent| client.watch(&parent).children())).map(drop)
}

/// Deletes the entry with this fencing token from the queue at `path`, and returns it. Returns `None` if there is no such
/// entry, so a later holder is never evicted by mistake.
///
/// The next waiter is granted immediately, possibly before the evicted holder has stopped. That holder loses its lock
/// with [`LostReason::NodeDeleted`](crate::LostReason::NodeDeleted). An evicted waiter rejoins the queue at the back.
///
/// # Errors
///
/// Returns [`Error::NotEvictable`] for a holder that [would not notice](Entry::is_evictable), and [`Error::Client`] if
/// `path` is invalid or a request fails.
///
/// # Cancel safety
///
/// If the future is dropped after its first poll, the entry may or may not be deleted.
pub async fn evict(client: &Client, path: &str, token: FencingToken) -> Result<Option<Entry>> {
    let entries = read(client, path).await?.map(|queue| queue.entries).unwrap_or_default();
    let about = format!("{path} {token}");
    let Some(entry) = entries.into_iter().find(|entry| entry.participant.token == token) else {
        audit_failure(client, Action::EvictLock, &about).await;
        return Ok(None);
    };
    if let Some(session) = entry.participant.session.filter(|_| !entry.is_evictable()) {
        audit_failure(client, Action::EvictLock, &about).await;
        return Err(Error::NotEvictable { path: path.to_owned(), session });
    }
    let queue = WaitQueue::new(client, paths::parent(&entry.participant.path), Label::LOCK, "lock")?;
    audited(Action::EvictLock, &about, queue.evict(&entry.participant)).await?;
    Ok(Some(entry))
}
