//! The statistics of this process's calls to one instance. All balancers of a view share them.
//!
//! A caller that picks instances manually reports failures. An instance that fails twice is ejected for 30 s, as in
//! Curator, because a crashed instance stays registered until its session expires.
//!
//! The `calls` module distinguishes instances that are unreachable, that leave calls unanswered, and that return errors.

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

/// Manually reported failures after which an instance is ejected.
const FAILURES_MAX: u32 = 2;
/// How long it is ejected, counted from the first failure. Also the upper limit of the backoff.
const EJECT_FOR: Duration = Duration::from_secs(30);

#[cfg(any(feature = "grpc", feature = "http"))]
mod limits {
    use std::time::Duration;

    /// How long a failed attempt counts as load. An instance that fails quickly would otherwise look idle.
    pub(crate) const PENALTY: Duration = Duration::from_secs(5);
    pub(crate) const PENALTIES_MAX: usize = 4096;
    /// Consecutive errors after which an instance is ejected.
    pub(crate) const ERRORS_MAX: u32 = 5;
    /// Consecutive unanswered calls after which an instance is ejected.
    pub(crate) const UNANSWERED_MAX: u32 = 3;
    /// The interval between trial calls that a healthy instance backs up.
    pub(crate) const HEDGED_TRIAL_INTERVAL: Duration = Duration::from_secs(2);
    /// The interval between trial calls that fail if the instance has not recovered.
    pub(crate) const TRIAL_INTERVAL: Duration = Duration::from_secs(30);
    /// A connection attempt that fails after this long has timed out rather than been refused.
    pub(crate) const SLOW_CONNECT: Duration = Duration::from_millis(500);
    /// How long further connection attempts are suppressed then. Longer than one attempt takes.
    pub(crate) const CONNECT_BACKOFF: Duration = Duration::from_millis(1500);
}

/// One second, doubled for each earlier failure.
#[cfg(any(feature = "grpc", feature = "http"))]
pub(crate) fn backoff(earlier_failures: u32) -> Duration {
    quorate_common::Backoff::new(Duration::from_secs(1), EJECT_FOR).delay(earlier_failures)
}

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
    #[cfg(any(feature = "grpc", feature = "http"))]
    responses: AtomicU64,
    #[cfg(any(feature = "grpc", feature = "http"))]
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
    errors: u32,
    unanswered: u32,
    /// Ejections since the last successful call.
    ejections: u32,
    failing_until: Option<Instant>,
    /// While it is ejected for unanswered calls: the time of the ejection or of the last trial call.
    last_trial: Option<Instant>,
    is_unreachable: bool,
    /// Whether a background task is probing it.
    is_probed: bool,
    connect_backoff_until: Option<Instant>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
struct Failures {
    count: u32,
    since: Instant,
}

