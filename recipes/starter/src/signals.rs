//! Handles shutdown signals from the start of the process, because PID 1 ignores a signal that has no handler.
//!
//! A separate thread receives them, so that they also stop a process whose wiring or runtime is blocked.

use std::{io, process, thread, time::Duration};

use quorate_recipes::{CancellationToken, app};
use tokio::{
    runtime,
    sync::{oneshot, watch},
    time::timeout,
};

/// How long a service that is still starting may take to stop.
const STARTUP_LIMIT: Duration = Duration::from_secs(5);

/// Owns the thread, which exits when this is dropped.
pub(crate) struct Signals {
    limit: watch::Sender<Duration>,
}

impl Signals {
    /// Cancels `stop` at the first signal. Exits the process at the second one, or if the shutdown exceeds its limit.
    pub(crate) async fn listen(stop: CancellationToken) -> io::Result<Self> {
        let (limit, current) = watch::channel(STARTUP_LIMIT);
        let (report, installed) = oneshot::channel();
        thread::Builder::new().name("quorate-signals".into()).spawn(move || {
            let runtime = runtime::Builder::new_current_thread().enable_all().build();
            match runtime.and_then(|runtime| Ok((runtime.block_on(async { app::Signals::listen() })?, runtime))) {
                Ok((signals, runtime)) => {
                    drop(report.send(Ok(())));
                    runtime.block_on(handle(signals, stop, current));
                }
                Err(error) => drop(report.send(Err(error))),
            }
        })?;
        installed.await.map_err(io::Error::other)??;
        Ok(Self { limit })
    }

    /// Sets how long the shutdown after a later signal may take.
    pub(crate) fn set_limit(&self, limit: Duration) {
        self.limit.send_replace(limit);
    }
}

async fn handle(mut signals: app::Signals, stop: CancellationToken, limit: watch::Receiver<Duration>) {
    let mut owner = limit.clone();
    let shutdown = async {
        signals.next().await;
        stop.cancel();
        let limit = *limit.borrow();
        match timeout(limit, signals.next()).await {
            Ok(()) => tracing::warn!("received a second signal; exiting immediately"),
            Err(_) => {
                tracing::error!(?limit, "timed out shutting down; exiting, so check for code that blocks its thread")
            }
        }
    };
    tokio::select! {
        biased;
        _ = owner.wait_for(|_| false) => {}
        () = shutdown => process::exit(1),
    }
}
