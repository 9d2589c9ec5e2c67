//! The counting semaphore.

use std::time::Duration;

use quorate::{Client, internal::queue::ENTRY_NODES_MAX};

use super::{Lock, LockGuard};
use crate::{
    Error, Result, paths,
    queue::{Permits, Target},
};

/// A fair distributed semaphore, which limits how many permits are held at the same time.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let ensemble = quorate_sidecar::testing::TestEnsemble::start(1).await?;
/// # let client = quorate::Client::builder(ensemble.endpoints()).connect().await?;
/// use quorate_recipes::Semaphore;
///
/// let exports = Semaphore::new(&client, "/locks/exports", 3)?;
/// let large = exports.acquire(2).await?;
/// assert!(exports.try_acquire(2).await?.is_none());
///
/// let small = exports.acquire(1).await?;
/// large.release().await?;
/// # drop(small);
/// # client.close(std::time::Duration::from_secs(5)).await?;
/// # Ok(())
/// # }
/// ```
///
/// A request gets all of its permits or none. Waiters are granted in order of arrival, so a large request is not starved
/// by small ones. A task that holds permits and requests more can therefore deadlock; request all of them together.
///
/// The limit is not stored in the ensemble. **All clients must use the same limit**, or the highest one applies.
///
/// The node layout is that of Curator's `InterProcessSemaphoreV2`, with which the semaphore can share a path. It does
/// not exclude a [`Mutex`](crate::Mutex) or [`RwLock`](crate::RwLock) at the same path.
///
/// Waiters for one permit are granted together, and other requests one at a time. Handing over a permit takes two
/// commits, so with very few permits a semaphore is slower than a `Mutex`.
///
/// [`Semaphore::try_acquire`] can pass a large request until that request is first in the queue. Curator's requests for
/// several permits can deadlock.
///
/// If the first waiter crashes, later waiters wait until its session expires. If one node of a guard's permits is
/// deleted, all of its permits are lost.
#[derive(Debug, Clone)]
pub struct Semaphore {
    permits: Permits,
    limit: usize,
}

impl Semaphore {
    /// Creates a handle to the semaphore at `path`, which has `limit` permits. This sends no request.
    ///
    /// # Errors
    ///
    /// Fails if `path` is not a valid absolute path, or if `limit` is zero.
    pub fn new(client: &Client, path: impl Into<String>, limit: usize) -> Result<Self> {
        let path = path.into();
        if limit == 0 {
            let message = format!("cannot create semaphore {path} with 0 permits; use a limit of at least 1");
            return Err(quorate::Error::BadArguments { message }.into());
        }
        Ok(Self { permits: Permits::new(client, &path)?, limit })
    }

    /// Returns the path of the semaphore.
    pub fn path(&self) -> &str {
        paths::parent(self.permits.leases.path())
    }

    /// Returns the total number of permits.
    pub fn limit(&self) -> usize {
        self.limit
    }

    /// Requests `count` permits, which one guard holds and releases together. See [`Lock`] for options, errors and
    /// cancel safety.
    ///
    /// The request fails with [`quorate::Error::BadArguments`] if `count` is zero, or exceeds the limit or 1,000.
    pub fn acquire(&self, count: usize) -> Lock {
        let path = self.path();
        let limit = self.limit;
        let most = self.limit.min(ENTRY_NODES_MAX);
        if !(1..=most).contains(&count) {
            let message = format!("cannot acquire {count} permits of {path}; request from 1 to {most}");
            return Lock::new(Err(Error::Client(quorate::Error::BadArguments { message })));
        }
        let permits = self.permits.clone();
        let acquire = move |data, mode, mut listeners| {
            let permits = permits.clone();
            async move { Ok(permits.acquire((count, limit), data, mode, &mut listeners).await?.map(LockGuard::new)) }
        };
        Lock::new(Ok(Target::new(self.permits.leases.client(), path, "semaphore", acquire)))
    }

    /// Acquires `count` permits if they are free and no waiter needs them, and returns `None` otherwise.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Client`] if `count` is invalid or a request fails.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped, any nodes it created are deleted in the background.
    pub async fn try_acquire(&self, count: usize) -> Result<Option<LockGuard>> {
        self.acquire(count).try_for(Duration::ZERO).await
    }
}
