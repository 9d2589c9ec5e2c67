//! Divides a server's memory limit between the tree and the buffers.
//!
//! The tree and its reserve get a quarter. Another quarter stays free for a second copy, which exists while a snapshot
//! is installed, or while nodes are overwritten during a snapshot. The buffers and the program share the other half.

use super::limits;

/// The memory of an idle session with its own gRPC connection.
const SESSION_BYTES: usize = 24 << 10;

/// The shares of a memory limit, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MemoryBudget {
    limit: u64,
}

impl MemoryBudget {
    /// The smallest limit for which a server is sized.
    pub const LIMIT_MIN: u64 = 32 << 20;
    /// The budget of a server without a known limit. Each buffer then has its fixed maximum.
    pub const UNLIMITED: Self = Self { limit: 1 << 50 };

    #[must_use]
    pub fn new(limit: u64) -> Self {
        Self { limit: limit.clamp(Self::LIMIT_MIN, Self::UNLIMITED.limit) }
    }

    /// The budget of a peer. A limit of 0 is unknown, as before the first report of that peer.
    pub(crate) fn reported(limit: u64) -> Option<Self> {
        (limit != 0).then(|| Self::new(limit))
    }

    #[must_use]
    pub fn limit(self) -> u64 {
        self.limit
    }

    /// The size up to which any write may grow the tree.
    #[must_use]
    pub fn tree(self) -> u64 {
        self.limit / 16 * 3
    }

    /// The size of the tree from which operators are warned.
    #[must_use]
    pub fn tree_warning(self) -> u64 {
        self.tree() / 4 * 3
    }

    /// The additional space for sessions, locks and registrations.
    #[must_use]
    pub fn reserve(self) -> u64 {
        self.limit / 16
    }

    /// The HTTP connections, views and holds of the gateway together.
    #[must_use]
    pub fn gateway(self) -> usize {
        self.share(8)
    }

    /// The number of attached sessions, and of the connections of each client listener.
    pub(crate) fn sessions(self) -> usize {
        self.share(8) / SESSION_BYTES
    }

    /// The large requests that one frontend has received but not proposed.
    pub(crate) fn requests(self) -> usize {
        self.share(16).clamp(limits::FRAME_BYTES_MAX, limits::RECEIVED_BYTES_MAX)
    }

    /// The writes that wait for their turn while their connections are still read.
    pub(crate) fn backlog(self) -> usize {
        self.requests() / 2
    }

    /// The writes that this server has proposed but not applied. They are copied several times on their way.
    pub(crate) fn proposals(self) -> usize {
        self.share(128)
    }

    /// The unsent responses and events.
    pub(crate) fn responses(self) -> usize {
        self.share(16).min(limits::WAITING_BYTES_MAX)
    }

    pub(crate) fn watches(self) -> usize {
        self.share(16)
    }

    /// Each of the log's buffers: received entries, the write queue and the cache.
    pub(crate) fn log_buffer(self) -> usize {
        self.share(64).max(2 << 20)
    }

    fn share(self, divisor: u64) -> usize {
        usize::try_from(self.limit / divisor).unwrap_or(usize::MAX)
    }
}

impl Default for MemoryBudget {
    fn default() -> Self {
        Self::UNLIMITED
    }
}
