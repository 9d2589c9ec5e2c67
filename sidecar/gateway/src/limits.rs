//! Derives the gateway's limits from its share of the memory limit.
//!
//! The HTTP listener takes half of that share for connections. With the parts below, the sum is one and a half times
//! the share, because a workload rarely reaches all limits together.

use crate::Host;

/// The largest request body, which is that of an edit of settings.
pub(crate) const EDIT_BYTES_MAX: usize = 1 << 20;
/// The estimated memory of an SDK client and its in-process connection. The server accounts for the session.
const CLIENT_BYTES: usize = 40 << 10;
/// The estimated memory of a hold, its task and its watch.
const HOLD_BYTES: usize = 4 << 10;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) clients: usize,
    pub(crate) holds: usize,
    /// The size of all views up to which idle ones are kept and new ones are opened.
    pub(crate) cache_bytes: usize,
    /// The size to which all views may grow while they load or are in use.
    pub(crate) views_bytes: usize,
    pub(crate) one_view_bytes: usize,
    /// Large requests and responses in flight.
    pub(crate) buffer_bytes: usize,
    pub(crate) response_bytes: usize,
}

impl Limits {
    pub(crate) fn of(host: &Host) -> Self {
        let budget = host.budget().gateway();
        let views_bytes = budget / 8 * 3;
        Self {
            clients: (budget / 4 / CLIENT_BYTES).min(1_024),
            holds: (budget / 4 / HOLD_BYTES).min(16_384),
            cache_bytes: views_bytes.min(64 << 20),
            views_bytes,
            one_view_bytes: views_bytes / 4 * 3,
            buffer_bytes: budget / 8,
            response_bytes: budget / 4,
        }
    }
}
