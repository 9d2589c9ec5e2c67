//! Acquiring a lock.

use std::{fmt, future::IntoFuture, time::Duration};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorate::internal::{RELEASE_DELAY_DEFAULT, queue::ENTRY_NODES_MAX};

use super::{LockGuard, guard::Guard};
use crate::{
    Error, Hold, Result,
    queue::{Deadline, HolderInfo, Permits, Target, WaitEvent, WaitOptions, WaitQueue, Waited, wait_options_methods},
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
#[must_use = "the lock is not requested unless you `.await` this"]
pub struct Lock<G = LockGuard> {
    /// The error of an invalid argument is returned when the request is awaited.
    target: Result<Target<G>>,
    data: Option<Bytes>,
    revocable: bool,
    release_delay: Duration,
    hold_of: fn(&G) -> &Hold,
    options: WaitOptions,
}

impl<G> fmt::Debug for Lock<G> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lock").field("path", &self.target.as_ref().map(|target| &target.path)).finish_non_exhaustive()
    }
}

impl Lock {
    /// A request for one entry in `queue`.
    pub(crate) fn in_queue(queue: &WaitQueue, recipe: &'static str) -> Self {
        Self::new(Ok(queue.target(recipe, LockGuard::new)))
    }

    /// A request for `count` of `limit` permits.
    pub(super) fn of_permits(permits: &Permits, count: usize, limit: usize) -> Self {
        let path = permits.path();
        let most = limit.min(ENTRY_NODES_MAX);
        if !(1..=most).contains(&count) {
            let message = format!("cannot acquire {count} permits of {path}; request from 1 to {most}");
            return Self::new(Err(Error::Client(quorate::Error::BadArguments { message })));
        }
        let shared = permits.clone();
        let acquire = move |data, mode, mut listeners| {
            let permits = shared.clone();
            async move { Ok(permits.acquire((count, limit), data, mode, &mut listeners).await?.map(LockGuard::new)) }
        };
        Self::new(Ok(Target::new(permits.leases.client(), path, "semaphore", acquire)))
    }
}

impl<G> Lock<G> {
    pub(super) fn new(target: Result<Target<G>>) -> Self
    where
        G: Guard,
    {
        Self {
            target,
            data: None,
            revocable: false,
            release_delay: RELEASE_DELAY_DEFAULT,
            hold_of: G::hold,
            options: WaitOptions::default(),
        }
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

    /// Sets how long the lock is kept after [work that did not return](crate::task#unfinished-work): a
    /// [`scope`](Hold::scope) that was interrupted, or a panic that dropped the guard. The default is 500 ms, or the delay
    /// of the [`Locks`](crate::Locks) or the [`Semaphore`](crate::Semaphore) that the request is for.
    ///
    /// ```
    /// # async fn example(mutex: quorate_recipes::Mutex) -> quorate_recipes::Result<()> {
    /// // The database checks the fencing token of every write.
    /// let guard = mutex.lock().release_delay(std::time::Duration::ZERO).await?;
    /// # Ok(()) }
    /// ```
    pub fn release_delay(mut self, delay: Duration) -> Self {
        self.release_delay = delay;
        self
    }

    fn node_data(&self) -> Bytes {
        match &self.data {
            _ if self.revocable => Bytes::new(),
            Some(data) => data.clone(),
            None => HolderInfo::current_json(),
        }
    }
}

impl<G: Send + 'static> Lock<G> {
    /// Waits for up to `wait`, and returns `None` if another contender is still ahead. This replaces a
    /// [timeout](Lock::timeout).
    ///
    /// ```
    /// # async fn example(mutex: quorate_recipes::Mutex) -> quorate_recipes::Result<()> {
    /// match mutex.lock().try_for(std::time::Duration::from_secs(5)).await? {
    ///     Some(guard) => guard.scope(async { println!("reindexing") }).await?,
    ///     None => println!("another replica is doing this run"),
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// Only the ensemble can report that a lock is busy, so a connected client waits for its first reply for up to 7 s, even
    /// if `wait` is shorter. A wait of zero is the same as [`Mutex::try_lock`](crate::Mutex::try_lock).
    ///
    /// # Errors
    ///
    /// Returns [`quorate::Error::Timeout`] as [`Error::Client`] if the ensemble is unavailable, and
    /// [`Error::LeaseWait`] directly after a restore or recovery. The lock may then be free. See
    /// [`Lock`] for the other errors.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped, the request leaves the wait queue.
    pub async fn try_for(self, wait: Duration) -> Result<Option<G>> {
        let data = self.node_data();
        let guard = self.options.try_for(self.target?, data, wait).await?;
        Ok(guard.inspect(|guard| (self.hold_of)(guard).set_delay_after_unfinished_work(self.release_delay)))
    }

    pub(super) async fn decide(self, deadline: Deadline) -> Result<Waited<G>> {
        let data = self.node_data();
        let mut target = self.target?;
        let waited = self.options.decide(&mut target, data, Some(deadline)).await?;
        if let Waited::Granted(guard) = &waited {
            (self.hold_of)(guard).set_delay_after_unfinished_work(self.release_delay);
        }
        Ok(waited)
    }

    async fn run(self) -> Result<G> {
        let data = self.node_data();
        let guard = self.options.run(self.target?, data).await?;
        (self.hold_of)(&guard).set_delay_after_unfinished_work(self.release_delay);
        Ok(guard)
    }
}

impl<G: Send + 'static> IntoFuture for Lock<G> {
    type Output = Result<G>;
    type IntoFuture = BoxFuture<'static, Result<G>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}
