//! The state of a hold, and the notification of its changes.

use std::{mem::replace, sync::OnceLock, time::Duration};

use parking_lot::RwLock;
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
///
/// Its lock is never held while waking a task or using the channel, both of which can wait for the application.
#[derive(Debug)]
pub(super) struct SharedState {
    current: RwLock<HoldState>,
    /// Few holds are watched, and a channel is a measurable part of the cost of a lock.
    channel: OnceLock<watch::Sender<HoldState>>,
    ended: Notify,
}

impl SharedState {
    pub(super) fn new() -> Self {
        Self { current: RwLock::new(HoldState::Held), channel: OnceLock::new(), ended: Notify::new() }
    }

    pub(super) fn get(&self) -> HoldState {
        *self.current.read()
    }

    pub(super) fn watch(&self) -> watch::Receiver<HoldState> {
        if let Some(channel) = self.channel.get() {
            return channel.subscribe();
        }
        let channel = self.channel.get_or_init(|| watch::Sender::new(self.get()));
        // A concurrent step may not have seen the channel yet.
        self.publish(channel);
        channel.subscribe()
    }

    /// Returns whether the state has changed.
    pub(super) fn step(&self, to: HoldState) -> bool {
        let mut current = self.current.write();
        if current.is_over() || *current == to {
            return false;
        }
        *current = to;
        drop(current);
        if let Some(channel) = self.channel.get() {
            self.publish(channel);
        }
        if to.is_over() {
            self.ended.notify_waiters();
        }
        true
    }

    /// Waits until the state is over. Cancel safe.
    pub(super) async fn over(&self) {
        // This receives notifications from its creation on.
        let ended = self.ended.notified();
        if !self.get().is_over() {
            ended.await;
        }
    }

    /// Reads the state under the channel's lock, so that the latest of several concurrent steps prevails.
    fn publish(&self, channel: &watch::Sender<HoldState>) {
        channel.send_if_modified(|published| {
            let current = self.get();
            replace(published, current) != current
        });
    }
}

#[cfg(test)]
mod tests {
    use std::{
        pin::pin,
        sync::Arc,
        task::{Context, Wake, Waker},
    };

    use super::*;

    #[test]
    fn channel_starts_with_the_current_state_and_follows_it_until_it_is_over() {
        let state = SharedState::new();
        let suspended = HoldState::Suspended { until: Clock::system().now() };
        assert!(state.step(suspended));

        let mut receiver = state.watch();
        assert_eq!(*receiver.borrow_and_update(), suspended);

        assert!(state.step(HoldState::Released));
        assert!(!state.step(HoldState::Held));
        assert!(receiver.has_changed().unwrap());
        assert_eq!(*receiver.borrow(), HoldState::Released);
    }

    #[test]
    fn waker_can_read_the_state() {
        struct Reader {
            state: SharedState,
            seen: OnceLock<Option<HoldState>>,
        }
        impl Wake for Reader {
            fn wake(self: Arc<Self>) {
                self.seen.get_or_init(|| self.state.current.try_read().map(|state| *state));
            }
        }
        let reader = Arc::new(Reader { state: SharedState::new(), seen: OnceLock::new() });
        let waker = Waker::from(reader.clone());
        let mut over = pin!(reader.state.over());
        assert!(over.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());

        reader.state.step(HoldState::Released);

        assert_eq!(reader.seen.get(), Some(&Some(HoldState::Released)));
        assert!(over.poll(&mut Context::from_waker(&waker)).is_ready());
    }
}
