//! The statistics of this process's calls to one instance. All balancers of a view share them.
//!
//! A caller that picks instances manually reports failures. An instance that fails twice is ejected for 30 s, as in
//! Curator, because a crashed instance stays registered until its session expires.
//!
//! HTTP and gRPC calls report their outcomes to a [`Breaker`] instead, and count their failures as load.
#![cfg_attr(not(any(feature = "grpc", feature = "http")), expect(dead_code, reason = "only calls use the rest"))]

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BinaryHeap},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::breaker::{Breaker, EJECT_FOR, Event, Transition};

/// Manually reported failures after which an instance is ejected.
const FAILURES_MAX: u32 = 2;
/// How long a failed attempt counts as load. An instance that fails quickly would otherwise look idle.
const PENALTY: Duration = Duration::from_secs(5);
const PENALTIES_MAX: usize = 4096;

/// The instances of a view that have failed, so that building a pool does not visit the others.
#[derive(Debug, Default)]
pub(crate) struct FailureIndex {
    /// Counts health changes.
    changes: AtomicU64,
    /// How many statistics with a record exist for each node. A call can keep those of a replaced instance alive.
    nodes: Mutex<BTreeMap<Arc<str>, usize>>,
}

impl FailureIndex {
    pub(super) fn changes(&self) -> u64 {
        self.changes.load(Ordering::Acquire)
    }

    pub(super) fn nodes(&self) -> Vec<Arc<str>> {
        self.nodes.lock().keys().cloned().collect()
    }

