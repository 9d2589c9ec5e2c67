//! One lock for each key, under which work runs.

use std::{
    fmt::{Debug, Display},
    sync::Arc,
    time::Duration,
};

use futures_util::future::BoxFuture;
use quorate::Client;

use super::{
    IntoKeys, Keys, LockError, Mutex,
    admission::{Admission, Claim, RunOptions},
    key,
};
use crate::{
    Live, Result, paths,
    queue::{Label, WaitQueue, losses},
    task::OnOverrun,
};

/// The longest node name that a key can have.
const NAME_BYTES_MAX: usize = 3 * key::KEY_BYTES_MAX;

/// One lock for each key, such as an order ID. Use it in request handlers.
///
/// A server drops a handler when its caller disconnects. A guard in the handler would then be released in the
/// middle of the work, and a retry would repeat that work. [`Locks::run`] lets it finish first.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> anyhow::Result<()> {
/// # let ensemble = quorate_sidecar::testing::TestEnsemble::start(1).await?;
/// # let client = quorate::Client::builder(ensemble.endpoints()).connect().await?;
/// use std::time::Duration;
///
/// use quorate_recipes::Locks;
///
/// let orders = Locks::new(&client, "/locks/orders")?.wait(Duration::from_secs(5));
/// let receipt = orders.run("order 42/a", |lock| async move { anyhow::Ok(format!("token {}", lock.token())) }).await?;
/// assert!(receipt.starts_with("token"));
/// # Ok(()) }
/// ```
///
/// Create it once and clone it, which is cheap.
#[derive(Debug, Clone)]
pub struct Locks {
    client: Client,
    root: Arc<str>,
    options: RunOptions,
}

impl Locks {
    /// Creates a handle to the locks below `root`. It sends no request. If the keys come from users, use `root` for
    /// nothing else, because a key can name any of its children.
    ///
    /// # Errors
    ///
    /// Fails if `root` is not a valid absolute path.
    pub fn new(client: &Client, root: impl Into<String>) -> Result<Self> {
        let root = root.into();
        paths::validate(&root)?;
        paths::validate(&paths::join(&root, &"%".repeat(NAME_BYTES_MAX)))?;
        losses::declare(client, "lock");
        Ok(Self { client: client.clone(), options: RunOptions::new(client, &root), root: root.into() })
    }

