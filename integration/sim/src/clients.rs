//! The host of the clients that faults can hit. All other clients are on the host of the test.

use anyhow::{Context, Result};
use quorate_integration::{eventually::SOON, work::Owners};
use tokio::{runtime, sync::mpsc, time::timeout};

use crate::machine::{self, End, Host, Process};

/// A program with the [`Owners`], which is started again after it was killed.
pub(crate) struct Clients {
    host: Host,
    owners: Owners,
    process: Option<Process>,
    tell_end: mpsc::Sender<Result<()>>,
    ended: mpsc::Receiver<Result<()>>,
}

impl Clients {
    /// Starts them. Other clients must be there before: the first ones start threads that all share, and that must not die.
    pub(crate) fn start(host: Host, owners: Owners) -> Self {
        // Only the first end counts; later ones are dropped.
        let (tell_end, ended) = mpsc::channel(1);
        let mut clients = Self { host, owners, process: None, tell_end, ended };
        clients.start_again();
        clients
    }

    /// Does nothing if they run.
    pub(crate) fn start_again(&mut self) {
        let (owners, tell_end) = (self.owners.clone(), self.tell_end.clone());
        let program = move || {
            let runtime = runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            _ = tell_end.try_send(runtime.block_on(owners.run()));
            // Ending a process frees nothing.
            std::mem::forget(runtime);
        };
        self.process.get_or_insert_with(|| machine::start(self.host, "clients", program));
    }

    /// Ends them without a goodbye, if they run.
    pub(crate) fn end(&mut self, how: End) {
        if let Some(process) = self.process.take() {
            machine::end(process, how);
        }
    }

    /// Waits until they have ended with the work, or with a broken promise.
    pub(crate) async fn finish(mut self) -> Result<()> {
        let ended = timeout(SOON * 5, self.ended.recv()).await.ok().flatten();
        ended.context("they do not end")?
    }
}
