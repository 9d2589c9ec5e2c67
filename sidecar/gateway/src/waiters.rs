//! Limits the requests that wait, so that connections remain for renewals, releases and TTL heartbeats.

use std::{collections::HashMap, net::IpAddr, sync::Arc, time::Duration};

use parking_lot::Mutex;

use crate::{ApiError, Host, Principal};

/// The wait of a renewal while too many requests are waiting. Without any, a renewal loop would spin.
pub(crate) const SHORT_WAIT: Duration = Duration::from_millis(50);
/// A connection takes about as much memory as waiting for this many views.
const VIEWS_PER_CONNECTION: usize = 16;

#[derive(Clone, Debug)]
pub(crate) struct Waiters {
    host: Host,
    counts: Arc<Mutex<Counts>>,
}

#[derive(Debug, Default)]
struct Counts {
    total: usize,
    by_address: HashMap<IpAddr, usize>,
}

/// What a request waits for.
#[derive(Clone, Copy)]
pub(crate) enum Wait {
    /// A change in one of this many views.
    Views(usize),
    /// The grant of a lock.
    Lock,
    /// The loss of a lock.
    Renewal,
}

/// Counts a waiting request until it is dropped.
pub(crate) struct WaitPermit {
    waiters: Waiters,
    address: IpAddr,
    weight: usize,
}

impl Waiters {
    pub(crate) fn new(host: Host) -> Self {
        Self { host, counts: Arc::default() }
    }

    pub(crate) fn admit(&self, caller: &Principal, wait: Wait) -> Result<WaitPermit, ApiError> {
        // Blocking queries cannot prevent waiting for a lock, and neither of them can displace a holder.
        let (sixteenths, weight) = match wait {
            Wait::Views(views) => (12, views.div_ceil(VIEWS_PER_CONNECTION)),
            Wait::Lock => (13, 1),
            Wait::Renewal => (14, 1),
        };
        let check = |count: usize, connections: usize, scope: &str| {
            let max = (connections.saturating_mul(sixteenths) / 16).max(1);
            if count < max {
                return Ok(());
            }
            let message =
                format!("{scope} has reached its limit of {max} waiting requests, including renewals; retry later");
            Err(ApiError::limit(message).without_operation())
        };
        let (connections, per_address) = self.host.http_connections_max();
        let address = caller.address();
        let mut counts = self.counts.lock();
        check(counts.total, connections, "this sidecar")?;
        if let (Some(count), Some(connections)) = (counts.by_address.get(&address), per_address) {
            check(*count, connections, "the caller's address")?;
        }
        counts.total += weight;
        *counts.by_address.entry(address).or_default() += 1;
        Ok(WaitPermit { waiters: self.clone(), address, weight })
    }
}

impl Drop for WaitPermit {
    fn drop(&mut self) {
        let mut counts = self.waiters.counts.lock();
        counts.total -= self.weight;
        if let Some(count @ 2..) = counts.by_address.remove(&self.address) {
            counts.by_address.insert(self.address, count - 1);
        }
    }
}
