//! Derives the health of an instance from the results of its checks, and carries it across edits and restarts.
//!
//! It does no I/O, and time is a parameter. The reason of a failure is fixed at the transition, so the status changes only
//! when a check starts or stops failing.
//!
//! An instance that keeps going down returns more slowly: from its third outage within ten minutes, it must pass for
//! 30 s without a failure. A probe that the sidecar cannot start is not the program's fault, and does not count.

mod state;

use std::{collections::VecDeque, sync::Arc, time::Duration};

use quorate_recipes::discovery::HealthStatus;
use tokio::time::Instant;

use self::state::CheckState;
pub(crate) use self::state::Outcome;
use super::{Check, CheckStatus};

/// An instance that goes down this often within [`FLAP_WINDOW`] must pass for [`FLAP_RECOVERY`] before it returns.
const FLAP_COUNT: usize = 3;
const FLAP_WINDOW: Duration = Duration::from_secs(10 * 60);
const FLAP_RECOVERY: Duration = Duration::from_secs(30);
/// A TTL that ran out longer ago than this is not excused by a restart of the sidecar.
const OVERDUE_MAX: Duration = Duration::from_secs(10);
/// The longest time that a restart adds to a TTL, for a renewal that found the sidecar down.
const GRACE_MAX: Duration = Duration::from_secs(30);
/// A longer note or output of a TTL report is truncated.
const NOTE_BYTES_MAX: usize = 4_096;

/// The state of all checks of one instance.
#[derive(Clone, Debug, Default)]
pub(crate) struct Health {
    checks: Vec<CheckState>,
    /// When the instance last went down, at most [`FLAP_COUNT`] times.
    outages: VecDeque<Instant>,
    damping: Option<Damping>,
    /// Whether a check has succeeded since the last request to register.
    has_succeeded: bool,
    absence: Option<Absence>,
}

/// What survives a restart of one check.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct CheckSnapshot {
    pub(crate) status: HealthStatus,
    pub(crate) expires: Option<Instant>,
    pub(crate) failing_since: Option<Instant>,
}

impl CheckSnapshot {
    pub(crate) fn new(status: HealthStatus) -> Self {
        Self { status, expires: None, failing_since: None }
    }
}

/// The latest period in which no probe could connect to the instance, and all its TTLs had run out.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Absence {
    pub(crate) since: Instant,
    /// When something responded again, which may be another program.
    pub(crate) until: Option<Instant>,
    /// Whether the instance had been running, rather than having registered before it listens.
    pub(crate) follows_success: bool,
}

#[derive(Clone, Debug)]
struct Damping {
    reason: String,
    /// When the instance returns unless another result fails.
    until: Option<Instant>,
}

impl Health {
    /// The health of a new instance.
    pub(crate) fn new(checks: &[Check], now: Instant) -> Self {
        Self { checks: checks.iter().map(|check| CheckState::new(check, now)).collect(), ..Self::default() }
    }

    /// The health from before a restart. A TTL without a stored deadline starts again, unless it is failing.
    pub(crate) fn restore(checks: &[Check], snapshots: impl IntoIterator<Item = CheckSnapshot>, now: Instant) -> Self {
        let mut health = Self::new(checks, now);
        for (state, snapshot) in health.checks.iter_mut().zip(snapshots) {
            *state = CheckState::assuming(&state.check, snapshot.status, now);
            health.has_succeeded |= state.status != HealthStatus::Starting;
            let expires = snapshot.expires.or(state.failure().map(|_| now));
            // The clock may have been set back.
            state.expires = state.expires.map(|full| expires.map_or(full, |stored| stored.min(full)));
            state.failing_since = snapshot.failing_since.map_or(now, |since| since.min(now));
            state.awaits_failure = true;
        }
        health
    }

    /// Continues an absence from before a restart.
    pub(crate) fn restore_absence(&mut self, absence: Absence) {
        self.checks.iter_mut().for_each(|state| state.is_unreachable = absence.until.is_none());
        self.absence = Some(absence);
    }

    pub(crate) fn snapshot(&self) -> Vec<CheckSnapshot> {
        let snapshot = |state: &CheckState| CheckSnapshot {
            status: state.status.clone(),
            expires: state.expires,
            failing_since: state.failure().map(|_| state.failing_since),
        };
        self.checks.iter().map(snapshot).collect()
    }

