//! The state of one check: its thresholds and its TTL.

use std::{sync::Arc, time::Duration};

use quorate_recipes::discovery::HealthStatus;
use tokio::time::Instant;

use crate::checks::{Check, CheckStatus, definition::Kind};

/// The result of a probe or a report. Each reason is public.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Outcome {
    Passed,
    /// A success, with a problem.
    Warned(String),
    Failed(String),
    /// A failure without any sign that the instance exists.
    Unreachable(String),
}

#[derive(Clone, Debug)]
pub(super) struct CheckState {
    pub(super) check: Arc<Check>,
    pub(super) status: HealthStatus,
    /// What the instance last reported about a TTL check. Unlike a reason, it is not written to the ensemble.
    pub(super) note: Option<Arc<str>>,
    pub(super) is_unreachable: bool,
    /// When a TTL check fails unless it is renewed.
    pub(super) expires: Option<Instant>,
    /// Postpones `expires` after a restart, and is not stored.
    pub(super) grace_until: Option<Instant>,
    /// Meaningful while the check is failing.
    pub(super) failing_since: Instant,
    /// Whether the check has not failed since a restart. The instance may have recovered while the sidecar was down, so
    /// it is not removed until then.
    pub(super) awaits_failure: bool,
    successes: u32,
    failures: u32,
}

impl CheckState {
    /// A check that has no result yet.
    pub(super) fn new(check: &Check, now: Instant) -> Self {
        let status = match check.consul.as_ref().map(|consul| consul.status) {
            Some(CheckStatus::Passing) => HealthStatus::Passing,
            Some(CheckStatus::Warning) => HealthStatus::Warning { reason: "check registered with a warning".into() },
            _ => HealthStatus::Starting,
        };
        Self::assuming(check, status, now)
    }

    /// A check whose status is a guess, so the first failure corrects it. In Consul, so does the first success.
    pub(super) fn assuming(check: &Check, status: HealthStatus, now: Instant) -> Self {
        let is_consul = check.consul.is_some();
        let mut state = Self {
            successes: if is_consul { check.rise } else { 0 },
            failures: if is_consul || status != HealthStatus::Starting { check.fall } else { 0 },
            check: Arc::new(check.clone()),
            status,
            note: None,
            is_unreachable: false,
            expires: None,
            grace_until: None,
            failing_since: now,
            awaits_failure: false,
        };
        state.renew(now);
        state
    }

    pub(super) fn ttl(&self) -> Option<Duration> {
        match self.check.kind {
            Kind::Ttl(ttl) => Some(ttl),
            Kind::Probe(_) => None,
        }
    }

    pub(super) fn renew(&mut self, now: Instant) {
        self.expires = self.ttl().map(|ttl| now + ttl);
        self.grace_until = None;
    }

    pub(super) fn record(&mut self, outcome: Outcome, now: Instant) {
        self.is_unreachable = matches!(outcome, Outcome::Unreachable(_));
        match outcome {
            Outcome::Passed => self.succeed(HealthStatus::Passing),
            Outcome::Warned(reason) => self.succeed(HealthStatus::Warning { reason }),
            Outcome::Failed(reason) | Outcome::Unreachable(reason) => self.fail(reason, now),
        }
    }

    fn succeed(&mut self, status: HealthStatus) {
        self.successes = self.successes.saturating_add(1);
        self.failures = 0;
        if self.successes >= self.check.rise || self.check.consul.is_none() && self.failure().is_none() {
            self.status = status;
        }
    }

    fn fail(&mut self, reason: String, now: Instant) {
        self.successes = 0;
        self.failures = self.failures.saturating_add(1);
        self.awaits_failure = false;
        let warn_after = self.check.consul.as_ref().and_then(|consul| consul.warn_after);
        if self.failure().is_none() && self.failures >= self.check.fall {
            self.status = HealthStatus::Failing { reason };
            self.failing_since = now;
        } else if self.status == HealthStatus::Passing && warn_after.is_some_and(|count| self.failures >= count) {
            self.status = HealthStatus::Warning { reason };
        }
    }

    pub(super) fn expires_at(&self) -> Option<Instant> {
        Some(self.expires?.max(self.grace_until.or(self.expires)?))
    }

    /// Returns whether the TTL has just run out. The next failure then takes effect immediately.
    pub(super) fn expire(&mut self, now: Instant) -> bool {
        let is_expired = self.expires_at().is_some_and(|expires| expires <= now);
        if is_expired {
            self.expires = None;
            self.note = None;
            self.failures = self.check.fall;
        }
        is_expired
    }

    pub(super) fn is_up(&self) -> bool {
        matches!(self.status, HealthStatus::Passing | HealthStatus::Warning { .. })
    }

    pub(super) fn failure(&self) -> Option<&str> {
        match &self.status {
            HealthStatus::Failing { reason } => Some(reason),
            _ => None,
        }
    }

    pub(super) fn warning(&self) -> Option<&str> {
        match &self.status {
            HealthStatus::Warning { reason } => Some(reason),
            _ => None,
        }
    }

    pub(super) fn remove_at(&self) -> Option<Instant> {
        self.failure()
            .and(self.check.remove_after)
            .filter(|_| !self.awaits_failure)
            .map(|after| self.failing_since + after)
    }
}
