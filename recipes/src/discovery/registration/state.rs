//! The state that a registration shares with its task: what the owner wants, and what the task has achieved.

use quorate::SessionId;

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
    Fail,
    /// Replace the node when the instance first registers. If another owner replaces it later, wait until that node is
    /// removed.
    Steal,
}

/// The state that the owner wants.
#[derive(Debug, Clone)]
pub(super) struct Desired {
    /// Counts the owner's changes.
    pub(super) revision: u64,
    pub(super) instance: Instance,
    /// Whether the next update skips batching.
    pub(super) urgent: bool,
    /// Whether an operator has edited the node since the owner last checked.
    pub(super) is_edited: bool,
    /// The status that those edits ask for.
    pub(super) operator_status: Option<Status>,
}

impl Desired {
    pub(super) fn first(instance: Instance) -> Self {
        Self { revision: 1, instance, urgent: false, is_edited: false, operator_status: None }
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