    /// Prepares to register again after a time without checks. Only an instance that callers still list gets the benefit
    /// of the doubt. A failing TTL keeps its status, but gets time for a renewal before its instance is removed.
    pub(crate) fn resume(&mut self, is_listed: bool, now: Instant) {
        for state in &mut self.checks {
            match state.ttl().zip(state.expires) {
                Some((ttl, expires)) if state.failure().is_some() || is_listed && now < expires + OVERDUE_MAX => {
                    state.grace_until = Some(now + ttl.min(GRACE_MAX));
                }
                None if !is_listed && state.is_up() => {
                    *state = CheckState::assuming(&state.check, HealthStatus::Starting, now);
                }
                _ => {}
            }
        }
        if let Some(absence) = &mut self.absence {
            // After a longer time without checks, the instance itself may have returned long ago.
            absence.follows_success &= is_listed;
        }
        self.advance(now);
    }

    /// Assumes that the checks without a result pass, because another registration of the instance was up. They take over
    /// its `warning`, if it had one.
    pub(crate) fn assume_up(&mut self, warning: Option<&str>, now: Instant) {
        let status = warning.map_or(HealthStatus::Passing, |reason| HealthStatus::Warning { reason: reason.into() });
        for state in self.checks.iter_mut().filter(|state| state.status == HealthStatus::Starting) {
            *state = CheckState::assuming(&state.check, status.clone(), now);
        }
    }

    /// The health after an edit. An unchanged check keeps its state, and one of Consul's keeps the status of its id. Any
    /// other check of a healthy instance passes until its first result, unless the instance has moved.
    pub(crate) fn with_checks(&self, checks: &[Check], has_moved: bool, now: Instant) -> Self {
        let state = |check: &Check| {
            if let Some(unchanged) = self.checks.iter().find(|state| *state.check == *check) {
                return unchanged.clone();
            }
            if check.consul.is_none() && !has_moved && self.all_pass() {
                return CheckState::assuming(check, HealthStatus::Passing, now);
            }
            match self.checks.iter().find(|state| check.consul.is_some() && state.check.id == check.id) {
                Some(old) => Self::redefine(old, check, now),
                None => CheckState::new(check, now),
            }
        };
        let mut health = Self { checks: checks.iter().map(state).collect(), ..self.clone() };
        if !health.is_damped() {
            health.damping = None;
        }
        health
    }

    fn redefine(old: &CheckState, check: &Check, now: Instant) -> CheckState {
        let mut state = CheckState::assuming(check, old.status.clone(), now);
        state.note = old.note.clone().filter(|_| state.ttl().is_some());
        state
    }

    /// Records a request that registers the check at `index`, which shows that the instance exists. In Consul, it renews
    /// a TTL and keeps the status. Otherwise, it is also the report of a TTL check.
    pub(crate) fn register(&mut self, index: usize, is_passing: bool, now: Instant) {
        let state = &mut self.checks[index];
        if state.check.consul.is_some() {
            *state = Self::redefine(state, &state.check, now);
        } else if state.ttl().is_some() {
            self.report(index, if is_passing { CheckStatus::Passing } else { CheckStatus::Critical }, "", now);
        }
        self.has_succeeded = false;
        self.absence = None;
    }

    pub(crate) fn status(&self) -> HealthStatus {
        let reasons = |reason: fn(&CheckState) -> Option<&str>| {
            let mut reasons: Vec<_> = self.checks.iter().filter_map(reason).collect();
            reasons.dedup();
            (!reasons.is_empty()).then(|| reasons.join(", "))
        };
        match self.damping.as_ref().map(|damping| damping.reason.clone()).or_else(|| reasons(CheckState::failure)) {
            Some(reason) => HealthStatus::Failing { reason },
            None if !self.all_pass() => HealthStatus::Starting,
            None => {
                reasons(CheckState::warning).map_or(HealthStatus::Passing, |reason| HealthStatus::Warning { reason })
            }
        }
    }

    /// Each check with its status and its output.
    pub(crate) fn checks(&self) -> impl Iterator<Item = (&Check, CheckStatus, &str)> {
        self.checks.iter().map(|state| {
            let status = match state.status {
                HealthStatus::Passing => CheckStatus::Passing,
                HealthStatus::Warning { .. } => CheckStatus::Warning,
                _ => CheckStatus::Critical,
            };
            (&*state.check, status, state.note.as_deref().or(state.failure()).or(state.warning()).unwrap_or_default())
        })
    }

