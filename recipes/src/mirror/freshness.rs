//! Whether data that is served from memory is up to date.

use std::time::Duration;

use quorate::{Client, internal::inherited_since};

/// Whether data served from memory is up to date.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Freshness {
    /// The client is connected, and the data includes every change that its member has applied. It omits nodes below
    /// the root whose ACL does not let the client read them.
    Fresh,
    /// This is the last known data. It may have changed since.
    Stale {
        /// When it became stale. In the child of a fork, this is when the parent created the client.
        since: std::time::Instant,
    },
}

impl Freshness {
    /// Whether it is [`Freshness::Fresh`].
    pub fn is_fresh(self) -> bool {
        self == Self::Fresh
    }

    /// For how long the data has been stale; zero if it is fresh.
    pub fn age(self) -> Duration {
        match self {
            Self::Fresh => Duration::ZERO,
            Self::Stale { since } => since.elapsed(),
        }
    }

    /// The freshness of data. `read` returns the client epoch in which it settled, and when it became stale since.
    pub(crate) fn of(client: &Client, read: impl FnOnce() -> (u64, Option<std::time::Instant>)) -> Self {
        // Check the process first: after a fork, a thread that no longer exists may hold the lock that `read` takes.
        if let Some(since) = inherited_since(client) {
            return Self::Stale { since };
        }
        let (settled_epoch, stale_since) = read();
        match stale_since {
            Some(since) => Self::Stale { since },
            // The owner has not yet seen the state change.
            None if client.epoch() != settled_epoch => Self::Stale { since: std::time::Instant::now() },
            None => Self::Fresh,
        }
    }
}
