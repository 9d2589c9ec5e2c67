//! Limits the requests that wait, so that connections remain for renewals, releases and TTL heartbeats.

use std::{collections::HashMap, net::IpAddr, sync::Arc};

use parking_lot::Mutex;

use crate::{ApiError, Host, Principal};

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
    /// The grant or the loss of a lock.
    Lock,
}

/// Counts a waiting request until it is dropped.
pub(crate) struct WaitPermit<'a> {
    waiters: &'a Waiters,
    address: IpAddr,
    weight: usize,
}

impl Waiters {
    pub(crate) fn new(host: Host) -> Self {
        Self { host, counts: Arc::default() }
    }

    pub(crate) fn admit(&self, caller: &Principal, wait: Wait) -> Result<WaitPermit<'_>, ApiError> {
        // Locks get more of the connections, so that blocking queries cannot prevent waiting for one.
        let (sixteenths, weight) = match wait {
            Wait::Views(views) => (12, views.div_ceil(VIEWS_PER_CONNECTION)),
            Wait::Lock => (13, 1),
        };
        let check = |count: usize, connections: usize, scope: &str| {
            let max = (connections.saturating_mul(sixteenths) / 16).max(1);
            if count < max {
                return Ok(());
            }
            let message = format!("{scope} has reached its limit of {max} waiting requests; retry later");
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
        Ok(WaitPermit { waiters: self, address, weight })
    }
}

impl Drop for WaitPermit<'_> {
    fn drop(&mut self) {
        let mut counts = self.waiters.counts.lock();
        counts.total -= self.weight;
        if let Some(count @ 2..) = counts.by_address.remove(&self.address) {
            counts.by_address.insert(self.address, count - 1);
        }
    }
}
