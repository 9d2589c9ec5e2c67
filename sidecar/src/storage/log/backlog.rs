//! Counts the bytes of the requests that wait for the disk.
//!
//! Queuing a request never waits, because Raft could not handle heartbeats meanwhile. Instead, each producer of entries
//! waits for capacity before it hands them to Raft.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use tokio::sync::Notify;

/// The bytes that a queued request is charged in addition to its payloads.
const REQUEST_OVERHEAD_BYTES: usize = 64;

/// The size of the requests that are not durable yet.
pub(super) struct Backlog {
    bytes: AtomicUsize,
    bytes_max: usize,
    shrunk: Notify,
}

/// One request's part of the backlog, which is released on drop.
pub(super) struct Charge {
    backlog: Arc<Backlog>,
    bytes: usize,
}

impl Backlog {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes: AtomicUsize::new(0), bytes_max, shrunk: Notify::new() }
    }

    pub(super) fn charge(self: &Arc<Self>, payload_bytes: usize) -> Charge {
        let bytes = payload_bytes + REQUEST_OVERHEAD_BYTES;
        self.bytes.fetch_add(bytes, Ordering::SeqCst);
        Charge { backlog: self.clone(), bytes }
    }

    pub(super) fn has_capacity(&self) -> bool {
        self.bytes.load(Ordering::SeqCst) <= self.bytes_max
    }

    /// Cancel safe.
    pub(super) async fn capacity(&self) {
        while !self.has_capacity() {
            let shrunk = self.shrunk.notified();
            if !self.has_capacity() {
                shrunk.await;
            }
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        let before = self.backlog.bytes.fetch_sub(self.bytes, Ordering::SeqCst);
        if before > self.backlog.bytes_max {
            self.backlog.shrunk.notify_waiters();
        }
    }
}
