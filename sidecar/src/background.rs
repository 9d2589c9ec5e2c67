//! The background runtime, on which a server runs the tasks whose cost grows with the data.
//!
//! The runtime on which a server was started runs Raft and the sessions, so one long poll or a long queue of tasks
//! there delays every heartbeat. Reports, views and searches run here instead, and may compute for seconds.
//!
//! A task on this runtime must not hold a lock that the serving runtime takes, such as the replica's, for a time that
//! grows with the data. Nothing that renews a lease may wait for such a task.

use std::io;

use tokio::runtime::{Builder, Handle, Runtime};

/// A runtime that cancels its tasks when it is dropped, without waiting for them.
#[derive(Debug)]
pub(crate) struct OwnedRuntime(Option<Runtime>);

/// Starts the background runtime, with as many threads as the current one has.
pub(crate) fn start() -> io::Result<OwnedRuntime> {
    let threads = Handle::current().metrics().num_workers();
    OwnedRuntime::build(Builder::new_multi_thread().worker_threads(threads).thread_name("quorate-bg").enable_all())
}

impl OwnedRuntime {
    pub(crate) fn build(builder: &mut Builder) -> io::Result<Self> {
        Ok(Self(Some(builder.build()?)))
    }

    pub(crate) fn handle(&self) -> &Handle {
        self.0.as_ref().expect("only `drop` takes the runtime").handle()
    }
}

impl Drop for OwnedRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            // A blocking shutdown would panic if this is dropped in an async task.
            runtime.shutdown_background();
        }
    }
}
