//! Fair distributed locks with fencing tokens.
//!
//! | Use | To admit |
//! |---|---|
//! | [`Locks::run`] | One piece of work for each key |
//! | [`Locks::run_in_place`] | The same, for work that borrows data or is not `Send` |
//! | [`Semaphore::run`] | A limited number of pieces of work |
//! | [`Mutex`] | One holder, with a guard |
//! | [`RwLock`] | Many readers or one writer |
//! | [`Semaphore`] | Holders of a limited number of permits |
//! | [`lock_all`] | One holder of several mutexes, without deadlocks |
//!
//! Start with a `run` method, above all in a request handler: it finishes its work even if the caller disconnects. The
//! others take the options of [`Lock`], and return guards that dereference to [`Hold`](crate::Hold) or [`MultiHold`].
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let ensemble = quorate_sidecar::testing::TestEnsemble::start(1).await?;
//! # let client = quorate::Client::builder(ensemble.endpoints()).connect().await?;
//! use quorate_recipes::Mutex;
//!
//! let mutex = Mutex::new(&client, "/locks/order-42")?;
//! let guard = mutex.lock().await?;
//! println!("held, with token {}", guard.token());
//!
//! // No other contender can acquire the lock while it is held.
//! assert!(Mutex::new(&client, "/locks/order-42")?.try_lock().await?.is_none());
//!
//! // `scope` cancels the work if the lock is lost.
//! let done = guard.scope(async { "shipped" }).await?;
//! assert_eq!(done, "shipped");
//!
//! guard.release().await?;
//! # client.close(std::time::Duration::from_secs(5)).await?;
//! # Ok(())
//! # }
//! ```
//!
//! The lock is not reentrant: a holder that requests it again waits for itself. Use [`LockGuard::share`] to hold it
//! from several tasks.
//!
//! # Bounded waits
//!
//! A wait with a time limit can fail because the lock is busy, or because of an outage, in which it may be free.
//!
//! | Wait | Duration if the client is connected and gets no reply | Result if the lock is busy | Result in an outage |
//! |---|---|---|---|
//! | [`Locks::wait`] | At least 3 s | [`LockError::Busy`] | [`LockError::Unavailable`] |
//! | [`Lock::try_for`] | At least 7 s | `None` | [`Error::Client`](crate::Error::Client) with [`quorate::Error::Timeout`] |
//! | [`Lock::timeout`] | As given | [`Error::Timeout`](crate::Error::Timeout) | [`Error::Timeout`](crate::Error::Timeout) with `is_outage` |
//!
//! # Losing the lock
//!
//! The lock survives lost connections and member failures, but is lost with the client's session. The client's
//! unfinished writes then fail instead of continuing in the next session, when another client may hold the lock.
//! [`Hold`](crate::Hold) describes how to detect a loss and how to fence off late writes.
//!
//! | Event | Effect on the lock | `LostReason` |
//! |---|---|---|
//! | A connection drops or a member fails, and the client reconnects in time | Still held, with the same token | |
//! | The client cannot reach a quorum, or is paused, for nearly the session timeout | Lost before another client can acquire it | `LocalDeadline` |
//! | An operator expires the session, or deletes the holder's node | Lost; the holder is notified shortly after the next one starts | `SessionExpired`, `NodeDeleted` |
//! | The client loses the permission to read the lock, or the server keeps rejecting its check for another reason | Lost; the next holder starts when the guard is dropped | `PermissionDenied`, `Unobservable` |
//! | Below feature level 10, an incompatible recipe uses the same path | Lost shortly after its contender arrives | `Disregarded` |
//! | The client is closed | Released, and reported to the guard as lost | `ClientClosed` |
//! | The holder's process crashes | Released when the session expires | |
//!
//! A waiter that loses its session does not fail. It rejoins the queue at the back and keeps waiting until its timeout.
//!
//! Where `guard.scope` does not fit, await `guard.lost()`, which returns the reason. Blocking code can check
//! `guard.is_held()`, which does no I/O. Pass `guard.cancellation()` to tasks that you spawn, because `scope` does not
//! stop them.
//!
//! # Many waiters
//!
//! The server keeps the wait queue in order and notifies the next holder, so waiting costs the same with 10 or 10,000
//! contenders. This also applies to elections, read-write locks and semaphores. ZooKeeper clients list the whole queue
//! instead.
//!
//! When the next waiter for a mutex uses the same client, it starts as soon as the holder has finished, without waiting
//! for the release to commit. A few replicas with bursts of requests for one key therefore pass the lock on many times
//! per commit. The order of arrival stays the same, every holder has its own fencing token, and its reads through that
//! client include what the earlier ones wrote. A cache may not.
//!
//! This happens after `Locks::run` work that returns `Ok`, and after `guard.release()`. Every other handover takes one
//! commit: to another client, or after an error, a panic, a timeout or a dropped guard. Work that did not
//! return also keeps its lock for the [release delay](crate::task#unfinished-work).
//!
//! # Compatibility
//!
//! Each contender creates one ephemeral sequential child. The first child holds the lock and the server notifies the next
//! one, so the lock is granted in order of arrival and a release wakes one waiter.
//!
//! The lock is mutually exclusive with an election or an [`RwLock`] at the same path, but not with a [`Semaphore`]. It also
//! excludes the locks and elections of Curator, kazoo and go-zookeeper. Below feature level 10,
//! Curator's `LeaderLatch` and read-write lock ignore it if they arrive later. The holder detects this and loses the lock
//! with [`LostReason::Disregarded`](crate::LostReason::Disregarded).

