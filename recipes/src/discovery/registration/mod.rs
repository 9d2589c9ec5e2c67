//! Registers instances and keeps them registered.
//!
//! A [`Registration`] is the owner's handle. It records the desired state, and a background task writes that to the node.

mod edits;
pub(crate) mod overrides;
pub(crate) mod registry;
mod state;
mod task;

use std::{sync::Arc, time::Duration};

use futures_core::Stream;
use parking_lot::Mutex;
use quorate::{Client, Declared, internal::check_process};
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;
use tokio_util::sync::{CancellationToken, DropGuard};

pub(crate) use self::state::StatusInputs;
use self::{
    edits::merge,
    overrides::Overridable,
    state::{Desired, Report},
    task::Task,
};
pub use self::{
    registry::Registry,
    state::{HealthStatus, OnConflict, RegistrationState},
};
use super::{DiscoveryError, Instance, InstanceBuilder, InstanceError, PayloadProfile, Status, instance::key};

/// The minimum time that draining waits for an unavailable ensemble.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the owner waits for an unavailable ensemble.
#[derive(Debug, Clone, Copy)]
struct Timeouts {
    /// The timeout of an update, if there is one.
    update: Option<Duration>,
    /// The timeout of deregistration.
    leave: Duration,
}

/// A registered instance. Dropping this handle removes the instance in the background, and [`Registration::deregister`]
/// removes it and waits for the result.
///
/// One background task maintains the node. The registration keeps the client open.
///
/// Operators can change `enabled` and the metadata keys `instance_status` and `weight` in the node, with Spring's tools
/// or manually. The registration adopts these changes until the process exits or overwrites them. [`App`](crate::App)
/// also preserves an operator's status across restarts. The next update overwrites any other change.
#[derive(Debug)]
#[must_use = "dropping the registration removes the instance"]
pub struct Registration {
    path: Arc<str>,
    timeouts: Timeouts,
    profile: Arc<PayloadProfile>,
    desired: Arc<watch::Sender<Desired>>,
    /// Serializes updates, so that none overwrites another.
    updating: Mutex<()>,
    report: watch::Receiver<Report>,
    released: DropGuard,
    /// Keeps the registration in the client's list of holdings.
    _declared: Declared,
    /// Dropped last, because dropping the last clone of the client waits for earlier releases.
    client: Client,
}

impl Registration {
    fn start(
        client: &Client,
        path: String,
        profile: Arc<PayloadProfile>,
        on_conflict: OnConflict,
        timeouts: Timeouts,
        desired: Desired,
        override_path: Option<String>,
    ) -> Self {
        let path: Arc<str> = path.into();
        desired.instance.check_weight(None);
        let declared = client.declare("service", &path, desired.instance.uri());
        // A watch channel holds only the latest value, so it cannot fill up.
        let desired = Arc::new(watch::Sender::new(desired));
        let (reporter, report) = watch::channel(Report::default());
        let released = CancellationToken::new();
        let task = Task::new(client.unowned(), path.clone(), on_conflict, desired.clone(), reporter, released.clone());
        client.spawn_keeper(task.run(override_path));
        let client = client.clone();
        let released = released.drop_guard();
        Self {
            path,
            timeouts,
            profile,
            desired,
            updating: Mutex::new(()),
            report,
            released,
            _declared: declared,
            client,
        }
    }

    /// Returns the path of the instance's node.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Returns the instance as it should be registered, including changes by operators.
    pub fn instance(&self) -> Instance {
        self.desired.borrow().instance.clone()
    }

    /// Returns the current state.
    pub fn state(&self) -> RegistrationState {
        self.report.borrow().state
    }

    /// Returns a stream of the current state and later changes. It may skip intermediate states, and closes when the
    /// registration stops.
    pub fn states(&self) -> impl Stream<Item = RegistrationState> + Send + Unpin + use<> {
        let mut last = None;
        let reports = WatchStream::new(self.report.clone());
        futures_util::StreamExt::filter_map(reports, move |report| {
            let changed = (last.replace(report.state) != Some(report.state)).then_some(report.state);
            std::future::ready(changed)
        })
    }

