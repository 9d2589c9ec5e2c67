//! The options of a wait for a lock or leadership: its timeout, cancellation and progress callbacks.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use quorate::{Client, LostReason};
use tokio_util::sync::CancellationToken;
use tracing::{Instrument, field};

use crate::{Error, Result, session::is_in_lease_wait};

/// How long a request that does not wait for another holder waits for the ensemble.
pub(crate) const TRY_WITHIN: Duration = Duration::from_secs(3);
/// The same while the client is connected, so that the request succeeds on the slowest disks that sessions survive.
const CONNECTED_TRY_WITHIN: Duration = Duration::from_secs(7);

/// A progress event of a contender that is waiting for a lock or leadership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum WaitEvent {
    /// The contender is in the wait queue.
    Queued {
        /// The number of contenders ahead. It is reported when the wait begins and whenever the direct predecessor
        /// leaves, but not when contenders further ahead leave. All holders of a semaphore count as one.
        position: usize,
    },
    /// The contender lost its position and is rejoining the queue at the back.
    Requeued {
        /// Why it lost its position.
        reason: LostReason,
    },
    /// The client is disconnected. The contender keeps its position as long as its session is alive.
    Suspended,
    /// The client has reconnected in the same session.
    Resumed,
}

/// Whether to wait for the lock or fail immediately.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WaitMode {
    /// Wait, through lost connections and lost sessions.
    UntilGranted,
    /// Acquire only if the queue is empty.
    Once,
}

/// The callbacks that receive the events of a wait.
#[derive(Default)]
pub(crate) struct Listeners(pub(crate) Vec<Box<dyn FnMut(WaitEvent) + Send>>);

impl Listeners {
    pub(crate) fn notify(&mut self, event: WaitEvent) {
        self.0.iter_mut().for_each(|listener| listener(event));
    }
}

/// The options that all requests for a lock or leadership share. [`wait_options_methods`] defines their setters.
#[derive(Default)]
pub(crate) struct WaitOptions {
    pub(crate) timeout: Option<Duration>,
    pub(crate) cancel: Option<CancellationToken>,
    pub(crate) listeners: Listeners,
}

impl WaitOptions {
    /// Runs `acquire` until it completes, times out or is cancelled. `root` is the path that errors name, and
    /// `recipe` labels the span.
    pub(crate) async fn run<T, Fut>(
        self,
        client: &Client,
        root: &str,
        recipe: &'static str,
        acquire: impl FnOnce(WaitMode, Listeners) -> Fut,
    ) -> Result<T>
    where
        Fut: Future<Output = Result<Option<T>>>,
    {
        let Self { timeout, cancel, mut listeners } = self;
        let span =
            tracing::debug_span!("quorate.lock.acquire", recipe, root, position = field::Empty, outcome = field::Empty);
        let is_queued = Arc::new(AtomicBool::new(false));
        let queued = is_queued.clone();
        let record = span.clone();
        listeners.0.push(Box::new(move |event| match event {
            WaitEvent::Queued { position } => {
                queued.store(true, Relaxed);
                record.record("position", position);
            }
            WaitEvent::Requeued { .. } => queued.store(false, Relaxed),
            WaitEvent::Suspended | WaitEvent::Resumed => {}
        }));
        let mode = if timeout == Some(Duration::ZERO) { WaitMode::Once } else { WaitMode::UntilGranted };
        let timed = pin!(async {
            // Pinned in place, because the timeout would otherwise copy this large future.
            let acquired = pin!(acquire(mode, listeners));
            let granted = match timeout {
                None => acquired.await?,
                Some(Duration::ZERO) => match limit_try(client, acquired).await {
                    Err(Error::LeaseWait { .. }) => None,
                    acquired => acquired?,
                },
                Some(after) => client.within(after, acquired).await.transpose()?.flatten(),
            };
            if let Some(granted) = granted {
                return Ok(granted);
            }
            let mut is_busy = mode == WaitMode::Once || is_queued.load(Relaxed) && client.state().is_connected();
            if is_in_lease_wait(client) {
                is_busy = false;
                let error = Error::LeaseWait { path: root.to_owned() };
                tracing::warn!(%error, "timed out during the wait for old leases");
            }
            Err(Error::timeout(root, timeout.unwrap_or_default(), is_busy))
        });
        let timed = timed.instrument(span.clone());
        let granted = match cancel {
            Some(cancel) => cancel.run_until_cancelled(timed).await,
            None => Some(timed.await),
        };
        let granted = granted.unwrap_or_else(|| Err(Error::Cancelled { path: root.to_owned() }));
        let outcome = match &granted {
            Ok(_) => "granted",
            Err(Error::Timeout { .. }) => {
                let recipe = if recipe == "leader" { recipe } else { "lock" };
                client.metrics().count("quorate.lock.timeouts", &[("recipe", recipe)]);
                "timeout"
            }
            Err(Error::Cancelled { .. }) => "cancelled",
            Err(_) => "error",
        };
        span.record("outcome", outcome);
        granted
    }
}

/// Limits the time in which a request with [`WaitMode::Once`] waits for the ensemble.
pub(crate) async fn limit_try<T>(client: &Client, request: impl Future<Output = Result<T>>) -> Result<T> {
    let mut request = pin!(request);
    let mut after = TRY_WITHIN;
    let mut result = client.within(after, &mut request).await;
    if result.is_none() && client.state().is_connected() {
        after = CONNECTED_TRY_WITHIN;
        result = client.within(after.saturating_sub(TRY_WITHIN), request).await;
    }
    result.ok_or(quorate::Error::Timeout { op: "try_lock", after, ambiguous: false })?
}

/// Defines the setters of a public request type that has a field `options: WaitOptions`.
macro_rules! wait_options_methods {
    () => {
        /// Fails with [`Error::Timeout`](crate::Error::Timeout) if the request is not granted within `timeout`,
        /// including any time spent disconnected, which [`Error::is_busy`](crate::Error::is_busy) distinguishes.
        /// By default, there is no timeout. If the cause is the
        /// [wait for old leases](quorate::SessionView::is_in_lease_wait), a warning in the log says so.
        ///
        /// With a zero timeout, the request succeeds only if it does not have to wait, like
        /// [`Mutex::try_lock`](crate::Mutex::try_lock). That check still needs the ensemble, so during an outage it fails
        /// with [`Error::Client`](crate::Error::Client) after 3 s, or after 7 s if the client is connected.
        pub fn timeout(mut self, timeout: std::time::Duration) -> Self {
            self.options.timeout = Some(timeout);
            self
        }

        /// Fails with [`Error::Cancelled`](crate::Error::Cancelled) if `token` is cancelled before the request is
        /// granted.
        pub fn cancel_on(mut self, token: &tokio_util::sync::CancellationToken) -> Self {
            self.options.cancel = Some(token.clone());
            self
        }

        /// Registers a callback that receives the number of contenders ahead of this one. See [`WaitEvent::Queued`].
        pub fn on_position(self, mut callback: impl FnMut(usize) + Send + 'static) -> Self {
            self.on_event(move |event| {
                if let WaitEvent::Queued { position } = event {
                    callback(position);
                }
            })
        }

        /// Registers a callback that receives every [`WaitEvent`]. The callback must not block.
        pub fn on_event(mut self, callback: impl FnMut(WaitEvent) + Send + 'static) -> Self {
            self.options.listeners.0.push(Box::new(callback));
            self
        }
    };
}
pub(crate) use wait_options_methods;
