//! The inputs that decide the status and the readiness of a service.

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use tokio::sync::watch;

use super::NotReady;
use crate::discovery::{
    HealthStatus, Status, StatusInputs,
    overrides::{Overridable, Override},
};

/// The result of one health check, after its thresholds have been applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum CheckState {
    /// It has neither passed nor reached its failure threshold yet.
    Pending,
    Passing,
    Failing,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct State {
    pub(super) service: String,
    pub(super) id: String,
    /// Whether the instance has ever been registered. Losing the registration later does not affect readiness. A service
    /// that does not register counts as registered.
    pub(super) was_registered: bool,
    pub(super) registration_error: Option<String>,
    pub(super) is_shutting_down: bool,
    /// The status that the application has set.
    pub(super) own: Status,
    /// Whether the instance is disabled or has weight 0.
    pub(super) is_switched_off: bool,
    pub(super) overridden: Override,
    /// Stands in for an override until an operator sets a status.
    pub(super) initial: Status,
    /// Since when the client has been disconnected.
    pub(super) stale_since: Option<Instant>,
    /// Whether the service may be ready without a registration, because the ensemble was unreachable at startup.
    pub(super) started_offline: bool,
    pub(super) checks: Vec<(String, CheckState)>,
    /// The lists of roles by their metadata keys, if the service has declared a role.
    pub(super) roles: Option<Arc<BTreeMap<String, String>>>,
}

impl State {
    pub(super) fn new(service: &str, id: &str, own: Status, checks: Vec<String>) -> Self {
        Self {
            service: service.to_owned(),
            id: id.to_owned(),
            was_registered: false,
            registration_error: None,
            is_shutting_down: false,
            own,
            is_switched_off: false,
            overridden: Override::default(),
            initial: Status::Up,
            stale_since: Some(Instant::now()),
            started_offline: false,
            roles: None,
            checks: checks.into_iter().map(|name| (name, CheckState::Pending)).collect(),
        }
    }

    /// The status and the failed checks that the instance publishes.
    pub(super) fn status(&self) -> (Status, Option<String>) {
        if self.is_shutting_down {
            return (Status::OutOfService, None);
        }
        let overridden = Override { status: self.forced_status(), ..self.overridden };
        let inputs = StatusInputs { own: self.own, health: self.health(), overridden };
        let (status, failed_checks) = inputs.derive(self.is_switched_off);
        (status, failed_checks.map(str::to_owned))
    }

    fn forced_status(&self) -> Option<Status> {
        self.overridden.status.or((self.initial != Status::Up).then_some(self.initial))
    }

    fn health(&self) -> HealthStatus {
        let failing = self.checks_in(&CheckState::Failing);
        if !failing.is_empty() {
            HealthStatus::Failing { reason: failing.join(",") }
        } else if self.checks_in(&CheckState::Pending).is_empty() {
            HealthStatus::Passing
        } else {
            HealthStatus::Starting
        }
    }

    pub(super) fn readiness(&self) -> Result<(), NotReady> {
        let may_wait = self.started_offline && self.registration_error.is_none();
        if !self.was_registered && !may_wait && !self.is_shutting_down {
            return Err(NotReady::Starting { trouble: self.registration_error.clone() });
        }
        Err(match self.status().0 {
            Status::Up => return Ok(()),
            _ if self.is_shutting_down => NotReady::Leaving,
            status if self.forced_status() == Some(status) => NotReady::Overridden {
                status,
                service: self.service.clone(),
                id: self.id.clone(),
                is_initial: self.overridden.status.is_none(),
            },
            status if self.is_switched_off || self.own == status => {
                NotReady::NotUp { status, is_disabled: self.is_switched_off }
            }
            Status::Starting => NotReady::ChecksPending { checks: self.checks_in(&CheckState::Pending) },
            _ => NotReady::ChecksFailing { checks: self.checks_in(&CheckState::Failing) },
        })
    }

    fn checks_in(&self, wanted: &CheckState) -> Vec<String> {
        self.checks.iter().filter(|(_, state)| state == wanted).map(|(name, _)| name.clone()).collect()
    }
}

impl Overridable for State {
    fn status_override(&self) -> Override {
        self.overridden
    }

    fn set_status_override(&mut self, value: Override) {
        self.overridden = value;
    }
}

/// The state that all parts of a running service share.
#[derive(Clone, Debug)]
pub(super) struct SharedState(pub(super) watch::Sender<State>);

impl SharedState {
    pub(super) fn new(state: State) -> Self {
        Self(watch::Sender::new(state))
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(&self.0.borrow())
    }

    /// Applies `change`, and wakes subscribers only if it had an effect.
    pub(super) fn update(&self, change: impl FnOnce(&mut State)) {
        self.0.send_if_modified(|state| {
            let before = state.clone();
            change(state);
            *state != before
        });
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<State> {
        self.0.subscribe()
    }

    pub(super) async fn wait_until(&self, condition: impl FnMut(&State) -> bool) {
        // `self` holds the sender, so this cannot fail.
        let _ = self.subscribe().wait_for(condition).await;
    }
}
