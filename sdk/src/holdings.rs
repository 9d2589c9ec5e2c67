//! Tracks the locks, leaderships, registrations and configurations that an application holds, for debugging and
//! metrics.

use std::{collections::BTreeMap, fmt, sync::Arc, time::SystemTime};

use parking_lot::Mutex;

use crate::metrics::Metrics;

/// A lock, leadership, registration or watched configuration that the application holds. Returned by
/// [`Client::holdings`](crate::Client::holdings).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Holding {
    /// The kind of resource, such as `lock`, `leader`, `service` or `config`.
    pub kind: &'static str,
    /// The path of the resource's node.
    pub path: String,
    /// Additional detail, such as the fencing token of a lock. May be empty.
    pub detail: String,
    /// When the resource was acquired.
    pub since: SystemTime,
}

impl fmt::Display for Holding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, path, detail, since } = self;
        let for_s = since.elapsed().unwrap_or_default().as_secs();
        let comma = if detail.is_empty() { "" } else { ", " };
        write!(f, "{kind} {path}{comma}{detail}, for {for_s} s")
    }
}

/// The holdings of one client, in order of acquisition.
#[derive(Debug, Default)]
pub(crate) struct Holdings {
    /// Keyed by an increasing number.
    held: Mutex<BTreeMap<u64, Holding>>,
    metrics: Metrics,
    /// The number of holdings of each kind. Its lock serializes gauge updates, so that the last reported count is current.
    counts: Mutex<BTreeMap<&'static str, u64>>,
}

/// A guard for an entry in [`Client::holdings`](crate::Client::holdings), created by
/// [`Client::declare`](crate::Client::declare). Dropping it removes the entry.
#[derive(Debug)]
#[must_use = "dropping the guard removes the entry"]
pub struct Declared {
    holdings: Arc<Holdings>,
    number: u64,
}

impl Holdings {
    pub(crate) fn new(metrics: Metrics) -> Arc<Self> {
        Arc::new(Self { metrics, ..Self::default() })
    }

    pub(crate) fn add(self: &Arc<Self>, kind: &'static str, path: &str, detail: String) -> Declared {
        let holding = Holding { kind, path: path.to_owned(), detail, since: SystemTime::now() };
        let mut held = self.held.lock();
        let number = held.last_key_value().map_or(0, |(last, _)| last + 1);
        held.insert(number, holding);
        drop(held);
        self.measure(kind, 1);
        Declared { holdings: self.clone(), number }
    }

    fn measure(&self, kind: &'static str, change: i64) {
        let mut counts = self.counts.lock();
        let count = counts.entry(kind).or_default();
        *count = count.saturating_add_signed(change);
        self.metrics.gauge("quorate.holdings", *count, &[("kind", kind)]);
    }

    pub(crate) fn list(&self) -> Vec<Holding> {
        self.held.lock().values().cloned().collect()
    }
}

impl Declared {
    /// Replaces [`Holding::detail`].
    pub fn set_detail(&self, detail: String) {
        if let Some(holding) = self.holdings.held.lock().get_mut(&self.number) {
            holding.detail = detail;
        }
    }
}

impl Drop for Declared {
    fn drop(&mut self) {
        let holding = self.holdings.held.lock().remove(&self.number);
        if let Some(holding) = holding {
            self.holdings.measure(holding.kind, -1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_holding_is_removed_from_the_list() {
        let holdings = Arc::<Holdings>::default();
        let first = holdings.add("lock", "/locks/a", "token 7".into());
        let second = holdings.add("leader", "/orders/leader", String::new());

        drop(first);

        let list = holdings.list();
        assert_eq!(list.len(), 1);
        assert!(list[0].to_string().starts_with("leader /orders/leader, for "), "{}", list[0]);
        drop(second);
        assert!(holdings.list().is_empty());
    }
}
