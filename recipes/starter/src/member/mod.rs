//! A member of the ensemble inside the service.
//!
//! It has its own threads, so that it does not depend on the application's runtime. It starts before the client connects
//! and stops after the shutdown hooks. A fatal error exits the process as it does in `quorate serve`, because a replica
//! without its member would look healthy while the ensemble has lost a vote.

mod health;
mod init;
mod plan;
mod retry;
mod sharing;

use std::{num::NonZero, process, sync::Arc, thread, time::Duration};

use parking_lot::Mutex;
use quorate_recipes::CancellationToken;
use quorate_sidecar::{
    MemberId, Running, ServerError, Settings, Sidecar,
    internal::{Monitor, error_chain},
    raise_open_files,
};
use tempfile::TempDir;
use tokio::{runtime, time::timeout};
use tokio_util::sync::DropGuard;

use self::plan::Plan;
pub(crate) use self::{health::Health, init::initialize_if_requested, retry::restart_process};
use crate::{
    Error, Result,
    settings::{LocalSettings, client::Endpoints},
    telemetry::report_failure,
};

/// As in `quorate serve`.
const QUARANTINES_MAX: u32 = 3;
/// How often a member that is not ready yet logs why.
const WAIT_LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The file with which the server marks the data directory of a removed member.
const REMOVED_MARKER: &str = "removed";

/// Owns the member's thread. Dropping it shuts the member down in the background.
pub(crate) struct Member {
    id: MemberId,
    is_dev: bool,
    health: Health,
    settled: CancellationToken,
    failure: Arc<Mutex<Option<Error>>>,
    stopped: CancellationToken,
    stop: DropGuard,
}

/// The state of the member's thread.
struct Supervisor {
    settings: Settings,
    /// What the operator has to do if the member does not become ready.
    next_step: String,
    /// Whether only the data directory makes this replica a member. The service then starts only after a removal.
    is_unlisted: bool,
    health: Health,
    /// Cancelled when the client can connect, or when `failure` is set.
    settled: CancellationToken,
    /// Why the development mode cannot start.
    failure: Arc<Mutex<Option<Error>>>,
    stop: CancellationToken,
}

impl Member {
    /// Starts the member if the settings ask for one. Also returns the endpoints that they imply.
    pub(crate) fn start(local: &LocalSettings) -> Result<(Option<Self>, Endpoints)> {
        let mut scratch = None;
        let create_scratch = || Some(scratch.insert(TempDir::with_prefix("quorate-").ok()?).path().to_owned());
        let Plan { settings, endpoints, next_step, is_unlisted } = plan::read(local, create_scratch)?;
        let Some(settings) = settings else { return Ok((None, endpoints)) };
        raise_open_files();
        let stop = CancellationToken::new();
        let member = Self {
            id: settings.id,
            is_dev: settings.ensemble.is_development,
            health: Health::default(),
            failure: Arc::default(),
            settled: CancellationToken::new(),
            stopped: CancellationToken::new(),
            stop: stop.clone().drop_guard(),
        };
        let supervisor = Supervisor {
            settings,
            next_step,
            is_unlisted,
            failure: member.failure.clone(),
            health: member.health(),
            settled: member.settled.clone(),
            stop,
        };
        let stopped = member.stopped.clone().drop_guard();
        thread::Builder::new().name("quorate-member".into()).spawn(move || {
            supervisor.run_or_exit();
            drop((scratch, stopped));
        })?;
        Ok((Some(member), endpoints))
    }

    pub(crate) fn health(&self) -> Health {
        self.health.clone()
    }

    /// Waits until the member has caught up, or until it is known that this replica is only a client.
    pub(crate) async fn settled(&self) -> Result<()> {
        self.settled.cancelled().await;
        self.failure.lock().take().map_or(Ok(()), Err)
    }

    /// Whether a real ensemble relies on this process.
    pub(crate) fn is_in_production(&self) -> bool {
        !self.is_dev && !self.stopped.is_cancelled()
    }

    /// Hands over leadership, and waits until the member has shut down.
    pub(crate) async fn stop(self) {
        drop(self.stop);
        self.stopped.cancelled().await;
    }
}