    fn set(&self, node: &Arc<str>, has_record: bool) {
        let mut nodes = self.nodes.lock();
        let count = nodes.entry(node.clone()).or_default();
        *count = if has_record { *count + 1 } else { *count - 1 };
        if *count == 0 {
            nodes.remove(node);
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct EndpointStats {
    node: Arc<str>,
    in_flight: AtomicUsize,
    /// When each failed attempt stops counting as load. A success does not clear these.
    penalties: Mutex<BinaryHeap<Reverse<Instant>>>,
    has_penalties: AtomicBool,
    /// Whether `record` differs from its default. Most instances have never failed, and need no lock.
    has_record: AtomicBool,
    record: Mutex<Record>,
    index: Arc<FailureIndex>,
    responses: AtomicU64,
    probed_at: Mutex<Option<Instant>>,
    /// State that a transport stores with the instance, such as its connections.
    #[cfg(feature = "grpc")]
    attached: std::sync::OnceLock<Box<dyn std::any::Any + Send + Sync>>,
}

/// Whether an instance receives calls, in order of severity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Health {
    Healthy,
    /// It returns errors, which the calls themselves may cause.
    Failing {
        until: Instant,
    },
    /// It leaves calls unanswered, which the calls themselves may cause.
    Unresponsive,
    /// It cannot be reached, or a caller has reported its failure.
    Unavailable {
        until: Option<Instant>,
    },
}

#[derive(Debug, Clone, Copy, Default, PartialEq)]
struct Record {
    failures: Option<Failures>,
    breaker: Breaker,
}

#[derive(Debug, Clone, Copy, PartialEq)]
struct Failures {
    count: u32,
    since: Instant,
}

impl Record {
    fn health(&self, now: Instant) -> Health {
        let failures = self.failures.filter(|failures| failures.count >= FAILURES_MAX);
        let until = failures.map(|failures| failures.since + EJECT_FOR).filter(|until| now < *until);
        match self.breaker {
            Breaker::Probing { .. } => Health::Unavailable { until: None },
            _ if until.is_some() => Health::Unavailable { until },
            Breaker::OnTrial { .. } => Health::Unresponsive,
            Breaker::BackingOff { until, .. } if now < until => Health::Failing { until },
            Breaker::BackingOff { .. } | Breaker::Serving(_) => Health::Healthy,
        }
    }
}

impl Drop for EndpointStats {
    fn drop(&mut self) {
        if *self.has_record.get_mut() {
            self.index.set(&self.node, false);
        }
    }
}

impl EndpointStats {
    pub(crate) fn new(node: &str, index: Arc<FailureIndex>) -> Self {
        let mut stats = Self::default();
        stats.node = node.into();
        stats.index = index;
        stats
    }

    pub(super) fn node(&self) -> &str {
        &self.node
    }

    pub(crate) fn begin(&self) {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn end(&self) {
        self.in_flight.fetch_sub(1, Ordering::Relaxed);
    }

    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight.load(Ordering::Relaxed)
    }

    /// The number of failed attempts that still count as load.
    pub(crate) fn recent_failures(&self) -> usize {
        if !self.has_penalties.load(Ordering::Relaxed) {
            return 0;
        }
        let now = Instant::now();
        let mut penalties = self.penalties.lock();
        while penalties.peek().is_some_and(|Reverse(until)| *until <= now) {
            penalties.pop();
        }
        self.has_penalties.store(!penalties.is_empty(), Ordering::Relaxed);
        penalties.len()
    }

    pub(crate) fn health(&self, now: Instant) -> Health {
        if self.has_record.load(Ordering::Acquire) { self.record.lock().health(now) } else { Health::Healthy }
    }

    fn update<T>(&self, now: Instant, change: impl FnOnce(&mut Record) -> T) -> T {
        let mut record = self.record.lock();
        let before = record.health(now);
        let result = change(&mut record);
        let has_record = *record != Record::default();
        if self.has_record.swap(has_record, Ordering::AcqRel) != has_record {
            self.index.set(&self.node, has_record);
        }
        if record.health(now) != before {
            self.index.changes.fetch_add(1, Ordering::Release);
        }
        result
    }

    pub(crate) fn failed(&self, now: Instant) {
        self.update(now, |record| {
            let counted = record.failures.filter(|failures| now.duration_since(failures.since) < EJECT_FOR);
            let (count, since) = counted.map_or((0, now), |failures| (failures.count, failures.since));
            record.failures = Some(Failures { count: count + 1, since });
        });
    }

    /// Passes an event to the breaker. A success also clears the failures that were reported manually.
    pub(crate) fn on(&self, event: Event, now: Instant) -> Option<Transition> {
        if matches!(event, Event::Responded) {
            self.responses.fetch_add(1, Ordering::Relaxed);
        }
        if matches!(event, Event::Succeeded | Event::Responded) && !self.has_record.load(Ordering::Relaxed) {
            return None;
        }
        self.update(now, |record| {
            if matches!(event, Event::Succeeded) {
                record.failures = None;
            }
            record.breaker.on(event, now)
        })
    }

    #[inline]
    pub(crate) fn succeeded(&self) {
        // Reading the clock would take about as long as the pick.
        if self.has_record.load(Ordering::Relaxed) {
            self.on(Event::Succeeded, Instant::now());
        }
    }

    pub(crate) fn breaker(&self) -> Breaker {
        self.record.lock().breaker
    }

    /// Whether a call can be expected to get a response, even if that is an error.
    pub(crate) fn is_responsive(&self) -> bool {
        self.breaker().errors_in_a_row().is_some()
    }

    /// The number of responses so far, including errors.
    pub(crate) fn responses(&self) -> u64 {
        self.responses.load(Ordering::Relaxed)
    }

    /// Counts a failed attempt as load, for longer if the instance has asked for a long pause.
    pub(crate) fn penalize(&self, retry_after: Duration) {
        let mut penalties = self.penalties.lock();
        if penalties.len() == PENALTIES_MAX {
            penalties.pop();
        }
        penalties.push(Reverse(Instant::now() + retry_after.clamp(PENALTY, EJECT_FOR)));
        self.has_penalties.store(true, Ordering::Relaxed);
    }

    /// Claims a probe of the instance, unless another one has started within `interval`.
    pub(crate) fn begin_probe(&self, now: Instant, interval: Duration) -> bool {
        let mut probed_at = self.probed_at.lock();
        let is_due = probed_at.is_none_or(|at| now.duration_since(at) >= interval);
        if is_due {
            *probed_at = Some(now);
        }
        is_due
    }

    /// The state that a transport stores with the instance. All callers must use the same type.
    #[cfg(feature = "grpc")]
    pub(crate) fn attached<T: Default + Send + Sync + 'static>(&self) -> &T {
        self.attached.get_or_init(|| Box::new(T::default())).downcast_ref().expect("only one type is attached")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_unavailable(stats: &EndpointStats, now: Instant) -> bool {
        matches!(stats.health(now), Health::Unavailable { .. })
    }

    #[test]
    fn two_failures_eject_temporarily() {
        let stats = EndpointStats::default();
        let now = Instant::now();

        stats.failed(now);
        assert!(!is_unavailable(&stats, now));

        stats.failed(now);
        assert!(is_unavailable(&stats, now));
        assert!(!is_unavailable(&stats, now + EJECT_FOR));

        stats.failed(now + EJECT_FOR);
        assert!(!is_unavailable(&stats, now + EJECT_FOR));
    }

    #[test]
    fn success_clears_failures() {
        let stats = EndpointStats::default();
        let now = Instant::now();

        stats.failed(now);
        stats.succeeded();
        stats.failed(now);

        assert!(!is_unavailable(&stats, now));
    }
}
