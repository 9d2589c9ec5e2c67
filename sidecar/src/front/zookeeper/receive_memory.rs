//! Limits the total memory of received requests across all connections: partial frames and requests in flight.
//!
//! Each connection has its own limits too, but thousands of them could each hold a frame that is never completed.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

/// The bytes per connection that do not count toward the limit.
const FREE_BYTES: usize = 64 * 1024;

/// The number of bytes that all connections hold.
#[derive(Debug)]
pub(crate) struct Received {
    all: Arc<AtomicUsize>,
    /// Above this total, a connection is paused, or closed if it has no requests in flight.
    bytes_max: usize,
}

/// One connection's share of the total, released on drop.
#[derive(Debug)]
pub(crate) struct Held {
    all: Arc<AtomicUsize>,
    own: usize,
    bytes_max: usize,
}

impl Received {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { all: Arc::default(), bytes_max }
    }

    pub(crate) fn of_connection(&self) -> Held {
        Held { all: Arc::clone(&self.all), own: 0, bytes_max: self.bytes_max }
    }
}

impl Held {
    /// Records that the connection now holds `bytes`, and returns whether it may receive more.
    pub(crate) fn set(&mut self, bytes: usize) -> bool {
        let own = bytes.saturating_sub(FREE_BYTES);
        // Add the new value before subtracting the old one, so that the total is never too low.
        let all = self.all.fetch_add(own, Relaxed) + own - self.own;
        self.all.fetch_sub(self.own, Relaxed);
        self.own = own;
        own == 0 || all <= self.bytes_max
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.all.fetch_sub(self.own, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::limits::RECEIVED_BYTES_MAX;

    #[test]
    fn connections_share_one_limit_and_small_ones_are_exempt() {
        let received = Received::new(RECEIVED_BYTES_MAX);
        let mut large = received.of_connection();
        let mut other = received.of_connection();
        let mut small = received.of_connection();

        assert!(large.set(FREE_BYTES + RECEIVED_BYTES_MAX));
        assert!(!other.set(FREE_BYTES + 1));
        assert!(!large.set(FREE_BYTES + RECEIVED_BYTES_MAX), "the limit also applies to the earlier connection");
        assert!(small.set(FREE_BYTES));
        assert!(large.set(FREE_BYTES + RECEIVED_BYTES_MAX - 1));

        drop((large, small));
        assert!(other.set(FREE_BYTES + RECEIVED_BYTES_MAX));
        drop(other);
        assert_eq!(received.all.load(Relaxed), 0);
    }
}