    /// Returns why the registration failed, or why the last update was rejected or has not been written yet.
    pub fn error(&self) -> Option<DiscoveryError> {
        self.report.borrow().error.clone()
    }

    /// Waits until the instance is registered. There is no timeout, so this waits through an outage of the ensemble.
    ///
    /// # Errors
    /// Fails if the registration has failed or is no longer active.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn registered(&self) -> Result<(), DiscoveryError> {
        check_process(&self.client)?;
        let revision = self.desired.borrow().revision;
        let is_registered = |report: &Report| report.state == RegistrationState::Registered;
        let mut report = self.report.clone();
        match report.wait_for(|report| is_registered(report) || report.is_final(revision)).await {
            Ok(report) if is_registered(&report) => Ok(()),
            Ok(report) => Err(report.error.clone().unwrap_or(DiscoveryError::Ended)),
            Err(_) => Err(DiscoveryError::Ended),
        }
    }

    /// Waits for the first registration. Without an explicit timeout, it keeps waiting while the client is connected
    /// and another owner holds the node.
    async fn established(&self, within: Option<Duration>) -> Result<(), DiscoveryError> {
        let Some(bound) = within.or(self.client.retry_policy().max_elapsed()) else { return self.registered().await };
        loop {
            if let Some(registered) = self.client.within(bound, self.registered()).await {
                return registered;
            }
            let is_held = matches!(self.state(), RegistrationState::Waiting { .. });
            if within.is_some() || !is_held || !self.client.state().is_connected() {
                return Err(self.timeout("registered", bound));
            }
        }
    }

    fn timeout(&self, what: &'static str, within: Duration) -> DiscoveryError {
        let path = self.path.to_string();
        let cause = match self.state() {
            // An earlier error does not explain a timeout during an outage.
            _ if !self.client.state().is_connected() => None,
            RegistrationState::Waiting { owner } => Some(DiscoveryError::Conflict { path: path.clone(), owner }),
            _ => self.error(),
        };
        DiscoveryError::Timeout { path, what, within, last_error: cause.map(Box::new) }
    }

    /// Sets the status. Balancers stop using an instance as soon as they see that it is not up.
    ///
    /// # Errors
    /// See [`Registration::update`].
    ///
    /// # Cancel safety
    /// See [`Registration::update`].
    pub async fn set_status(&self, status: Status) -> Result<(), DiscoveryError> {
        let revision = self.desire(|desired| desired.set_own_status(status));
        self.updated(revision).await
    }

    /// Reports the result of the instance's health checks. It decides the status only while neither the owner nor an
    /// operator has set one, so it never undoes [`Registration::drain`] or an override. A changed status is written in
    /// the background, at most once per second. See [`Registry::register_with_health`].
    ///
    /// If the client loses its permission to write the node, the instance stays listed with its old status. The
    /// registration keeps retrying, and writes the latest health when the permission returns.
    pub fn set_health(&self, health: HealthStatus) {
        self.desired.send_if_modified(|desired| {
            let own = desired.own_instance().parsed_status();
            let overridden = desired.status_override();
            desired.inputs = Some(StatusInputs { own, health, overridden });
            let is_changed = desired.derive_status();
            desired.revision += u64::from(is_changed);
            is_changed
        });
    }

    /// Updates the instance and waits until the change is written. Updates are batched and written at most once per
    /// second, because each write makes all callers read the instance again. Do not use this for rapidly changing
    /// values such as load.
    ///
    /// `change` may read this registration, but must not poll another update of it, which would deadlock.
    ///
    /// ```no_run
    /// # async fn example(registration: quorate_recipes::discovery::Registration)
    /// # -> Result<(), quorate_recipes::discovery::DiscoveryError> {
    /// registration.update(|instance| instance.weight(5).tag("canary")).await
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails, and leaves the instance unchanged, if the result is invalid, has another name or id, or is rejected by
    /// the ensemble. Also fails if the registration has failed or is no longer active. Returns
    /// [`DiscoveryError::Conflict`] if another owner holds the node. Returns [`DiscoveryError::Timeout`] after the time
    /// set with [`Registry::within`]; the change is then kept and written as soon as possible.
    ///
    /// # Cancel safety
    /// If the future is dropped after its first poll, the change is still applied.
    pub async fn update(&self, change: impl FnOnce(InstanceBuilder) -> InstanceBuilder) -> Result<(), DiscoveryError> {
        let revision = self.change(change, false)?;
        self.updated(revision).await
    }

    fn change(
        &self,
        change: impl FnOnce(InstanceBuilder) -> InstanceBuilder,
        is_urgent: bool,
    ) -> Result<u64, InstanceError> {
        let _serialized = self.updating.lock();
        // Works on a copy, so that `change` does not block readers.
        let before = self.desired.borrow().own_instance();
        let mut after = change(before.clone().into()).build_keeping(&self.profile, before.address.clone())?;
        // `change` may return a new builder.
        after.set_metadata(key::NONCE, before.metadata(key::NONCE));
        if (after.name(), after.id()) != (before.name(), before.id()) {
            return Err(InstanceError::Renamed);
        }
        Ok(self.desire(|desired| {
            merge(&mut after, &before, &desired.own_instance());
            desired.set_own_status(after.parsed_status());
            desired.instance = after;
            desired.urgent |= is_urgent;
        }))
    }

    /// Sets the status to [`Status::OutOfService`] and waits for `delay`, so that callers can move to other instances.
    /// The instance stays registered. Afterwards, stop accepting requests, finish those in flight, and
    /// [deregister](Registration::deregister).
    ///
    /// Callers that use this crate notice almost immediately, but Spring's load balancer caches instances for 35 s. If
    /// another owner holds the node, this method returns without waiting.
    ///
    /// # Errors
    /// Fails like [`Registration::update`], or with [`DiscoveryError::NotTold`] if the ensemble does not accept the
    /// status within `delay` or five seconds, whichever is longer.
    ///
    /// # Cancel safety
    /// If the future is dropped, the instance remains out of service.
    pub async fn drain(&self, delay: Duration) -> Result<(), DiscoveryError> {
        let revision = self.desire(|desired| {
            desired.set_own_status(Status::OutOfService);
            desired.urgent = true;
        });
        let within = delay.max(DRAIN_TIMEOUT);
        match self.client.within(within, self.written(revision)).await {
            Some(Ok(())) => self.client.sleep(delay).await,
            Some(Err(DiscoveryError::Conflict { .. })) => {}
            Some(Err(error)) => return Err(error),
            None => return Err(DiscoveryError::NotTold { within }),
        }
        Ok(())
    }

    /// Removes the instance and waits for the result, for at most the time set with
    /// [`Registry::leave_within`], which defaults to 10 s. During an outage of the
    /// ensemble, it returns no later than when the session is lost.
    ///
    /// # Errors
    /// Returns [`DiscoveryError::LeftToSession`] if the session was lost first, and [`DiscoveryError::Ended`] if the
    /// client was closed first. In both cases, the instance may stay listed until its session expires. After
    /// [`DiscoveryError::Timeout`], the client keeps trying in the background for as long as it is open. Any other
    /// error is the ensemble's reason for rejecting the removal. A denied removal is also retried in the background.
    ///
    /// # Cancel safety
    /// If the future is dropped, the removal continues in the background.
    pub async fn deregister(self) -> Result<(), DiscoveryError> {
        check_process(&self.client)?;
        let within = self.timeouts.leave;
        let Self { path, client, mut report, released, .. } = self;
        drop(released);
        let removal = async move {
            match report.wait_for(|report| report.removal.is_some()).await {
                Ok(report) => report.removal.clone().expect("the wait condition ensures it"),
                Err(_) => Err(DiscoveryError::Ended),
            }
        };
        let timeout =
            || DiscoveryError::Timeout { path: path.to_string(), what: "deregistered", within, last_error: None };
        client.within(within, removal).await.unwrap_or_else(|| Err(timeout()))
    }

    /// Lets the owner adjust the instance, given the status that an operator has written to the node since the last
    /// call. Both happen under one lock, so the owner cannot overwrite an edit that it has not seen.
    pub(crate) fn reconcile(&self, adjust: impl FnOnce(&mut Instance, Option<Status>)) {
        self.desired.send_if_modified(|desired| {
            let before = desired.instance.clone();
            desired.is_edited = false;
            adjust(&mut desired.instance, desired.operator_status.take());
            let is_changed = desired.instance != before;
            if is_changed {
                desired.revision += 1;
                desired.urgent = true;
            }
            is_changed
        });
    }

    /// Waits until an operator has edited the node since the last [`Registration::reconcile`].
    pub(crate) async fn edited(&self) {
        // `self` holds the sender, so this cannot fail.
        let _ = self.desired.subscribe().wait_for(|desired| desired.is_edited).await;
    }

    /// Changes the desired state, and returns its new revision.
    fn desire(&self, change: impl FnOnce(&mut Desired)) -> u64 {
        let mut revision = 0;
        self.desired.send_modify(|desired| {
            change(desired);
            desired.derive_status();
            desired.revision += 1;
            desired.awaited = desired.revision;
            revision = desired.revision;
        });
        revision
    }

    /// [`Registration::written`], with the update timeout.
    async fn updated(&self, revision: u64) -> Result<(), DiscoveryError> {
        let written = self.written(revision);
        match self.timeouts.update {
            None => written.await,
            Some(within) => {
                let written = self.client.within(within, written).await;
                written.unwrap_or_else(|| Err(self.timeout("updated", within)))
            }
        }
    }

    /// Waits until a change has been written or has failed.
    async fn written(&self, revision: u64) -> Result<(), DiscoveryError> {
        check_process(&self.client)?;
        let mut report = self.report.clone();
        match report.wait_for(|report| report.outcome(&self.path, revision).is_some()).await {
            Ok(report) => report.outcome(&self.path, revision).expect("the wait condition ensures it"),
            Err(_) => Err(DiscoveryError::Ended),
        }
    }
}

