//! Acquiring a lock.

use std::{fmt, future::IntoFuture, pin::Pin};

use bytes::Bytes;

use super::LockGuard;
use crate::{
    Result,
    queue::{HolderInfo, Listeners, WaitEvent, WaitMode, WaitOptions, WaitQueue, acquire, wait_options_methods},
};

/// A request to acquire a lock, returned by [`Mutex::lock`](crate::Mutex::lock). Await it to get a [`LockGuard`].
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let ensemble = quorate_sidecar::testing::TestEnsemble::start(1).await?;
/// # let client = quorate::Client::builder(ensemble.endpoints()).connect().await?;
/// use std::time::Duration;
///
/// use quorate_recipes::{Error, HolderInfo, Mutex};
///
/// let mutex = Mutex::new(&client, "/locks/report")?;
/// let guard = mutex.lock().data(HolderInfo::current().task("nightly report")).await?;
///
/// let late = mutex.lock().timeout(Duration::from_millis(50)).on_position(|n| println!("{n} ahead")).await;
/// assert!(matches!(late, Err(Error::Timeout { .. })));
///
/// let holder = mutex.holder().await?.expect("it is held");
/// assert_eq!(holder.token, guard.token());
/// assert_eq!(holder.info().unwrap().task.as_deref(), Some("nightly report"));
/// # drop(guard);
/// # client.close(Duration::from_secs(5)).await?;
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// Fails with [`Error::Timeout`] or [`Error::Cancelled`] if you set a [timeout](Lock::timeout) or a [cancellation
/// token](Lock::cancel_on). Lost connections and lost sessions are retried. Permanent failures, such as a denied
/// permission or a closed client, are returned as [`Error::Client`].
///
/// # Cancel safety
///
/// This request is cancel safe. Dropping it leaves the wait queue, and its nodes are deleted in the background.
///
/// [`Error::Timeout`]: crate::Error::Timeout
/// [`Error::Cancelled`]: crate::Error::Cancelled
/// [`Error::Client`]: crate::Error::Client
#[must_use = "the lock is not requested unless you `.await` this"]
pub struct Lock {
    queue: WaitQueue,
    data: Option<Bytes>,
    revocable: bool,
    options: WaitOptions,
}

impl fmt::Debug for Lock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lock").field("path", &self.queue.path()).finish_non_exhaustive()
    }
}

impl Lock {
    pub(super) fn new(queue: WaitQueue) -> Self {
        Self { queue, data: None, revocable: false, options: WaitOptions::default() }
    }

    wait_options_methods!();

    /// Sets the data of this contender's node, which identifies the holder to other clients. Defaults to
    /// [`HolderInfo::current`].
    pub fn data(mut self, data: impl Into<Bytes>) -> Self {
        self.data = Some(data.into());
        self
    }

    /// Declares that the holder responds to [`Hold::revocation_requested`](crate::Hold::revocation_requested).
    ///
    /// As in Curator, the node of a revocable lock has no data, so other clients cannot see who holds it.
    pub fn revocable(mut self, revocable: bool) -> Self {
        self.revocable = revocable;
        self
    }

    pub(super) async fn try_once(self) -> Result<Option<LockGuard>> {
        Ok(acquire(&self.queue, self.node_data(), WaitMode::Once, &mut Listeners::default()).await?.map(LockGuard::new))
    }

    fn node_data(&self) -> Bytes {
        match &self.data {
            _ if self.revocable => Bytes::new(),
            Some(data) => data.clone(),
            None => HolderInfo::current().into(),
        }
    }

    async fn run(self) -> Result<LockGuard> {
        let (data, queue) = (self.node_data(), &self.queue);
        let acquire = |mode, mut listeners| async move { acquire(queue, data, mode, &mut listeners).await };
        self.options.run(queue, "mutex", acquire).await.map(LockGuard::new)
    }
}

impl IntoFuture for Lock {
    type Output = Result<LockGuard>;
    type IntoFuture = Pin<Box<dyn Future<Output = Result<LockGuard>> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}
