//! Acquiring a lock.

use std::{fmt, future::IntoFuture};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorate::Client;

use super::LockGuard;
use crate::{
    Result,
    queue::{
        HolderInfo, Listeners, WaitEvent, WaitMode, WaitOptions, WaitQueue, acquire, limit_try, wait_options_methods,
    },
};

/// A request to acquire a lock or permits, returned by [`Mutex::lock`](crate::Mutex::lock) and its counterparts. Await it
/// to get the guard `G`.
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
pub struct Lock<G = LockGuard> {
    /// The error of an invalid argument is returned when the request is awaited.
    target: Result<Target<G>>,
    data: Option<Bytes>,
    revocable: bool,
    options: WaitOptions,
}

/// Acquires with this node data. Returns `None` only in [`WaitMode::Once`].
type Acquire<G> = Box<dyn FnOnce(Bytes, WaitMode, Listeners) -> BoxFuture<'static, Result<Option<G>>> + Send>;

/// What a request acquires.
pub(super) struct Target<G> {
    client: Client,
    /// The path that errors and spans name.
    path: String,
    recipe: &'static str,
    acquire: Acquire<G>,
}

impl<G> Target<G> {
    pub(super) fn new<Fut>(
        client: &Client,
        path: &str,
        recipe: &'static str,
        acquire: impl FnOnce(Bytes, WaitMode, Listeners) -> Fut + Send + 'static,
    ) -> Self
    where
        Fut: Future<Output = Result<Option<G>>> + Send + 'static,
    {
        let acquire: Acquire<G> = Box::new(|data, mode, listeners| Box::pin(acquire(data, mode, listeners)));
        Self { client: client.clone(), path: path.to_owned(), recipe, acquire }
    }
}

impl<G> fmt::Debug for Lock<G> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lock").field("path", &self.target.as_ref().map(|target| &target.path)).finish_non_exhaustive()
    }
}

impl Lock {
    /// A request for one entry in `queue`.
    pub(crate) fn in_queue(queue: &WaitQueue, recipe: &'static str) -> Self {
        let owned = queue.clone();
        Self::new(Ok(Target::new(queue.client(), queue.path(), recipe, |data, mode, mut listeners| async move {
            Ok(acquire(&owned, data, mode, &mut listeners).await?.map(LockGuard::new))
        })))
    }
}

impl<G> Lock<G> {
    pub(super) fn new(target: Result<Target<G>>) -> Self {
        Self { target, data: None, revocable: false, options: WaitOptions::default() }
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

    pub(super) async fn try_once(self) -> Result<Option<G>> {
        let data = self.node_data();
        let Target { client, acquire, .. } = self.target?;
        limit_try(&client, acquire(data, WaitMode::Once, Listeners::default())).await
    }

    fn node_data(&self) -> Bytes {
        match &self.data {
            _ if self.revocable => Bytes::new(),
            Some(data) => data.clone(),
            None => HolderInfo::current().into(),
        }
    }

    async fn run(self) -> Result<G> {
        let data = self.node_data();
        let Target { client, path, recipe, acquire } = self.target?;
        self.options.run(&client, &path, recipe, |mode, listeners| acquire(data, mode, listeners)).await
    }
}

impl<G: Send + 'static> IntoFuture for Lock<G> {
    type Output = Result<G>;
    type IntoFuture = BoxFuture<'static, Result<G>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}