/// Overrides the status as [`Registry::set_status`] does, but writes it in the background, so that it needs no quorum.
/// It affects only a [registration with health](Registry::register_with_health).
pub fn set_override(registration: &Registration, status: Status) {
    registration.desired.send_modify(|desired| {
        let mut overridden = desired.status_override();
        overridden.adopt(Some(status));
        overridden.is_loaded = true;
        desired.set_status_override(overridden);
    });
}

/// Returns the status override if it is in force but not stored in the ensemble, for example because the client may
/// not write there. To keep it across a restart, store it and pass it to [`initial_override`](registry::initial_override).
pub fn unsaved_override(registration: &Registration) -> Option<Status> {
    registration.desired.borrow().status_override().unsaved()
}

/// Waits until [`unsaved_override`] differs from `known`.
///
/// # Cancel safety
/// This function is cancel safe.
pub async fn unsaved_override_changed(registration: &Registration, known: Option<Status>) {
    // The registration holds the sender, so this cannot fail.
    let _ = registration.desired.subscribe().wait_for(|desired| desired.status_override().unsaved() != known).await;
}

/// Like [`Registration::update`], but writes immediately instead of batching.
///
/// # Errors
/// See [`Registration::update`].
///
/// # Cancel safety
/// See [`Registration::update`].
pub async fn update_now(
    registration: &Registration,
    change: impl FnOnce(InstanceBuilder) -> InstanceBuilder,
) -> Result<(), DiscoveryError> {
    let revision = registration.change(change, true)?;
    registration.updated(revision).await
}