impl Supervisor {
    fn run_or_exit(self) {
        // As in `quorate serve`, a second thread pays off only if it does not compete for a core.
        let mut builder = match thread::available_parallelism().map_or(1, NonZero::get) {
            ..8 => runtime::Builder::new_current_thread(),
            _ => runtime::Builder::new_multi_thread(),
        };
        let (message, code) = match builder.worker_threads(2).thread_name("quorate-member").enable_all().build() {
            Err(error) => (format!("cannot start its runtime: {error}"), 1),
            Ok(runtime) => {
                match std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| runtime.block_on(self.run()))) {
                    Ok(Ok(())) => return runtime.shutdown_background(),
                    Ok(Err(error)) if self.is_dev() && !self.settled.is_cancelled() => {
                        *self.failure.lock() = Some(error);
                        self.settled.cancel();
                        return runtime.shutdown_background();
                    }
                    Ok(Err(error)) => (error_chain(&*error), exit_code(&error)),
                    Err(_) => ("it panicked".into(), 101),
                }
            }
        };
        report_failure(&format!("exiting after a fatal error of the embedded member: {message}"));
        process::exit(code);
    }

    fn is_dev(&self) -> bool {
        self.settings.ensemble.is_development
    }

    async fn run(&self) -> Result<()> {
        if !self.is_dev() {
            return Ok(self.run_in_production().await?);
        }
        match self.stop.run_until_cancelled(sharing::start(&self.settings, &self.settled)).await {
            Some(started) => Ok(self.serve(started?).await?),
            None => Ok(()),
        }
    }

    /// Starts the member again after its data was quarantined.
    async fn run_in_production(&self) -> Result<(), ServerError> {
        let mut quarantines = 0;
        while let Some(started) = self.stop.run_until_cancelled(Sidecar::start(self.settings.clone())).await {
            let result = match started {
                Ok(running) => self.serve(running).await,
                Err(error) => Err(error),
            };
            match result {
                Ok(()) => break,
                Err(error) if self.is_removal(&error) => {
                    tracing::warn!(
                        "the embedded member was removed from the ensemble; running as a client (to make it a member again, \
                         run `quorate member add` and restart it with an empty data directory)"
                    );
                    self.settled.cancel();
                    break;
                }
                Err(error @ ServerError::Damaged(_)) if quarantines < QUARANTINES_MAX => {
                    quarantines += 1;
                    let reason = error.quarantine_reason();
                    let moved = self.stop.run_until_cancelled(Sidecar::quarantine(&self.settings, &reason)).await;
                    if moved.transpose()? == Some(false) {
                        return Err(error);
                    }
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// After a restart, the server reports a removal as damage. A quarantine would then erase the marker, and the
    /// service would wait forever for its member to be added again.
    fn is_removal(&self, error: &ServerError) -> bool {
        matches!(error, ServerError::Removed(_)) || self.settings.storage.data_dir.join(REMOVED_MARKER).exists()
    }

    async fn serve(&self, running: Running) -> Result<(), ServerError> {
        self.health.set(Some(Monitor::of(&running)));
        let serve = async {
            self.settle(&running).await;
            std::future::pending().await
        };
        let failure = tokio::select! {
            biased;
            () = self.stop.cancelled() => None,
            error = running.fatal_error() => Some(error),
            never = serve => never,
        };
        self.health.set(None);
        match &failure {
            None if !self.is_dev() => running.shutdown().await,
            Some(ServerError::Removed(_)) => running.shutdown_removed().await,
            None | Some(ServerError::Damaged(_)) => running.shutdown_with_all().await,
            // Further responses could be wrong.
            Some(_) => {}
        }
        failure.map_or(Ok(()), Err)
    }

    /// Lets the service start once the member is ready.
    async fn settle(&self, running: &Running) {
        let member = self.settings.id.0;
        let next_step = &self.next_step;
        if self.is_unlisted {
            return report_failure(next_step);
        }
        tracing::info!(
            member,
            "embedded member is waiting for a quorum, or catching up; if this persists, {next_step}"
        );
        while timeout(WAIT_LOG_INTERVAL, running.ready()).await.is_err() {
            tracing::warn!(member, "embedded member is not ready, so the service has not started; {next_step}");
        }
        tracing::info!(member, "embedded member is ready");
        self.settled.cancel();
    }
}

/// As in `quorate serve`.
fn exit_code(error: &Error) -> i32 {
    match error.downcast_ref() {
        Some(ServerError::Damaged(_)) => 10,
        Some(ServerError::Credentials(_)) => 2,
        _ => 1,
    }
}
