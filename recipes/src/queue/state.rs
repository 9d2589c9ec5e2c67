//! The state of a hold, and the notification of its changes.

use std::time::Duration;

use parking_lot::Mutex;
use quorate::{
    LostReason,
    clock::{BootInstant, Clock},
};
use tokio::sync::{Notify, watch};

/// The state of an acquired lock or leadership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum HoldState {
    /// The lock is held, and the client is connected.
    Held,
    /// The lock is still held, but the client is disconnected and trying to reconnect.
    Suspended {
        /// When the lock will be lost unless the client reconnects.
        until: BootInstant,
    },
    /// The lock was lost, and another client may hold it now. This state is final.
    Lost(LostReason),
    /// The holder released the lock. This state is final.
    Released,
}

impl HoldState {
    /// Returns the time left before a [suspended](Self::Suspended) hold is lost, or `None` in any other state.
    pub fn remaining(self) -> Option<Duration> {
        match self {
            Self::Suspended { until } => Some(until.saturating_duration_since(Clock::system().now())),
            _ => None,
        }
    }

    pub(super) fn is_over(self) -> bool {
        matches!(self, Self::Lost(_) | Self::Released)
    }
}

/// A state that stays unchanged once it is over.
#[derive(Debug)]
pub(super) struct SharedState {
    storage: Mutex<Storage>,
    ended: Notify,
}

/// Few holds are watched, and a channel is a measurable part of the cost of a lock.
#[derive(Debug)]
enum Storage {
    Unwatched(HoldState),
    Watched(watch::Sender<HoldState>),
}

impl SharedState {
    pub(super) fn new() -> Self {
        Self { storage: Mutex::new(Storage::Unwatched(HoldState::Held)), ended: Notify::new() }
    }

    pub(super) fn get(&self) -> HoldState {
        match &*self.storage.lock() {
            Storage::Unwatched(state) => *state,
            Storage::Watched(sender) => *sender.borrow(),
        }
    }

    pub(super) fn watch(&self) -> watch::Receiver<HoldState> {
        let mut storage = self.storage.lock();
        match &*storage {
            Storage::Unwatched(state) => {
                let (sender, receiver) = watch::channel(*state);
                *storage = Storage::Watched(sender);
                receiver
            }
            Storage::Watched(sender) => sender.subscribe(),
        }
    }

    /// Returns whether the state has changed.
    pub(super) fn step(&self, to: HoldState) -> bool {
        let step = |state: &mut HoldState| {
            let has_changed = !state.is_over() && *state != to;
            if has_changed {
                *state = to;
            }
            has_changed
        };
        let mut storage = self.storage.lock();
        let has_changed = match &mut *storage {
            Storage::Unwatched(state) => step(state),
            Storage::Watched(sender) => {
                // Sending waits for the application's borrows and wakes its tasks, so it must not hold the mutex.
                let sender = sender.clone();
                drop(storage);
                sender.send_if_modified(step)
            }
        };
        if has_changed && to.is_over() {
            self.ended.notify_waiters();
        }
        has_changed
    }

    /// Waits until the state is over. Cancel safe.
    pub(super) async fn over(&self) {
        // This receives notifications from its creation on.
        let ended = self.ended.notified();
        if !self.get().is_over() {
            ended.await;
        }
    }
}
