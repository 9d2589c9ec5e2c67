//! The runtime that keeps the sessions of a process: threads of this crate's own.
//!
//! A session lives by its heartbeats, so these depend on nothing of the application: not on whether its runtime is
//! busy, has ended, has timers or has its time paused, nor on whether there is one.
//!
//! Each thread is a runtime by itself: threads of one runtime wake each other for every call, which costs more than the
//! call. The first starts with the first client, clients take turns on them, and they never end.

use std::{
    future::{Future, poll_fn},
    sync::{
        LazyLock,
        atomic::{AtomicUsize, Ordering},
    },
    thread::available_parallelism,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    runtime::{Builder, Handle, Runtime},
    task::{JoinHandle, block_in_place},
    time::{Sleep, Timeout},
};
use tokio_util::{context::TokioContext, task::TaskTracker};

use super::courier::Courier;
use crate::error::{Error, Result};

/// One thread serves a few hundred thousand calls a second.
const THREADS_MAX: usize = 4;

/// Asked once, for the answer is read from files.
static THREADS: LazyLock<usize> = LazyLock::new(|| available_parallelism().map_or(1, usize::from).min(THREADS_MAX));

static SHARED: Mutex<Vec<Shared>> = Mutex::new(Vec::new());

#[derive(Clone, Copy)]
struct Shared {
    process: u32,
    runtime: &'static Runtime,
    courier: &'static Courier,
}

/// The runtime for a client that is the n-th of this process; started if it is not there yet.
fn shared(client: usize) -> Result<Shared> {
    let mut shared = SHARED.lock();
    let process = std::process::id();
    // A process that was forked has the memory of its parent and none of its threads.
    shared.retain(|shared| shared.process == process);
    if let Some(shared) = shared.get(client % *THREADS) {
        return Ok(*shared);
    }
    let started = Builder::new_multi_thread().worker_threads(1).thread_name("quorate-client").enable_all().build();
    match (started, shared.first()) {
        (Ok(runtime), _) => {
            let courier = Courier::start(runtime.handle());
            let started = Shared { process, runtime: Box::leak(Box::new(runtime)), courier };
            shared.push(started);
            Ok(started)
        }
        (Err(_), Some(first)) => Ok(*first),
        (Err(error), None) => {
            Err(Error::Config { message: format!("no threads can be started for sessions: {error}") })
        }
    }
}

/// Whether it is one of those that clients share.
fn is_shared(runtime: &Handle) -> bool {
    SHARED.lock().iter().any(|shared| shared.runtime.handle().id() == runtime.id())
}

/// A future of this crate that needs timers and sockets, for the application to poll, whatever its runtime has.
pub(crate) async fn within_shared<F: Future>(future: F) -> F::Output {
    match shared(0) {
        Ok(shared) => TokioContext::new(future, shared.runtime.handle().clone()).await,
        // Without threads of our own there is the runtime around the call, if that has what it takes.
        Err(_) => future.await,
    }
}

/// Where the work of one client is done.
///
/// Its timers are for futures that the application polls: they go on whatever polls them, a runtime without timers, one
/// with its time paused, or none at all.
#[derive(Debug)]
pub(crate) struct ClientRuntime {
    shared: Handle,
    courier: &'static Courier,
    /// The one that the user wants in its place.
    named: Option<Handle>,
    process: u32,
}

impl ClientRuntime {
    pub(crate) fn new(named: Option<Handle>) -> Result<Self> {
        static CLIENTS: AtomicUsize = AtomicUsize::new(0);
        let Shared { runtime, courier, process } = shared(CLIENTS.fetch_add(1, Ordering::Relaxed))?;
        Ok(Self { shared: runtime.handle().clone(), courier, named, process })
    }

    /// Where sessions are kept when nobody says otherwise.
    pub(crate) fn shared(&self) -> &Handle {
        &self.shared
    }

    /// Where this client's session is kept.
    pub(crate) fn own(&self) -> &Handle {
        self.named.as_ref().unwrap_or(&self.shared)
    }

    /// What carries wake-ups to and from the thread that keeps the session, if that is one of this crate.
    pub(crate) fn courier(&self) -> Option<&'static Courier> {
        self.named.is_none().then_some(self.courier)
    }

    pub(crate) fn is_named(&self) -> bool {
        self.named.is_some()
    }

    /// Whether this thread may wait for what the client does: not if it is one that keeps sessions, or if those stayed
    /// behind in the process that this one was forked from.
    pub(crate) fn may_wait(&self) -> bool {
        let is_ours = |here: Handle| is_shared(&here) || here.id() == self.own().id();
        // First: a thread that stayed behind may have held the lock.
        std::process::id() == self.process && !Handle::try_current().is_ok_and(is_ours)
    }

    /// Runs a task of the application: on the runtime that the user has named, or the one around the call. Where there
    /// is none it runs here, and however long a poll of it takes, another thread takes over meanwhile.
    pub(crate) fn spawn_foreign<T: Send + 'static>(
        &self,
        tasks: &TaskTracker,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        let around = || Handle::try_current().ok().filter(|around| !is_shared(around));
        if let Some(runtime) = self.named.clone().or_else(around) {
            return tasks.spawn_on(task, &runtime);
        }
        let mut task = Box::pin(task);
        tasks.spawn_on(poll_fn(move |cx| block_in_place(|| task.as_mut().poll(cx))), &self.shared)
    }

    pub(crate) fn sleep(&self, time: Duration) -> Sleep {
        self.inside(|| tokio::time::sleep(time))
    }

    pub(crate) fn timeout<F: Future>(&self, within: Duration, future: F) -> Timeout<F> {
        self.inside(|| tokio::time::timeout(within, future))
    }

    /// Runs what asks tokio for the time.
    pub(crate) fn inside<T>(&self, work: impl FnOnce() -> T) -> T {
        let _inside = self.shared.enter();
        work()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn no_thread_that_keeps_sessions_waits_for_another() {
        let clients: Vec<_> = (0..=THREADS_MAX).map(|_| ClientRuntime::new(None).unwrap()).collect();

        assert!(clients[0].may_wait());
        for keeper in &clients {
            let others = clients.iter().map(|client| ClientRuntime {
                shared: client.shared.clone(),
                courier: client.courier,
                named: None,
                process: client.process,
            });
            let others: Vec<_> = others.collect();
            let may_wait = keeper.shared().spawn(async move { others.iter().any(ClientRuntime::may_wait) });
            assert!(!may_wait.await.unwrap());
        }
    }
}
