//! The client process that faults can hit. All other clients run on host 0.

use anyhow::{Context, Result};
use quorate_integration::{eventually::SOON, work::Owners};
use tokio::{runtime, sync::mpsc, time::timeout};

use crate::machine::{self, End, Host, Process};

/// A process that runs the [`Owners`] and is restarted after it was killed.
pub(crate) struct Clients {
    host: Host,
    owners: Owners,
    process: Option<Process>,
    result_sender: mpsc::Sender<Result<()>>,
    result: mpsc::Receiver<Result<()>>,
}

impl Clients {
    /// Starts the process. Another client must already exist: the first one starts the SDK's shared threads, which must not be killed.
    pub(crate) fn start(host: Host, owners: Owners) -> Self {
        // Only the first result is kept.
        let (result_sender, result) = mpsc::channel(1);
        let mut clients = Self { host, owners, process: None, result_sender, result };
        clients.start_again();
        clients
    }

    /// Does nothing if the process is running.
    pub(crate) fn start_again(&mut self) {
        let owners = self.owners.clone();
        let result_sender = self.result_sender.clone();
        let program = move || {
            let runtime = runtime::Builder::new_current_thread().enable_all().build().expect("a runtime can be built");
            _ = result_sender.try_send(runtime.block_on(owners.run()));
            // A process that exits runs no destructors.
            std::mem::forget(runtime);
        };
        self.process.get_or_insert_with(|| machine::start(self.host, "clients", program));
    }

    /// Terminates the process without a shutdown, if it is running.
    pub(crate) fn end(&mut self, how: End) {
        if let Some(process) = self.process.take() {
            machine::end(process, how);
        }
    }

    /// Waits until the clients have stopped, and reports any violation.
    pub(crate) async fn finish(mut self) -> Result<()> {
        let result = timeout(SOON * 5, self.result.recv()).await.ok().flatten();
        result.context("the clients did not stop")?
    }
}