mod acquire;
mod admission;
mod guard;
mod key;
mod keys;
mod multi;
mod multi_hold;
mod run;
mod run_error;
mod rw;
mod semaphore;
mod work;

use std::time::Duration;

pub use acquire::Lock;
pub use guard::{LockGuard, SharedGuard};
pub use key::node_name;
pub use keys::{IntoKeys, KeyOrMutex, Keys, KeysGuard};
pub use multi::{MultiGuard, lock_all, try_lock_all};
pub use multi_hold::MultiHold;
use quorate::{Client, internal::RELEASE_DELAY_DEFAULT};
pub use run::Locks;
pub use run_error::{Interruption, LockError};
pub use rw::{RwLock, WriteGuard};
pub use semaphore::Semaphore;

pub use crate::queue::WaitEvent;
use crate::{
    Participant, Result,
    queue::{Label, WaitQueue},
};

/// A fair distributed lock.
///
/// Creating or cloning a `Mutex` is cheap and sends no request. See the [module documentation](crate::lock) for an
/// example.
///
/// | To | Use |
/// |---|---|
/// | Wait without a time limit | `mutex.lock().await` |
/// | Acquire the lock only if it is free | `mutex.try_lock().await`, which returns `None` if it is not |
/// | Fail at a strict deadline, whatever the cause | `mutex.lock().timeout(duration).await`, which returns `Error::Timeout` |
/// | Stop waiting at shutdown | `.cancel_on(&token)`, or drop the future |
/// | Report progress while waiting | `.on_position(callback)` or `.on_event(callback)` |
/// | Describe the holder to operators | `.data(HolderInfo::current().task("nightly report"))` |
/// | See the holder and the waiters | `mutex.holder().await` and `mutex.queue().await` |
/// | Hold the lock from several tasks | `guard.share()`, which returns a cloneable guard |
/// | Ask the holder to release | `mutex.revoke(&holder).await`; the holder awaits `guard.revocation_requested()` |
///
/// Acquiring or releasing a free lock takes one round trip and one commit, even for a new path.
///
/// A wait without a time limit whose future is not polled, as in a buffered stream, keeps its position, and then the
/// lock.
#[derive(Debug, Clone)]
pub struct Mutex {
    queue: WaitQueue,
    release_delay: Duration,
}

impl Mutex {
    /// Creates a handle to the lock at `path`.
    ///
    /// Contenders are the children of this node. On first use, the node and its missing ancestors are created as
    /// containers.
    ///
    /// # Errors
    ///
    /// Fails if `path` is not a valid absolute path.
    pub fn new(client: &Client, path: impl Into<String>) -> Result<Self> {
        Ok(Self { queue: WaitQueue::new(client, path, Label::LOCK, "lock")?, release_delay: RELEASE_DELAY_DEFAULT })
    }

    /// Returns the path of the lock.
    pub fn path(&self) -> &str {
        self.queue.path()
    }

    /// Requests the lock. Await the result to wait for a [`LockGuard`].
    ///
    /// The wait continues through lost connections, member failures and lost sessions. See [`Lock`] for timeouts,
    /// errors and cancel safety.
    pub fn lock(&self) -> Lock {
        Lock::in_queue(&self.queue, "mutex").release_delay(self.release_delay)
    }

    /// Acquires the lock if it has no holder and no waiters, and returns `None` otherwise.
    ///
    /// To poll a lock, reuse the `Mutex`. After a failed attempt, it writes nothing until the lock is free.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Client`](crate::Error::Client) if a request fails or [times out](Lock::timeout) during an outage,
    /// and [`Error::LeaseWait`](crate::Error::LeaseWait) directly after a restore or recovery.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped, any nodes it created are deleted in the background.
    pub async fn try_lock(&self) -> Result<Option<LockGuard>> {
        self.lock().try_for(Duration::ZERO).await
    }

    /// Returns the holder followed by the waiters, in queue order. The read is linearizable.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Client`](crate::Error::Client) if the read fails.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn queue(&self) -> Result<Vec<Participant>> {
        self.queue.participants().await
    }

    /// Returns the current holder, if any. The read is linearizable.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Client`](crate::Error::Client) if the read fails.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn holder(&self) -> Result<Option<Participant>> {
        self.queue.first().await
    }

    /// Asks a holder to release the lock, like Curator's `Revoker`.
    ///
    /// The holder is notified through [`Hold::revocation_requested`](crate::Hold::revocation_requested) and may ignore
    /// the request. To force a release, delete the holder's node.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Client`](crate::Error::Client) if the write fails. It is not an error if the holder is already
    /// gone.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped after its first poll, the request may or may not reach the holder.
    pub async fn revoke(&self, holder: &Participant) -> Result<()> {
        self.queue.revoke(holder).await
    }
}
