//! Ends a wait at its deadline, and decides whether the lock was busy or the ensemble unavailable.
//!
//! A lock is busy only if the ensemble has reported that. A wait that is shorter than a round trip therefore continues until the
//! first reply. The exception is a nonzero `timeout`, which expires on time and then counts as an outage.
//!
//! The ensemble grants a request whether or not its future is polled. A timer on the client's thread therefore withdraws
//! a request that has outlasted its deadline, so that it cannot block other contenders.

use std::{
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::Poll,
    time::Duration,
};

use futures_util::{FutureExt, future::BoxFuture};
use parking_lot::Mutex;
use quorate::{
    Client,
    internal::{Deferred, spawn_deferred_by, timer_runtime},
};

use super::stall::STALLED_AFTER;
use crate::{Error, Result, session::is_in_lease_wait};

/// How long a request waits for the first reply of the ensemble.
const REPLY_WITHIN: Duration = Duration::from_secs(3);
/// The same for `try_lock` and `try_for` while the client is connected, so that they succeed on the slowest disks that sessions survive.
const CONNECTED_TRY_WITHIN: Duration = Duration::from_secs(7);

/// A request that returns `None` if it may not wait for another holder.
pub(super) type Request<T> = BoxFuture<'static, Result<Option<T>>>;

/// The outcome of a wait.
pub(crate) enum Waited<T> {
    Granted(T),
    /// Another contender was ahead.
    Busy,
    /// The ensemble did not decide within this time.
    Unavailable(Duration),
    /// The ensemble grants nothing until the leases of its predecessor have run out.
    LeaseWait,
}

/// How long a request waits.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Deadline {
    /// The time to wait for other holders.
    pub(super) wait: Duration,
    /// The time to wait for the first reply while the client is connected, if that is longer.
    reply_within: Duration,
}

impl Deadline {
    /// The deadline of [`Locks`](crate::Locks).
    pub(crate) fn after_reply(wait: Duration) -> Self {
        Self { wait, reply_within: REPLY_WITHIN }
    }

    /// The deadline of `try_for`.
    pub(super) fn of_try(wait: Duration) -> Self {
        Self { wait, reply_within: CONNECTED_TRY_WITHIN }
    }

    /// The deadline of `timeout`, which does not wait for a reply unless it is zero.
    pub(super) fn strict(wait: Duration) -> Self {
        if wait.is_zero() { Self::of_try(wait) } else { Self { wait, reply_within: wait } }
    }

    /// Runs `request`, which keeps `is_queued` up to date. Returns `None` if the future was not polled in time, so that
    /// the request was withdrawn. Cancel safe.
    pub(super) async fn run<T: 'static>(
        self,
        client: &Client,
        is_queued: Arc<AtomicBool>,
        request: Request<T>,
    ) -> Result<Option<Waited<T>>> {
        let request = Arc::new(Mutex::new(Some(request)));
        let _withdrawal = self.withdraw_later(client, &is_queued, &request);
        let result = poll_fn(|cx| match &mut *request.lock() {
            Some(request) => request.poll_unpin(cx).map(Some),
            None => Poll::Ready(None),
        });
        let waited = tokio::select! {
            biased;
            result = result => match result {
                Some(Ok(granted)) => granted.map_or(Waited::Busy, Waited::Granted),
                Some(Err(Error::LeaseWait { .. })) => Waited::LeaseWait,
                Some(Err(error)) => return Err(error),
                None if client.state().is_connected() => return Ok(None),
                None => Waited::Unavailable(self.wait),
            },
            after = self.passed(client, &is_queued) => {
                if is_in_lease_wait(client) {
                    Waited::LeaseWait
                } else if is_queued.load(Relaxed) && client.state().is_connected() {
                    Waited::Busy
                } else {
                    Waited::Unavailable(after)
                }
            }
        };
        Ok(Some(waited))
    }

    /// Completes at the deadline, with the limit that applied.
    async fn passed(self, client: &Client, is_queued: &AtomicBool) -> Duration {
        let wait = if self.wait.is_zero() { REPLY_WITHIN } else { self.wait };
        client.sleep(wait).await;
        if self.reply_within <= wait || !client.state().is_connected() || is_in_lease_wait(client) {
            return wait;
        }
        // This needs no waker, because the flag changes only while `run` polls the request, directly before this future.
        let queued = poll_fn(|_| if is_queued.load(Relaxed) { Poll::Ready(()) } else { Poll::Pending });
        client.within(self.reply_within - wait, queued).await;
        self.reply_within
    }

    /// Drops the request if it still exists when its caller must have stalled. Only a poll reads the first reply, so a
    /// request that was not polled after that reply has the time limit for it.
    fn withdraw_later<T: 'static>(
        self,
        client: &Client,
        is_queued: &Arc<AtomicBool>,
        request: &Arc<Mutex<Option<Request<T>>>>,
    ) -> Deferred {
        let unowned = client.unowned();
        let is_queued = is_queued.clone();
        let request = Arc::downgrade(request);
        // Most waits are shorter than this, even for a contended lock, and so need no task.
        spawn_deferred_by(client, STALLED_AFTER / 2, move || {
            let timers = timer_runtime(&unowned).clone();
            let withdraw = async move {
                self.passed(&unowned, &is_queued).await;
                unowned.sleep(STALLED_AFTER).await;
                // If it is locked, the caller is polling it and notices the deadline.
                drop(request.upgrade().and_then(|request| request.try_lock()?.take()));
            };
            timers.spawn(withdraw.boxed())
        })
    }
}