    /// Records what the instance reports about the TTL check at `index`.
    pub(crate) fn report(&mut self, index: usize, status: CheckStatus, note: &str, now: Instant) {
        self.checks[index].renew(now);
        let end = (0..=note.len().min(NOTE_BYTES_MAX)).rfind(|end| note.is_char_boundary(*end));
        self.checks[index].note = Some(Arc::from(&note[..end.unwrap_or(0)]));
        let reason = |what| format!("ttl check: reported {what}; see the instance's log");
        let outcome = match status {
            CheckStatus::Passing => Outcome::Passed,
            CheckStatus::Warning => Outcome::Warned(reason("a warning")),
            CheckStatus::Critical => Outcome::Failed(reason("as failing")),
        };
        self.record(index, outcome, now);
    }

    /// Records a result of the check at `index`.
    pub(crate) fn record(&mut self, index: usize, outcome: Outcome, now: Instant) {
        let was_up = self.all_pass() && self.damping.is_none();
        let is_success = matches!(outcome, Outcome::Passed | Outcome::Warned(_));
        self.checks[index].record(outcome, now);
        self.has_succeeded |= is_success;
        self.track_absence(now);
        if was_up
            && self.is_damped()
            && let Some(reason) = self.checks[index].failure()
        {
            self.outages.retain(|at| now.duration_since(*at) < FLAP_WINDOW);
            self.outages.push_front(now);
            self.outages.truncate(FLAP_COUNT);
            if self.outages.len() == FLAP_COUNT {
                let reason = format!("{reason} (flapping; must pass for {} s)", FLAP_RECOVERY.as_secs());
                self.damping = Some(Damping { reason, until: None });
            }
        }
        let is_recovering = is_success && self.all_pass();
        if let Some(damping) = &mut self.damping {
            damping.until = is_recovering.then(|| damping.until.unwrap_or(now + FLAP_RECOVERY));
        }
    }

    fn track_absence(&mut self, now: Instant) {
        if self.checks.iter().all(|state| state.is_unreachable) {
            let new = Absence { since: now, until: None, follows_success: self.has_succeeded };
            self.absence = self.absence.filter(|absence| absence.until.is_none()).or(Some(new));
        } else if let Some(absence) = &mut self.absence {
            absence.until.get_or_insert(now);
        }
    }

    pub(crate) fn absence(&self) -> Option<Absence> {
        self.absence
    }

    /// Discards the current absence, because the sidecar itself may be cut off.
    pub(crate) fn excuse_absence(&mut self) {
        self.absence = None;
    }

    /// Applies the deadlines that have passed.
    pub(crate) fn advance(&mut self, now: Instant) {
        for index in 0..self.checks.len() {
            if self.checks[index].expire(now) {
                let reason = "ttl check: not renewed in time; verify that the instance is running";
                self.record(index, Outcome::Unreachable(reason.into()), now);
            }
        }
        self.damping.take_if(|damping| damping.until.is_some_and(|until| until <= now));
    }

    /// When [`Health::advance`] or [`Health::is_abandoned`] can next have an effect.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let damping = self.damping.as_ref().and_then(|damping| damping.until);
        self.checks.iter().map(CheckState::expires_at).chain([self.remove_at(), damping]).flatten().min()
    }

    /// Whether the instance has been failing or absent for so long that it is to be removed.
    pub(crate) fn is_abandoned(&self, now: Instant) -> bool {
        self.remove_at().is_some_and(|at| at <= now)
    }

    fn remove_at(&self) -> Option<Instant> {
        let absent_max = self.checks.iter().filter_map(|state| state.check.remove_absent_after).max();
        let is_confirmed = !self.checks.iter().any(|state| state.awaits_failure);
        let absence = self.absence.filter(|absence| absence.until.is_none() && is_confirmed);
        let absent = absence.zip(absent_max).map(|(absence, after)| absence.since + after);
        self.checks.iter().filter_map(CheckState::remove_at).chain(absent).min()
    }

    fn all_pass(&self) -> bool {
        self.checks.iter().all(CheckState::is_up)
    }

    /// Consul does not damp flapping.
    fn is_damped(&self) -> bool {
        self.checks.iter().any(|state| state.check.consul.is_none())
    }
}

#[cfg(test)]
mod tests;
