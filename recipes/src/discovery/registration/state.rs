//! The state that a registration shares with its task: what the owner wants, and what the task has achieved.

use quorate::SessionId;

use super::overrides::{Overridable, Override};
use crate::discovery::{DiscoveryError, Instance, Status};

/// The state of a registration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum RegistrationState {
    /// The instance is not registered at the moment, and the client is working on it.
    Pending,
    /// The instance is registered, as far as the client knows.
    Registered,
    /// Another owner holds the node of the instance. The registration waits until that node is removed.
    Waiting {
        /// The session that owns the node, or `None` if the node is persistent.
        owner: Option<SessionId>,
    },
    /// An operator has disabled the instance and then deleted its node. It stays unregistered until
    /// [`update`](super::Registration::update) enables it. Other updates are kept until then.
    Evicted,
    /// Registration failed; [`error`](super::Registration::error) returns the reason. The next update tries again.
    Failed,
    /// The instance was removed, or will be removed with its session ([`DiscoveryError::LeftToSession`]).
    Deregistered,
}

/// What to do when another owner holds the node of an instance. This can happen only with explicit ids, because the
/// default ids are unique.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum OnConflict {
    /// Wait until the node is removed. The node of a crashed process is removed when its session expires. A running
    /// process can hold the node indefinitely, so set a timeout with [`within`](super::Registry::within).
    #[default]
    WaitForExpiry,
    /// Fail with [`DiscoveryError::Conflict`]. As an exception, if the node has the same address and is left over from
    /// an earlier session of this process, wait for that session to expire.
    ///
    /// A process that restarts within the [crash delay](quorate::ClientBuilder::crash_delay) conflicts with its predecessor.
    Fail,
    /// Replace the node when the instance first registers. If another owner replaces it later, wait until that node is
    /// removed.
    Steal,
    /// Replace the node if this session owns it, and otherwise fail with [`DiscoveryError::Conflict`].
    /// A process that has stored its session id can thus resume its registrations after a restart, without a gap and
    /// without taking the node of another process.
    Replace(SessionId),
}

/// The result of an instance's health checks, for [`Registration::set_health`](super::Registration::set_health).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum HealthStatus {
    /// All checks pass.
    Passing,
    /// A check has not passed yet. The instance is [`Status::Starting`].
    Starting,
    /// A check is failing. The instance is [`Status::Down`].
    Failing {
        /// What is failing. Every caller can read it with [`Instance::failed_checks`], so it must not contain secrets.
        reason: String,
    },
    /// A check reports a problem, but the instance stays [`Status::Up`].
    Warning {
        /// What the problem is. As with a failure, every caller can read it with [`Instance::failed_checks`].
        reason: String,
    },
}

/// The independent inputs from which a registration with health checks derives its status.
#[derive(Debug, Clone)]
pub(crate) struct StatusInputs {
    /// The status that the owner has set.
    pub(crate) own: Status,
    pub(crate) health: HealthStatus,
    pub(crate) overridden: Override,
}

impl StatusInputs {
    /// Returns the status and the failed checks that the instance publishes.
    pub(crate) fn derive(&self, is_switched_off: bool) -> (Status, Option<&str>) {
        let Self { own, health, overridden } = self;
        let own = if is_switched_off { Status::OutOfService } else { *own };
        let forced = overridden.status.filter(|status| *status != Status::Up);
        let forced = forced.or((own != Status::Up).then_some(own)).or(overridden.status);
        match (forced, health) {
            // The reason warns an operator who lifts the override that the instance must not be up.
            (Some(Status::OutOfService), HealthStatus::Starting) => (Status::OutOfService, Some("not passed yet")),
            (Some(Status::OutOfService), HealthStatus::Failing { reason }) => (Status::OutOfService, Some(&**reason)),
            (Some(status), _) => (status, None),
            (None, HealthStatus::Passing) => (Status::Up, None),
            (None, HealthStatus::Warning { reason }) => (Status::Up, Some(&**reason)),
            (None, HealthStatus::Starting) => (Status::Starting, None),
            (None, HealthStatus::Failing { reason }) => (Status::Down, Some(&**reason)),
        }
    }
}

