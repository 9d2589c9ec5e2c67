//! Candidate configuration.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use quorate::{Client, retry::RetryPolicy};
use tokio::sync::watch;

use super::{CandidateState, Election, Shared};
use crate::{
    Result,
    discovery::Role,
    process,
    queue::{Label, WaitQueue},
    task::{OnOverrun, StopPolicy},
};

/// The recipe of Curator that an election's nodes resemble. Below feature level 10, other libraries wait only for the
/// matching layout.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Layout {
    /// The layout of Curator's `LeaderLatch`.
    #[default]
    Latch,
    /// The layout of Curator's `LeaderSelector`, which Spring Integration uses at `/spring-integration/leader/<role>`.
    ///
    /// It is also compatible with kazoo's `Election`.
    Selector,
}

/// A builder for an [`Election`], created by [`Election::builder`].
#[derive(Debug, Clone)]
#[must_use = "a builder does nothing until you call `build`"]
pub struct ElectionBuilder {
    client: Client,
    path: String,
    layout: Layout,
    id: Option<Bytes>,
    name: Option<String>,
    role: Option<Role>,
    stop_policy: StopPolicy,
    pause: RetryPolicy,
}

impl ElectionBuilder {
    pub(super) fn new(client: &Client, path: String) -> Self {
        Self {
            client: client.clone(),
            path,
            layout: Layout::default(),
            id: None,
            name: None,
            role: None,
            stop_policy: StopPolicy { grace: Duration::from_secs(1), ..StopPolicy::default() },
            pause: RetryPolicy::forever(),
        }
    }

    /// Sets the node layout. Defaults to [`Layout::Latch`].
    pub fn layout(mut self, layout: Layout) -> Self {
        self.layout = layout;
        self
    }

    /// Sets the ID by which other clients identify this candidate. Defaults to the host name and process ID.
    pub fn id(mut self, id: impl Into<String>) -> Self {
        self.id = Some(id.into().into());
        self
    }

    /// Sets the name of the leader task in metrics and reports. Defaults to the path, so set it if the path contains an
    /// unlimited value, such as a tenant's ID.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }

    /// Sets the name under which an [`App`](crate::App) publishes that it runs the leader task of [`Election::try_run`],
    /// for [`Target::leader`](crate::Target::leader) and [`Roles::as_leader`](super::Roles::as_leader). It also becomes a tag of
    /// the instance, so use each name for one election of a service.
    pub fn role(self, name: &str) -> Self {
        self.with_role(Some(Role::leader(name)))
    }

    pub(crate) fn with_role(mut self, role: Option<Role>) -> Self {
        self.role = role;
        self
    }

    /// Sets how long [`Election::try_run`] lets the leader task finish after a shutdown or a request to resign. The
    /// candidate remains the leader during this time. Defaults to 1 second.
    ///
    /// There is no grace period when leadership is lost. The task is then aborted immediately.
    pub fn grace(mut self, grace: Duration) -> Self {
        self.stop_policy.grace = grace;
        self
    }

    /// Sets how long the leadership is kept after a leader task, work under its role, or work in a
    /// [`scope`](crate::Hold::scope) that [did not return](crate::task#unfinished-work). Defaults to 500 ms.
    pub fn release_delay(mut self, delay: Duration) -> Self {
        self.stop_policy.release_delay = delay;
        self
    }

    /// Sets what [`Election::try_run`] does if the leader task blocks its thread or its runtime. Defaults to
    /// [`OnOverrun::Warn`].
    pub fn on_overrun(mut self, on_overrun: OnOverrun) -> Self {
        self.stop_policy.on_overrun = on_overrun;
        self
    }

    /// Sets the backoff that [`Election::try_run`] applies after a term or a failed campaign. Defaults to 50 ms, doubling
    /// up to 5 s, with jitter.
    ///
    /// The backoff resets when a campaign and its term together last more than 5 s. If the policy has a time or attempt
    /// limit, reaching it does not stop the candidate; the pause is then 5 s.
    pub fn pause(mut self, pause: RetryPolicy) -> Self {
        self.pause = pause;
        self
    }

    /// Builds the candidate. This sends no request.
    ///
    /// # Errors
    ///
    /// Fails if the path is not a valid absolute path.
    pub fn build(self) -> Result<Election> {
        let id = self.id.unwrap_or_else(|| process::id().into());
        let label = match self.layout {
            Layout::Latch => Label::LATCH,
            Layout::Selector => Label::LOCK,
        };
        Ok(Election {
            shared: Arc::new(Shared {
                name: self.name.unwrap_or_else(|| self.path.clone()),
                queue: WaitQueue::new(&self.client, self.path, label, "leader")?.with_id(id),
                role: self.role,
                stop_policy: self.stop_policy,
                pause: self.pause,
                was_permitted: Arc::default(),
                state: watch::Sender::new(CandidateState::Idle),
                term: Default::default(),
            }),
        })
    }
}
