//! The read-write lock.

use std::{ops::Deref, time::Duration};

use bytes::Bytes;
use quorate::Client;

use super::{Lock, LockGuard, SharedGuard, guard::Guard};
use crate::{
    Hold, Result,
    queue::{Label, OwnedHold, Target, WaitQueue, acquire},
};

/// A fair distributed lock that admits many readers or one writer.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let ensemble = quorate_sidecar::testing::TestEnsemble::start(1).await?;
/// # let client = quorate::Client::builder(ensemble.endpoints()).connect().await?;
/// use quorate_recipes::RwLock;
///
/// let catalog = RwLock::new(&client, "/locks/catalog")?;
/// let writing = catalog.write().await?;
/// assert!(catalog.try_read().await?.is_none());
///
/// // No other writer can get in between.
/// let reading = writing.downgrade().await?;
/// let also_reading = catalog.read().await?;
/// assert!(catalog.try_write().await?.is_none());
/// # drop((reading, also_reading));
/// # client.close(std::time::Duration::from_secs(5)).await?;
/// # Ok(())
/// # }
/// ```
///
/// Requests are granted in order of arrival. A reader waits for every earlier writer, even one that is still waiting, so
/// writers do not starve. The lock is not reentrant, and a reader cannot upgrade: a task that holds a read lock and
/// requests the write lock, or a second read lock behind a writer, waits for itself.
///
/// A writer's fencing token is higher than those of all earlier holders. Concurrent readers have different tokens.
///
/// The lock can share a path with Curator's `InterProcessReadWriteLock`. A `Mutex` at the same path acts as a writer.
///
/// A writer in Curator 5.4 that acquires the read lock and then releases the write lock does not keep its position, so a
/// waiting writer, in Java or Rust, can get in. Do not downgrade with that version.
#[derive(Debug, Clone)]
pub struct RwLock {
    readers: WaitQueue,
}

impl RwLock {
    /// Creates a handle to the lock at `path`. This sends no request.
    ///
    /// # Errors
    ///
    /// Fails if `path` is not a valid absolute path.
    pub fn new(client: &Client, path: impl Into<String>) -> Result<Self> {
        Ok(Self { readers: WaitQueue::new(client, path, Label::READ, "rwlock")? })
    }

    /// Returns the path of the lock.
    pub fn path(&self) -> &str {
        self.readers.path()
    }

    /// Requests shared access. See [`Lock`] for options, errors and cancel safety.
    pub fn read(&self) -> Lock {
        Lock::in_queue(&self.readers, "rwlock")
    }

    /// Requests exclusive access. See [`Lock`] for options, errors and cancel safety.
    pub fn write(&self) -> Lock<WriteGuard> {
        let readers = self.readers.clone();
        let write = move |data: Bytes, mode, mut listeners| {
            let readers = readers.clone();
            async move {
                let held = acquire(&readers.with_label(Label::WRITE), data.clone(), mode, &mut listeners).await?;
                Ok(held.map(|held| WriteGuard { held, readers, data }))
            }
        };
        Lock::new(Ok(Target::new(self.readers.client(), self.path(), "rwlock", write)))
    }

    /// Acquires shared access if no writer holds the lock or waits for it, and returns `None` otherwise.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Client`](crate::Error::Client) if a request fails or [times out](Lock::timeout) during an outage.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped, any nodes it created are deleted in the background.
    pub async fn try_read(&self) -> Result<Option<LockGuard>> {
        self.read().try_for(Duration::ZERO).await
    }

    /// Acquires exclusive access if the lock has no holder and no waiters, and returns `None` otherwise.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Client`](crate::Error::Client) if a request fails or [times out](Lock::timeout) during an outage.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped, any nodes it created are deleted in the background.
    pub async fn try_write(&self) -> Result<Option<WriteGuard>> {
        self.write().try_for(Duration::ZERO).await
    }
}

/// A guard for exclusive access, returned by [`RwLock::write`]. It behaves like a [`LockGuard`], and can also be
/// downgraded.
#[derive(Debug)]
#[must_use = "dropping the guard releases the lock"]
pub struct WriteGuard {
    held: OwnedHold,
    readers: WaitQueue,
    data: Bytes,
}

impl WriteGuard {
    /// Atomically exchanges exclusive access for shared access. The readers that are directly behind are admitted, and
    /// waiting writers keep waiting. Like a release, it waits for the delay after [unfinished work](crate::task#unfinished-work).
    ///
    /// The new guard has the same fencing token. The write hold is released, so its
    /// [cancellation tokens](Hold::cancellation) are cancelled and its [fenced clients](Hold::fenced) stop working.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Lost`](crate::Error::Lost) if the lock was lost, and [`Error::Client`](crate::Error::Client) if
    /// the request fails. After any error, the lock is released.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped, the lock is released in the background.
    pub async fn downgrade(self) -> Result<LockGuard> {
        self.held.downgrade(&self.readers, self.data).await.map(LockGuard::new)
    }

    /// Releases the lock and waits for the ensemble to confirm it.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`LockGuard::release`].
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped, the release continues in the background.
    pub async fn release(self) -> Result<()> {
        self.held.release().await
    }

    /// Converts the guard into one that can be cloned, but no longer downgraded.
    pub fn share(self) -> SharedGuard {
        LockGuard::from(self).share()
    }
}

/// Keeps exclusive access, and gives up the ability to downgrade.
impl From<WriteGuard> for LockGuard {
    fn from(guard: WriteGuard) -> Self {
        Self::new(guard.held)
    }
}

impl Guard for WriteGuard {
    fn hold(&self) -> &Hold {
        self
    }
}

impl Deref for WriteGuard {
    type Target = Hold;

    fn deref(&self) -> &Hold {
        &self.held
    }
}
