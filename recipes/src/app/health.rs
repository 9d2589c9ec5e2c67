//! The readiness and liveness of a service, for probes.

use std::{
    convert::Infallible,
    panic::{RefUnwindSafe, UnwindSafe},
};

use http::StatusCode;
use quorate::Client;

use super::state::SharedState;
use crate::{
    discovery::Status,
    task::{self, TaskStatus},
};

/// Reports whether a service is ready and live. Returned by [`Running::health`](super::Running::health).
#[derive(Clone, Debug)]
pub struct Health {
    /// Does not keep the session open.
    client: Client,
    state: SharedState,
}

// The client is used only to read the states of tasks, which a panic cannot leave inconsistent.
impl UnwindSafe for Health {}
impl RefUnwindSafe for Health {}

/// The reason why a service is not ready.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NotReady {
    /// The instance is not registered yet.
    #[error(
        "readiness check failed: the instance is not registered yet: {}",
        .trouble.as_deref().unwrap_or("registration is in progress; check that the ensemble is reachable")
    )]
    #[non_exhaustive]
    Starting {
        /// The error that prevents the registration, if there is one.
        trouble: Option<String>,
    },
    /// The service is shutting down.
    #[error("readiness check failed: the instance is shutting down; use another instance")]
    Leaving,
    /// An operator has overridden the status, or has not yet replaced an initial status other than [`Status::Up`].
    #[error(
        "readiness check failed: {} {}; undo that with `quorate service enable {service} {id}`",
        if *.is_initial { "the initial status is" } else { "an operator set the status to" },
        .status.as_str()
    )]
    #[non_exhaustive]
    Overridden {
        /// The status that the operator has set.
        status: Status,
        /// The name of the service.
        service: String,
        /// The id of the instance.
        id: String,
        /// Whether the instance has started with that status.
        is_initial: bool,
    },
    /// The application has set a status other than [`Status::Up`], or the instance is disabled or has weight 0.
    #[error(
        "readiness check failed: the status is {} because {}",
        .status.as_str(),
        if *.is_disabled {
            "the instance is disabled or has weight 0; register it enabled and with a positive weight"
        } else {
            "the application set it; call `Running::set_status` with `Status::Up` when it can serve"
        }
    )]
    #[non_exhaustive]
    NotUp {
        /// The current status.
        status: Status,
        /// Whether the cause is that the instance is disabled or has weight 0.
        is_disabled: bool,
    },
    /// Some health checks have not passed for the first time yet.
    #[error("readiness check failed: waiting for health checks: {}; retry after they pass", .checks.join(", "))]
    #[non_exhaustive]
    ChecksPending {
        /// The names of the checks.
        checks: Vec<String>,
    },
    /// Some health checks are failing. Their errors can contain secrets, so they appear only in the log.
    #[error("readiness check failed: failing health checks: {}; see the instance's log", .checks.join(", "))]
    #[non_exhaustive]
    ChecksFailing {
        /// The names of the checks.
        checks: Vec<String>,
    },
}

impl Health {
    pub(super) fn new(client: &Client, state: SharedState) -> Self {
        Self { client: client.unowned(), state }
    }

    /// Checks whether the service is ready: it has registered or [started offline](super::App::ready_offline_after),
    /// and its [status](super::Running::status) is up.
    ///
    /// # Errors
    /// Returns the reason why the service is not ready.
    pub fn check(&self) -> Result<(), NotReady> {
        self.state.read(|state| state.readiness())
    }

    /// Returns the response to an HTTP readiness probe: 200, or 503 with the reason. An axum handler can return it as is.
    #[must_use]
    pub fn response(&self) -> (StatusCode, String) {
        match self.check() {
            Ok(()) if self.state.read(|state| state.was_registered) => (StatusCode::OK, "ready".into()),
            Ok(()) => (StatusCode::OK, "ready, but stale: started without the ensemble and not registered yet".into()),
            Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, reason.to_string()),
        }
    }

    /// Returns the response to an HTTP liveness probe, which names the [tasks](task) that are not healthy.
    ///
    /// It is 503 if a task is blocked or has stopped permanently, or if the client was closed before the shutdown. It stays
    /// 200 while a task keeps failing or is denied a permission, or the ensemble is unavailable, because restarting the
    /// process would rarely help.
    ///
    /// ```
    /// # fn example(app: &quorate_recipes::app::Running) -> axum::Router {
    /// let health = app.health();
    /// axum::Router::new().route("/livez", axum::routing::get(move || std::future::ready(health.liveness())))
    /// # }
    /// ```
    #[must_use]
    pub fn liveness(&self) -> (StatusCode, String) {
        if self.client.shutdown_token().is_cancelled() && !self.state.read(|state| state.is_shutting_down) {
            return (StatusCode::SERVICE_UNAVAILABLE, "liveness check failed: the client has been closed".into());
        }
        let all = task::statuses(&self.client);
        let is_listed =
            |task: &&TaskStatus| !task.state.is_healthy() && !all.iter().any(|recipe| task.was_stopped_by(recipe));
        let tasks: Vec<_> = all.iter().filter(is_listed).collect();
        let list = tasks.iter().map(|task| format!("{} task {} is {}", task.kind.name(), task.name, task.state.name()));
        let list = list.collect::<Vec<_>>().join(", ");
        if tasks.is_empty() {
            (StatusCode::OK, "live".into())
        } else if tasks.iter().any(|task| task.state.needs_restart()) {
            (StatusCode::SERVICE_UNAVAILABLE, format!("liveness check failed: {list}; see the instance's log"))
        } else {
            (StatusCode::OK, format!("live, but {list}; see the instance's log"))
        }
    }

    /// Waits until the service is ready. Never completes if the service starts to shut down first.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn ready(&self) {
        self.state.wait_until(|state| state.readiness().is_ok()).await;
    }

    /// Waits until the service is not ready.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn not_ready(&self) {
        self.state.wait_until(|state| state.readiness().is_err()).await;
    }

    /// Logs every change of readiness after the registration.
    pub(super) async fn log_changes(&self) -> Infallible {
        self.state.wait_until(|state| state.was_registered || state.started_offline).await;
        loop {
            let (id, readiness) = self.state.read(|state| (state.id.clone(), state.readiness()));
            match &readiness {
                Ok(()) => tracing::info!(id, "instance is ready"),
                Err(reason @ (NotReady::Overridden { .. } | NotReady::ChecksFailing { .. })) => {
                    tracing::warn!(id, %reason, "instance is not ready");
                }
                Err(reason) => tracing::info!(id, %reason, "instance is not ready"),
            }
            self.state.wait_until(|state| state.readiness() != readiness).await;
        }
    }
}
