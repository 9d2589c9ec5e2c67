//! Where handshakes are worked out: threads of their own. Thousands of clients that come back at once cost seconds of
//! computing, which heartbeats must not wait for.

use std::{io, num::NonZero, thread};

use tokio::runtime::{Builder, Runtime};
use tokio_util::task::AbortOnDropHandle;

/// Threads for handshakes: one, and two on large machines.
#[derive(Debug)]
pub(crate) struct Handshakes(Option<Runtime>);

impl Handshakes {
    pub(crate) fn new() -> io::Result<Self> {
        let cores = thread::available_parallelism().map_or(1, NonZero::get);
        let threads = if cores < 8 { 1 } else { 2 };
        let runtime = Builder::new_multi_thread().worker_threads(threads).thread_name("quorate-tls").build()?;
        Ok(Self(Some(runtime)))
    }

    /// Works out a handshake there. Its socket stays with the runtime it was opened in.
    ///
    /// # Cancel safety
    /// Cancel safe: the handshake ends.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        handshake: impl Future<Output = T> + Send + 'static,
    ) -> io::Result<T> {
        let runtime = self.0.as_ref().expect("it is taken when this is dropped");
        AbortOnDropHandle::new(runtime.spawn(handshake)).await.map_err(io::Error::other)
    }
}

impl Drop for Handshakes {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            // It may be dropped by a task, which must not wait.
            runtime.shutdown_background();
        }
    }
}
