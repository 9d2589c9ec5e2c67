//! Keeps the operations of one client running between its requests.
//!
//! The latest request of a channel owns its operations and polls them, and the previous one responds to hand them over.
//! A request that is dropped takes them along, so a closed connection has the same effect as on the single routes.
//!
//! Tasks: one per channel, which removes it when it has had no request for a while.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use futures_util::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedMutexGuard, OwnedSemaphorePermit, Semaphore, watch},
    task::yield_now,
    time::sleep,
};

use super::{hold::Promise, id};
use crate::{ApiError, Gateway, Principal};

/// A channel without a request is removed after between one and two of these periods.
const IDLE_PERIOD: Duration = Duration::from_secs(1);
/// The limit on channels and their operations, as a multiple of the limit on holders and waiters.
const SLOTS_PER_HOLD: usize = 3;
/// The operations that a request starts, and those that it finishes. This limits its time and the size of its response.
pub(super) const OPERATIONS_MAX: usize = 256;

type Key = (Principal, String);

#[derive(Clone)]
pub(super) struct Channels {
    gateway: Gateway,
    open: Arc<Mutex<HashMap<Key, Channel>>>,
    slots: Arc<Semaphore>,
}

#[derive(Clone, Default)]
struct Channel {
    /// Changes when a request arrives.
    requests: watch::Sender<()>,
    /// `None` before the first request, and after one that was dropped.
    operations: Arc<tokio::sync::Mutex<Option<Operations>>>,
}

struct Operations {
    generation: String,
    running: FuturesUnordered<BoxFuture<'static, Outcome>>,
    /// The ids whose loss is awaited.
    watched: HashSet<String>,
}

/// The result of an operation, with the id of its lock.
pub(super) enum Outcome {
    Acquire(String, Result<Promise, ApiError>),
    Renew(String, Result<Promise, ApiError>),
    Release(String, Result<bool, ApiError>),
    /// An acquisition has reached the queue. The response lets a caller send what it has held back meanwhile.
    Queued,
}

/// One request's ownership of the operations. Dropping it without [`Turn::finish`] cancels them.
pub(super) struct Turn {
    operations: Operations,
    home: OwnedMutexGuard<Option<Operations>>,
    later_requests: watch::Receiver<()>,
    /// Whether the caller may expect results of operations that are gone.
    is_new: bool,
}

impl Channels {
    pub(super) fn new(gateway: &Gateway, holds_max: usize) -> Self {
        let slots = Arc::new(Semaphore::new(holds_max * SLOTS_PER_HOLD));
        Self { gateway: gateway.clone(), open: Arc::default(), slots }
    }

    /// Reserves the memory of one operation.
    pub(super) fn slot(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        self.slots.clone().try_acquire_owned().map_err(|_| {
            ApiError::limit("this sidecar has reached its limit of batched operations; retry later").without_operation()
        })
    }

    /// Makes the channel's previous request respond, and takes over its operations. Cancel safe.
    pub(super) async fn take_turn(&self, principal: Principal, name: String) -> Turn {
        let stored = self.get_or_open((principal, name));
        // Renewals must succeed even if no channel can be stored.
        let channel = stored.clone().unwrap_or_default();
        channel.requests.send_replace(());
        let later_requests = channel.requests.subscribe();
        let mut home = channel.operations.lock_owned().await;
        let is_new = home.is_none() && stored.is_some();
        let operations = home.take().unwrap_or_else(|| Operations {
            generation: id::generate(),
            running: FuturesUnordered::new(),
            watched: HashSet::new(),
        });
        Turn { operations, home, later_requests, is_new }
    }

    fn get_or_open(&self, key: Key) -> Option<Channel> {
        let mut open = self.open.lock();
        if let Some(channel) = open.get(&key) {
            return Some(channel.clone());
        }
        let slot = self.slot().ok()?;
        let channel = open.entry(key.clone()).or_default().clone();
        self.gateway.spawn(self.clone().remove_when_idle(key, channel.clone(), slot));
        Some(channel)
    }

    async fn remove_when_idle(self, key: Key, channel: Channel, _slot: OwnedSemaphorePermit) {
        loop {
            drop(channel.operations.lock().await);
            let requests = channel.requests.subscribe();
            sleep(IDLE_PERIOD).await;
            if matches!(requests.has_changed(), Ok(false)) && channel.operations.try_lock().is_ok() {
                self.open.lock().remove(&key);
                return;
            }
        }
    }
}

impl Turn {
    /// Adds an operation, which continues in later requests until it has an outcome.
    pub(super) fn start(
        &mut self,
        slot: OwnedSemaphorePermit,
        operation: impl Future<Output = Outcome> + Send + 'static,
    ) {
        self.operations.running.push(operation.inspect(|_| drop(slot)).boxed());
    }

    /// Responds when `queued` completes. It shares the slot of its acquisition.
    pub(super) fn respond_when(&mut self, queued: impl Future<Output = ()> + Send + 'static) {
        self.operations.running.push(queued.map(|()| Outcome::Queued).boxed());
    }

    /// Adds an operation that reports the loss of a lock, unless the channel has one.
    pub(super) fn watch(
        &mut self,
        slot: OwnedSemaphorePermit,
        id: String,
        loss: impl Future<Output = ApiError> + Send + 'static,
    ) {
        if self.operations.watched.insert(id.clone()) {
            self.start(slot, loss.map(|error| Outcome::Renew(id, Err(error))));
        }
    }

    /// Waits up to `wait` for outcomes, and returns them with the channel's generation. Not cancel safe.
    pub(super) async fn finish(mut self, wait: Duration) -> (String, Vec<Outcome>) {
        let Operations { generation, running, watched } = &mut self.operations;
        let is_due = wait.is_zero() || (self.is_new && running.is_empty());
        let first = tokio::select! {
            biased;
            Some(first) = running.next() => Some(first),
            () = async {}, if is_due => None,
            Ok(()) = self.later_requests.changed() => None,
            () = sleep(wait) => None,
        };
        let mut outcomes = Vec::from_iter(first);
        if !outcomes.is_empty() && !running.is_empty() {
            // The other holds of the same commit are about to run.
            yield_now().await;
            outcomes.extend(running.ready_chunks(OPERATIONS_MAX).next().now_or_never().flatten().unwrap_or_default());
        }
        for outcome in &outcomes {
            if let Outcome::Renew(id, _) = outcome {
                watched.remove(id);
            }
        }
        let generation = generation.clone();
        *self.home = Some(self.operations);
        (generation, outcomes)
    }
}
