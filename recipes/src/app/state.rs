//! The inputs that decide the status and the readiness of a service, and their order of precedence.

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use tokio::sync::watch;

use super::NotReady;
use crate::discovery::{
    Status,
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

    /// The status of the instance, and the reason if it is not up.
    pub(super) fn status(&self) -> (Status, Option<NotReady>) {
        if self.is_shutting_down {
            return (Status::OutOfService, Some(NotReady::Leaving));
        }
        let status = self.overridden.status.unwrap_or(self.initial);
        if status != Status::Up {
            let service = self.service.clone();
            let id = self.id.clone();
            let is_initial = self.overridden.status.is_none();
            return (status, Some(NotReady::Overridden { status, service, id, is_initial }));
        }
        let own = if self.is_switched_off { Status::OutOfService } else { self.own };
        if own != Status::Up {
            return (own, Some(NotReady::NotUp { status: own, is_disabled: self.is_switched_off }));
        }
        let failing = self.checks_in(&CheckState::Failing);
        let pending = self.checks_in(&CheckState::Pending);
        if self.overridden.status.is_some() || failing.is_empty() && pending.is_empty() {
            (Status::Up, None)
        } else if failing.is_empty() {
            (Status::Starting, Some(NotReady::ChecksPending { checks: pending }))
        } else {
            (Status::Down, Some(NotReady::ChecksFailing { checks: failing }))
        }
    }

    pub(super) fn readiness(&self) -> Result<(), NotReady> {
        let may_wait = self.started_offline && self.registration_error.is_none();
        if !self.was_registered && !may_wait && !self.is_shutting_down {
            return Err(NotReady::Starting { trouble: self.registration_error.clone() });
        }
        self.status().1.map_or(Ok(()), Err)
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
