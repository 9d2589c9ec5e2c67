//! Handles shutdown signals from the start of the process, because PID 1 ignores a signal that has no handler.
//!
//! A separate thread receives them, so that they also stop a process whose wiring or runtime is blocked.

use std::{future::pending, io, process, thread, time::Duration};

use quorate_recipes::{CancellationToken, internal};
use tokio::{
    runtime,
    sync::{oneshot, watch},
    time::timeout,
};

/// How long a service that is still starting may take to stop.
pub(crate) const STARTUP_LIMIT: Duration = Duration::from_secs(5);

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
            match runtime.and_then(|runtime| Ok((runtime.block_on(async { internal::Signals::listen() })?, runtime))) {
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

    /// Sets how long the shutdown may take. One that has begun has this time from now.
    pub(crate) fn set_limit(&self, limit: Duration) {
        self.limit.send_replace(limit);
    }
}

async fn handle(mut signals: internal::Signals, stop: CancellationToken, limit: watch::Receiver<Duration>) {
    let mut owner = limit.clone();
    let shutdown = async {
        signals.next().await;
        stop.cancel();
        tokio::select! {
            biased;
            () = signals.next() => tracing::warn!("received a second signal; exiting immediately"),
            limit = expire(limit) => {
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

/// Completes when the limit has passed without a change, and returns it.
async fn expire(mut limit: watch::Receiver<Duration>) -> Duration {
    loop {
        let current = *limit.borrow_and_update();
        match timeout(current, limit.changed()).await {
            Ok(Ok(())) => {}
            // The service has stopped.
            Ok(Err(_)) => return pending().await,
            Err(_) => return current,
        }
    }
}
