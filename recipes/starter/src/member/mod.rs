//! A member of the ensemble inside the service.
//!
//! It has its own threads, so that it does not depend on the application's runtime. It starts before the client connects
//! and stops after the shutdown hooks. A fatal error exits the process as it does in `quorate serve`, because a replica
//! without its member would look healthy while the ensemble has lost a vote.

mod health;
mod plan;

use std::{io::ErrorKind, net::TcpListener, num::NonZero, process, thread, time::Duration};

use quorate_recipes::CancellationToken;
use quorate_sidecar::{
    BindError, Running, ServerError, Settings, Sidecar,
    internal::{Monitor, error_chain},
    raise_open_files,
};
use tempfile::TempDir;
use tokio::{runtime, time::sleep};
use tokio_util::sync::DropGuard;

pub(crate) use self::health::Health;
use self::plan::Plan;
use crate::{
    Result,
    settings::{LocalSettings, client::Endpoints},
    telemetry::report_failure,
};

/// As in `quorate serve`.
const QUARANTINES_MAX: u32 = 3;
/// How often a replica in development mode checks whether the process with the member has exited.
const TAKEOVER_INTERVAL: Duration = Duration::from_millis(250);
/// The file with which the server marks the data directory of a removed member.
const REMOVED_MARKER: &str = "removed";

/// Owns the member's thread. Dropping it shuts the member down in the background.
pub(crate) struct Member {
    health: Health,
    settled: CancellationToken,
    stopped: CancellationToken,
    stop: DropGuard,
}

/// The state of the member's thread.
struct Supervisor {
    settings: Settings,
    is_dev: bool,
    health: Health,
    /// Cancelled when the client can connect.
    settled: CancellationToken,
    stop: CancellationToken,
}

impl Member {
    /// Starts the member if the settings ask for one. Also returns the endpoints that they imply.
    pub(crate) fn start(local: &LocalSettings) -> Result<(Option<Self>, Endpoints)> {
        let mut scratch = None;
        let create_scratch = || Some(scratch.insert(TempDir::with_prefix("quorate-").ok()?).path().to_owned());
        let Plan { settings, endpoints } = plan::read(local, create_scratch)?;
        let Some(settings) = settings else { return Ok((None, endpoints)) };
        raise_open_files();
        let stop = CancellationToken::new();
        let member = Self {
            health: Health::default(),
            settled: CancellationToken::new(),
            stopped: CancellationToken::new(),
            stop: stop.clone().drop_guard(),
        };
        let supervisor = Supervisor {
            settings,
            is_dev: local.is_dev()?,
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
    pub(crate) async fn settled(&self) {
        self.settled.cancelled().await;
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
                    Ok(Err(error @ ServerError::Damaged(_))) => (error_chain(&error), 10),
                    Ok(Err(error @ ServerError::Credentials(_))) => (error_chain(&error), 2),
                    Ok(Err(error)) => (error_chain(&error), 1),
                    Err(_) => ("it panicked".into(), 101),
                }
            }
        };
        report_failure(&format!("exiting after a fatal error of the embedded member: {message}"));
        process::exit(code);
    }

    /// Starts the member again after its data was quarantined, and in development mode when its ports have become free.
    async fn run(&self) -> Result<(), ServerError> {
        let mut quarantines = 0;
        while let Some(started) = self.stop.run_until_cancelled(Sidecar::start(self.settings.clone())).await {
            let result = match started {
                Ok(running) => self.serve(running).await,
                Err(error) => Err(error),
            };
            match result {
                Ok(()) => break,
                Err(ServerError::Bind(BindError::InUse { address, .. })) if self.is_dev => {
                    if !self.settled.is_cancelled() {
                        tracing::info!(%address, "another process has the member's port; connecting as a client");
                    }
                    self.settled.cancel();
                    self.stop.run_until_cancelled(wait_until_free(&address.to_string())).await;
                }
                Err(error) if self.is_removal(&error) => {
                    tracing::warn!("the embedded member was removed from the ensemble; running as a client");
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
        let member = self.settings.id.0;
        tracing::info!(member, "embedded member is waiting for a quorum, or catching up");
        let serve = async {
            running.ready().await;
            tracing::info!(member, "embedded member is ready");
            self.settled.cancel();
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
            None if !self.is_dev => running.shutdown().await,
            Some(ServerError::Removed(_)) => running.shutdown_removed().await,
            None | Some(ServerError::Damaged(_)) => running.shutdown_with_all().await,
            // Further responses could be wrong.
            Some(_) => {}
        }
        failure.map_or(Ok(()), Err)
    }
}

/// Polls the port, because each failed start of the server is logged.
async fn wait_until_free(address: &str) {
    loop {
        sleep(TAKEOVER_INTERVAL).await;
        if !TcpListener::bind(address).is_err_and(|error| error.kind() == ErrorKind::AddrInUse) {
            return;
        }
    }
}
