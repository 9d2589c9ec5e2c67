//! Decides which TLS handshake starts next when more clients arrive than the threads can serve.
//!
//! In order of arrival, each handshake of a large crowd would start after its client has given up. The retries would
//! then keep the queue full, and no client would ever connect. The newest and the oldest therefore take turns: the
//! newest can still succeed, and the oldest get the other half of the time.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

/// How many handshakes may be queued on the threads without having started. With RSA-4096, they take under a second.
const QUEUED_MAX: usize = 64;

/// Handshakes that have not started yet.
#[derive(Debug)]
pub(super) struct Backlog {
    slots: Arc<Semaphore>,
    /// Selects the one handshake that waits on `slots`, which would serve several in order of arrival.
    next: Notify,
    newest_is_next: AtomicBool,
}

impl Backlog {
    pub(super) fn new() -> Self {
        let next = Notify::new();
        next.notify_one();
        Self { slots: Arc::new(Semaphore::new(QUEUED_MAX)), next, newest_is_next: AtomicBool::new(false) }
    }

    /// Waits until a handshake may be queued on the threads. Drop the slot when it starts.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(super) async fn slot(&self) -> OwnedSemaphorePermit {
        self.next.notified().await;
        let _selected = Selected(self);
        self.slots.clone().acquire_owned().await.expect("the semaphore is never closed")
    }
}

/// Selects the next handshake when it is dropped.
struct Selected<'a>(&'a Backlog);

impl Drop for Selected<'_> {
    fn drop(&mut self) {
        if self.0.newest_is_next.fetch_not(Ordering::Relaxed) {
            self.0.next.notify_last();
        } else {
            self.0.next.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt as _, StreamExt as _, future::join_all, poll, stream::FuturesUnordered};

    use super::*;

    #[quorate_testkit::test]
    async fn newest_and_oldest_take_turns_once_the_queue_is_full() {
        let backlog = Backlog::new();
        let mut queued = join_all((0..QUEUED_MAX).map(|_| backlog.slot())).await;
        let mut waiting: FuturesUnordered<_> = (0..7).map(|nth| backlog.slot().map(move |slot| (nth, slot))).collect();
        assert!(poll!(waiting.next()).is_pending());

        queued.pop();
        let order: Vec<_> = waiting.map(|(nth, _slot)| nth).collect().await;

        assert_eq!(order, [0, 1, 6, 2, 5, 3, 4]);
    }

    #[quorate_testkit::test]
    async fn cancelled_handshakes_do_not_block_the_others() {
        let backlog = Backlog::new();
        let queued = join_all((0..QUEUED_MAX).map(|_| backlog.slot())).await;
        let mut waiting: Vec<_> = (0..4).map(|_| Box::pin(backlog.slot())).collect();
        for slot in &mut waiting {
            assert!(poll!(slot).is_pending());
        }

        let mut remaining = waiting.remove(2);
        drop(waiting);
        drop(queued);

        assert!(tokio::task::unconstrained(&mut remaining).now_or_never().is_some());
    }
}
