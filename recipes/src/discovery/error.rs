//! Errors of service discovery.

use std::{sync::Arc, time::Duration};

use quorate::SessionId;

use super::{Instance, InstanceError, Role, Target, instance::key};

/// An error from service registration or discovery.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum DiscoveryError {
    /// The client returned an error.
    #[error(transparent)]
    Client(Arc<quorate::Error>),
    /// The instance is invalid.
    #[error(transparent)]
    Instance(#[from] InstanceError),
    /// Another owner holds the node of the instance.
    #[error("cannot register or update instance {path}: {}", held_by(.owner))]
    Conflict {
        /// The path.
        path: String,
        /// The session that owns the node, or `None` if the node is persistent.
        owner: Option<SessionId>,
    },
    /// The instance is not registered.
    #[error("cannot set the status: no valid instance is registered at {path}; check the service name and the id")]
    #[non_exhaustive]
    NotFound {
        /// The path of the instance.
        path: String,
    },
    /// The registration has stopped, because the client was closed or after a permanent error.
    #[error(
        "cannot register, update or deregister the instance: its client was closed or its registration failed \
         permanently; keep the client open until the instance is deregistered, and check `Registration::error`"
    )]
    Ended,
    /// The operation timed out. Each method documents whether the operation can still take effect.
    #[error("timed out after {within:?} waiting for {path} to be {what}{}", cause_or_step(.last_error.as_deref()))]
    #[non_exhaustive]
    Timeout {
        /// The path of the instance.
        path: String,
        /// The operation, as a past participle.
        what: &'static str,
        /// The time allowed.
        within: Duration,
        /// The error that was being retried, such as a missing permission or a node that another owner holds.
        last_error: Option<Box<DiscoveryError>>,
    },
    /// The session was lost before the instance could be removed. The instance is removed when the session expires, at
    /// most one session timeout after the ensemble has a quorum again.
    #[error("cannot deregister {path}: the client lost its session; wait for the ensemble to remove the node")]
    #[non_exhaustive]
    LeftToSession {
        /// The path of the instance.
        path: String,
    },
    /// The instance could not be marked out of service in time.
    #[error("timed out after {within:?} marking the instance out of service; check that the ensemble is reachable")]
    NotTold {
        /// How long the client tried.
        within: Duration,
    },
    /// The service has fewer instances than the caller waited for.
    #[error(
        "timed out after {within:?} waiting for service {service}: it has {present} of the {wanted} required usable \
         instances; start more instances, or wait longer"
    )]
    TooFew {
        /// The service.
        service: String,
        /// The number of instances that the caller waited for.
        wanted: usize,
        /// The number of usable instances.
        present: usize,
        /// How long the caller waited.
        within: Duration,
    },
}

impl DiscoveryError {
    /// Whether the operation had no effect and may succeed if it is tried again.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Client(error) => error.is_retryable(),
            Self::Conflict { .. } | Self::NotTold { .. } | Self::TooFew { .. } => true,
            Self::Instance(_)
            | Self::NotFound { .. }
            | Self::Ended
            | Self::Timeout { .. }
            | Self::LeftToSession { .. } => false,
        }
    }

    /// Whether the operation may have taken effect, or still may.
    pub fn is_unknown_outcome(&self) -> bool {
        match self {
            Self::Client(error) => error.is_unknown_outcome(),
            Self::Timeout { .. } => true,
            _ => false,
        }
    }
}

fn cause_or_step(cause: Option<&DiscoveryError>) -> String {
    match cause {
        Some(DiscoveryError::Conflict { owner, .. }) => format!(": {}", held_by(owner)),
        Some(cause) => format!(": {cause}"),
        None => "; check that the ensemble is reachable".to_owned(),
    }
}

impl From<quorate::Error> for DiscoveryError {
    fn from(error: quorate::Error) -> Self {
        Self::Client(Arc::new(error))
    }
}

fn held_by(owner: &Option<SessionId>) -> String {
    match owner {
        Some(session) => {
            format!("the node is held by session {session}; use another instance id, or wait until it is removed")
        }
        None => "the node is persistent; use another instance id, or delete the node if it is obsolete".to_owned(),
    }
}

/// The error returned when a balancer has no instance to pick.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot call service {service}: {}", self.reason())]
#[non_exhaustive]
pub struct NoInstances {
    /// The service.
    pub service: String,
    /// How many instances are listed, whether they are up or not.
    pub listed: usize,
    /// How many instances were tried before for the same request
    /// ([`Balancer::pick_other`](super::Balancer::pick_other)).
    pub tried: usize,
    /// Set if the call was for a role.
    pub(crate) role: Option<Box<MissingRole>>,
    /// Whether the view may have missed changes.
    pub(super) is_stale: bool,
}

impl NoInstances {
    fn reason(&self) -> String {
        let Self { listed, tried, .. } = self;
        match &self.role {
            role if self.is_stale => format!(
                "the list of its instances is stale, and has no {}; check that the ensemble has a quorum, this client's \
                 connection to it, and that its endpoints are current",
                role.as_ref().map_or("usable one".into(), |role| format!("reachable one that is {}", role.target))
            ),
            None => format!(
                "no {}instance is usable ({listed} registered, {tried} tried); check that an instance is up, has a valid \
                 address and is not filtered out",
                if *tried == 0 { "" } else { "other " }
            ),
            Some(role) => role.reason(*listed),
        }
    }
}

/// What a view shows of a role whose holder a call has not reached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MissingRole {
    target: Target,
    usable: usize,
    /// The usable instances that do not publish their roles.
    silent: usize,
    has_candidate: bool,
    /// What happened at the last instance that claims the role. It is text, because `NoInstances` is `Eq`.
    pub(crate) failure: Option<String>,
}

impl MissingRole {
    pub(super) fn among<'a>(role: &Role, usable: impl Iterator<Item = &'a Arc<Instance>>) -> Self {
        let candidacy = role.candidacy();
        let mut missing =
            Self { target: role.clone().into(), usable: 0, silent: 0, has_candidate: false, failure: None };
        for instance in usable {
            let candidacies = instance.metadata(key::CANDIDACIES).unwrap_or_default();
            missing.usable += 1;
            missing.silent += usize::from(instance.metadata(key::ROLES).is_none());
            missing.has_candidate |= candidacies.split(',').any(|other| other == candidacy);
        }
        missing
    }

    fn reason(&self, listed: usize) -> String {
        let Self { target, silent, .. } = self;
        if let Some(failure) = &self.failure {
            format!("the instance that is registered as {target} {failure}")
        } else if listed == 0 {
            format!("no instance is registered, so none is {target}; check that the service is running and registers")
        } else if self.usable == 0 {
            format!(
                "none of its {listed} instances is usable, so none is {target}; check their status and health checks"
            )
        } else if *silent > 0 {
            format!(
                "no reachable instance is known to be {target}, but {silent} of {listed} do not publish their roles; \
                 register them with `App` or the starter"
            )
        } else if self.has_candidate {
            format!(
                "instances compete for the role, but {target} is not registered, is not ready or is delayed after crashes; \
                 check the logs of the service, and that `quorate locks list` shows a holder"
            )
        } else {
            format!("no instance is {target} or is known to compete for that role; check the name")
        }
    }
}