impl Record {
    fn health(&self, now: Instant) -> Health {
        if self.is_unreachable {
            return Health::Unavailable { until: None };
        }
        let failures = self.failures.filter(|failures| failures.count >= FAILURES_MAX);
        if let Some(until) = failures.map(|failures| failures.since + EJECT_FOR).filter(|until| now < *until) {
            return Health::Unavailable { until: Some(until) };
        }
        match self.failing_until {
            _ if self.last_trial.is_some() => Health::Unresponsive,
            Some(until) if now < until => Health::Failing { until },
            _ => Health::Healthy,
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

    /// Clears all failures. Returns whether this restores an instance that `calls` has ejected.
    pub(crate) fn succeeded(&self) -> bool {
        self.has_record.load(Ordering::Relaxed)
            && self.update(Instant::now(), |record| {
                let before = std::mem::replace(record, Record { is_probed: record.is_probed, ..Record::default() });
                before.is_unreachable || before.last_trial.is_some() || before.failing_until.is_some()
            })
    }
}

#[cfg(any(feature = "grpc", feature = "http"))]
impl EndpointStats {
    /// The number of responses so far, including errors.
    pub(crate) fn responses(&self) -> u64 {
        self.responses.load(Ordering::Relaxed)
    }

    pub(crate) fn count_response(&self) {
        self.responses.fetch_add(1, Ordering::Relaxed);
        if self.has_record.load(Ordering::Relaxed) {
            self.update(Instant::now(), |record| record.unanswered = 0);
        }
    }

    /// Counts a failed attempt as load, for longer if the instance has asked for a long pause.
    pub(crate) fn penalize(&self, retry_after: Duration) {
        let mut penalties = self.penalties.lock();
        if penalties.len() == limits::PENALTIES_MAX {
            penalties.pop();
        }
        penalties.push(Reverse(Instant::now() + retry_after.clamp(limits::PENALTY, EJECT_FOR)));
        self.has_penalties.store(true, Ordering::Relaxed);
    }

    /// The errors since the last success, or zero if no failure counts as load anymore.
    pub(crate) fn recent_errors_in_a_row(&self) -> u32 {
        if self.recent_failures() == 0 { 0 } else { self.record.lock().errors }
    }

    pub(crate) fn ejections(&self) -> u32 {
        self.record.lock().ejections
    }

    /// Counts a server error or a lost connection. Returns whether this ejects the instance.
    pub(crate) fn errored(&self, now: Instant) -> bool {
        self.update(now, |record| {
            record.errors = record.errors.saturating_add(1);
            // Calls that started before the ejection do not extend it.
            let ejects = record.errors >= limits::ERRORS_MAX && record.failing_until.is_none_or(|until| until <= now);
            if ejects {
                record.failing_until = Some(now + backoff(record.ejections));
                record.ejections += 1;
            }
            ejects
        })
    }

    /// Counts an unanswered call. Returns whether this ejects the instance.
    pub(crate) fn unanswered(&self, now: Instant) -> bool {
        self.update(now, |record| {
            record.unanswered = record.unanswered.saturating_add(1);
            let ejects =
                record.unanswered >= limits::UNANSWERED_MAX && record.last_trial.is_none() && !record.is_unreachable;
            if ejects {
                record.last_trial = Some(now);
            }
            ejects
        })
    }

    /// Claims the next trial call to an unresponsive instance, if one is due.
    pub(crate) fn begin_trial(&self, now: Instant, is_hedged: bool) -> bool {
        let interval = if is_hedged { limits::HEDGED_TRIAL_INTERVAL } else { limits::TRIAL_INTERVAL };
        let mut record = self.record.lock();
        let is_due = record.last_trial.is_some_and(|at| now.duration_since(at) >= interval);
        if is_due {
            record.last_trial = Some(now);
        }
        is_due
    }

    /// Marks the instance as unreachable after a connection attempt that lasted for `took`. Returns whether the caller
    /// must start probing it.
    pub(crate) fn unreachable(&self, now: Instant, took: Duration) -> bool {
        self.update(now, |record| {
            record.ejections += u32::from(!record.is_unreachable);
            record.is_unreachable = true;
            if took >= limits::SLOW_CONNECT {
                record.connect_backoff_until = Some(now + limits::CONNECT_BACKOFF);
            }
            !std::mem::replace(&mut record.is_probed, true)
        })
    }

    pub(crate) fn is_unreachable(&self) -> bool {
        self.has_record.load(Ordering::Acquire) && self.record.lock().is_unreachable
    }

    /// Whether a call can be expected to get a response, even if that is an error.
    pub(crate) fn is_responsive(&self) -> bool {
        !self.has_record.load(Ordering::Acquire) || {
            let record = self.record.lock();
            !record.is_unreachable && record.last_trial.is_none()
        }
    }

    /// Records the result of a probe. Returns whether the instance is reachable, so that probing can stop.
    pub(crate) fn probed(&self, now: Instant, responds: bool) -> bool {
        self.update(now, |record| {
            if responds {
                *record = Record { failures: record.failures, ejections: record.ejections, ..Record::default() };
            }
            record.is_probed = record.is_unreachable;
            !record.is_unreachable
        })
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
}

#[cfg(feature = "grpc")]
impl EndpointStats {
    /// Whether a connection attempt has just timed out. Calls that wait for the connection share that failure.
    pub(crate) fn is_backing_off(&self, now: Instant) -> bool {
        self.has_record.load(Ordering::Acquire)
            && self.record.lock().connect_backoff_until.is_some_and(|until| now < until)
    }

    /// The state that a transport stores with the instance. All callers must use the same type.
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

    #[cfg(any(feature = "grpc", feature = "http"))]
    #[test]
    fn consecutive_errors_eject_with_exponential_backoff() {
        let stats = EndpointStats::default();
        let mut now = Instant::now();
        (1..limits::ERRORS_MAX).for_each(|_| assert!(!stats.errored(now)));
        assert_eq!(stats.health(now), Health::Healthy);

        for seconds in [1, 2, 4, 8, 16, 30, 30] {
            assert!(stats.errored(now));
            // A call that was already in flight.
            assert!(!stats.errored(now));
            let until = now + Duration::from_secs(seconds);
            assert_eq!(stats.health(now), Health::Failing { until });
            assert_eq!(stats.health(until), Health::Healthy);
            now = until;
        }

        assert!(stats.succeeded());
        stats.errored(now);
        assert_eq!(stats.health(now), Health::Healthy);
    }

    #[cfg(any(feature = "grpc", feature = "http"))]
    #[test]
    fn unreachable_instance_is_ejected_until_a_probe_or_a_call_succeeds() {
        let stats = EndpointStats::default();
        let now = Instant::now();

        // Only the first caller starts a probe.
        assert!(stats.unreachable(now, Duration::ZERO));
        assert!(!stats.unreachable(now, Duration::ZERO));
        assert!(is_unavailable(&stats, now + EJECT_FOR * 100));
        assert!(!stats.probed(now, false));

        // The probe task outlives a successful call, and covers the next failure.
        assert!(stats.succeeded());
        assert_eq!(stats.health(now), Health::Healthy);
        assert!(!stats.unreachable(now, Duration::ZERO));
        assert!(!stats.probed(now, false));

        assert!(stats.probed(now, true));
        assert_eq!(stats.health(now), Health::Healthy);
        assert!(!stats.succeeded());
        assert!(!stats.has_record.load(Ordering::Relaxed));
    }
}