    /// Sets the name of these locks in metrics, spans and reports. The default is the root path.
    ///
    /// A name also starts the five counters of interrupted work at zero, so that an alert sees their first event. Use
    /// few names, because recorders limit the number of series.
    #[must_use]
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.options.set_name(&self.client, &name.into());
        self
    }

    /// Sets how long [`Locks::run`] waits for the lock. The default is 3 s. Only the ensemble can report that a lock is busy, so
    /// with a shorter wait, a connected client still waits up to 3 s for its first reply.
    ///
    /// With zero, the call does not wait for another holder, but waits up to 3 s for the ensemble. It then also waits for
    /// its own release, so that an immediate request to another replica does not find the lock busy.
    #[must_use]
    pub fn wait(mut self, wait: Duration) -> Self {
        self.options.wait = wait;
        self
    }

    /// Takes the wait of each call from a live setting. While it is not set, [`Locks::wait`] applies.
    ///
    /// ```
    /// # async fn example(config: quorate_recipes::Config, locks: quorate_recipes::Locks) -> quorate_recipes::Result<()> {
    /// let locks = locks.live_wait(config.live("orders.lock-wait").await?);
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn live_wait(mut self, wait: Live<Option<Duration>>) -> Self {
        self.options.live_wait = Some(wait);
        self
    }

    /// Sets the time limit of the work. The default is 10 s. Keep it below [`App::stop_within`](crate::App::stop_within).
    #[must_use]
    pub fn run_within(mut self, limit: Duration) -> Self {
        self.options.policy.run_within = Some(limit);
        self
    }

    /// Sets how long the lock is kept after [work that did not return](crate::task#unfinished-work): it was interrupted,
    /// panicked, or was dropped with its caller or its runtime. The default is 500 ms. The locks of enclosing calls are
    /// kept too. The delay also applies to the guards of [`Locks::mutex`].
    ///
    /// ```
    /// # fn example(locks: quorate_recipes::Locks) {
    /// let locks = locks.release_delay(std::time::Duration::from_secs(2));
    /// # }
    /// ```
    #[must_use]
    pub fn release_delay(mut self, delay: Duration) -> Self {
        self.options.policy.release_delay = delay;
        self
    }

    /// Sets what happens if work blocks its thread or its runtime. The default is [`OnOverrun::Warn`].
    #[must_use]
    pub fn on_overrun(mut self, on_overrun: OnOverrun) -> Self {
        self.options.policy.on_overrun = on_overrun;
        self
    }

    /// Returns the mutex of a key, for example to pass it to [`lock_all`](crate::lock_all).
    ///
    /// Any text is a valid key, and different keys have different locks. ASCII letters, digits, `-` and `_` appear in
    /// the path unchanged, so Curator and [`Mutex::new`] share the locks of such keys. [`node_name`](super::node_name)
    /// describes how other keys are encoded.
    pub fn mutex(&self, key: impl Display) -> Mutex {
        self.mutex_with(&self.client, &key.to_string())
    }

    fn mutex_with(&self, client: &Client, key: &str) -> Mutex {
        let path = paths::join(&self.root, &key::node_name(key));
        // The root was validated with the longest name.
        let queue = WaitQueue::at_valid_path(client, path, Label::LOCK, "lock");
        Mutex { queue, release_delay: self.options.policy.release_delay }
    }

    /// Waits for the [lock of `key`](Locks::mutex), runs `work` under it as a separate task, and returns its result.
    /// The key is any value with `Display`, or [several](Keys::all).
    ///
    /// The work is dropped at its current await point if the lock is lost or the [time limit](Locks::run_within) passes,
    /// and the release is then [delayed](Locks::release_delay). The same applies if the lock of an enclosing call is lost.
    /// The lock is released when the work and all clones of its guard have been dropped, so move a clone into
    /// `spawn_blocking`. [`App`](crate::App) and [`Client::close`] wait for started work. A crash can still interrupt it,
    /// so use idempotency keys and the [fencing token](crate::fence) for its effects.
    ///
    /// The result does not wait for the release to commit, unless the [wait](Locks::wait) is zero. The client's later
    /// requests follow the release, and closing the client waits for it. Other clients can briefly still see the lock as
    /// held. If the process exits without dropping the client, because it calls `process::exit` or keeps the client in a
    /// static, call [`Client::close`] first. The lock may otherwise stay held until the session expires.
    ///
    /// After work that returns `Ok`, the next waiter usually starts immediately if it uses the same client. Short work can
    /// return `Ok` before it has noticed an eviction.
    ///
    /// The work inherits the caller's span, but not its task-local values. Under an [`App`](crate::App), it
    /// [outlives the caller's runtime](crate::app#work-from-other-runtimes). Otherwise it runs on that runtime, which must
    /// outlive it. A single-threaded one runs the work only during `block_on`. If that returns early, the work pauses and
    /// keeps its lock.
    ///
    /// Work can call `run` for another key. Take the keys in the [same order](crate::lock_all) everywhere, or two
    /// requests wait for each other until one is [busy](LockError::Busy). If you know the keys in advance, use
    /// [`Keys::all`].
    ///
    /// # Errors
    ///
    /// Returns the error of the work, or a [`LockError`] converted into that type. A failed release is retried, and does
    /// not replace the result.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped during the wait, it leaves the queue and the work does not start. If it is dropped
    /// later, the work continues under its lock, and an error that it returns is logged. If the future is not polled,
    /// as in a buffered stream, it still leaves the queue shortly after the wait, or after 3 s if that is longer. Its next
    /// poll then takes the lock only if that is free.
    pub fn run<'a, K, Fut, T, E>(
        &self,
        key: K,
        work: impl FnOnce(K::Guard) -> Fut + Send + 'a,
    ) -> BoxFuture<'a, Result<T, E>>
    where
        K: IntoKeys,
        Fut: Future<Output = Result<T, E>> + Send + 'static,
        T: Send + 'static,
        E: From<LockError> + Debug + Send + 'static,
    {
        self.admission(key.into()).spawn(|guard| work(K::guard(guard)))
    }

    /// Like [`Locks::run`], but runs `work` in the calling task. It can therefore borrow data, and need not be `Send`.
    ///
    /// ```
    /// # async fn example(locks: quorate_recipes::Locks, history: &mut Vec<String>) -> anyhow::Result<()> {
    /// locks.run_in_place("order:42", async |lock| {
    ///     history.push(format!("paid with token {}", lock.token()));
    ///     Ok(())
    /// }).await
    /// # }
    /// ```
    ///
    /// The wait, the time limit, the metrics and the shutdown are those of `run`. Commit a transaction inside the work,
    /// because the next holder starts when it returns. Keep polling the future, because nothing else can stop the work.
    ///
    /// # Errors
    ///
    /// Returns the error of the work, or a [`LockError`] converted into that type.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, as when the caller of a handler disconnects, **the work stops at its current await
    /// point**, which is logged. The lock is released after the [delay](Locks::release_delay), so that a commit which
    /// the work has already sent can finish first. If several steps must all happen, use `run`.
    pub fn run_in_place<K, W, Fut, T, E>(
        &self,
        key: K,
        work: W,
    ) -> impl Future<Output = Result<T, E>> + use<K, W, Fut, T, E>
    where
        K: IntoKeys,
        W: FnOnce(K::Guard) -> Fut,
        Fut: Future<Output = Result<T, E>>,
        E: From<LockError>,
    {
        self.admission(key.into()).run_in_place(|guard| work(K::guard(guard)))
    }

    fn admission(&self, keys: Keys) -> Admission {
        let claim = |client: &Client| Claim::Mutexes(keys.0.iter().map(|key| self.mutex_with(client, key)).collect());
        self.options.admission(&self.client, claim)
    }
}