/// The state that the owner wants.
#[derive(Debug, Clone)]
pub(super) struct Desired {
    /// Counts the owner's changes.
    pub(super) revision: u64,
    /// The latest revision whose result is returned to a caller.
    pub(super) awaited: u64,
    pub(super) instance: Instance,
    /// Whether the next update skips batching.
    pub(super) urgent: bool,
    /// Whether an operator has edited the node since the owner last checked.
    pub(super) is_edited: bool,
    /// The status that those edits ask for.
    pub(super) operator_status: Option<Status>,
    /// If set, these decide the status in `instance`.
    pub(super) inputs: Option<StatusInputs>,
}

impl Desired {
    pub(super) fn first(instance: Instance) -> Self {
        Self { revision: 1, awaited: 0, instance, urgent: false, is_edited: false, operator_status: None, inputs: None }
    }

    /// Derives the status of the instance from the inputs. Returns whether that changed the instance.
    pub(super) fn derive_status(&mut self) -> bool {
        let Some(inputs) = &self.inputs else { return false };
        // Without metadata, `enabled` stores the status itself.
        let is_switched_off = self.instance.status().is_some() && self.instance.is_switched_off();
        let (status, reason) = inputs.derive(is_switched_off);
        let before = self.instance.clone();
        self.instance.set_status(status);
        self.instance.set_failed_checks(reason);
        self.instance != before
    }

    /// The instance with the status that its owner has set.
    pub(super) fn own_instance(&self) -> Instance {
        let mut instance = self.instance.clone();
        if let Some(inputs) = &self.inputs {
            instance.set_status(inputs.own);
            instance.set_failed_checks(None);
        }
        instance
    }

    pub(super) fn set_own_status(&mut self, status: Status) {
        match &mut self.inputs {
            Some(inputs) => inputs.own = status,
            None => self.instance.set_status(status),
        }
    }
}

impl Overridable for Desired {
    fn status_override(&self) -> Override {
        self.inputs.as_ref().map_or(Override { is_loaded: true, ..Override::default() }, |inputs| inputs.overridden)
    }

    fn set_status_override(&mut self, value: Override) {
        let Some(inputs) = &mut self.inputs else { return };
        inputs.overridden = value;
        if self.derive_status() {
            self.revision += 1;
            self.urgent = true;
        }
    }
}

/// The progress that the task reports to the owner.
#[derive(Debug, Clone)]
pub(super) struct Report {
    pub(super) state: RegistrationState,
    /// The latest revision that has been written.
    pub(super) written: u64,
    pub(super) error: Option<DiscoveryError>,
    /// The latest revision that was rejected and is not retried.
    pub(super) failed: u64,
    /// The result of the removal, once it is known.
    pub(super) removal: Option<Result<(), DiscoveryError>>,
}

impl Default for Report {
    fn default() -> Self {
        Self { state: RegistrationState::Pending, written: 0, error: None, failed: 0, removal: None }
    }
}

impl Report {
    /// Whether this revision can no longer be written.
    pub(super) fn is_final(&self, revision: u64) -> bool {
        match self.state {
            RegistrationState::Deregistered => true,
            RegistrationState::Failed => self.failed >= revision,
            _ => false,
        }
    }

    /// The result of a change, once it is known.
    pub(super) fn outcome(&self, path: &str, revision: u64) -> Option<Result<(), DiscoveryError>> {
        if self.written >= revision {
            return Some(Ok(()));
        }
        if self.failed >= revision || self.is_final(revision) {
            return Some(Err(self.error.clone().unwrap_or(DiscoveryError::Ended)));
        }
        match self.state {
            RegistrationState::Waiting { owner } => {
                Some(Err(DiscoveryError::Conflict { path: path.to_owned(), owner }))
            }
            _ => None,
        }
    }
}
