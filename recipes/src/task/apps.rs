//! The running [`App`](crate::App)s of a client, and the work that requests have started on each runtime.
//!
//! Work runs on the runtime of its caller. A server such as actix-web drops the runtimes of its workers when it stops, so
//! an `App` first waits for their work. Work that starts from then on runs on the client's threads instead, which the
//! application can neither drop nor block.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use quorate::{Client, internal::timer_runtime};
use tokio::runtime::{self, Handle};
use tokio_util::task::{TaskTracker, task_tracker::TaskTrackerToken};

/// The `App`s that use one client.
#[derive(Debug, Default)]
pub(crate) struct Apps(Mutex<Vec<Weak<AppWork>>>);

/// The work that one `App` waits for. Dropping this removes the `App` from its list.
#[derive(Debug)]
pub(crate) struct AppWork {
    runtime: runtime::Id,
    /// The work on the runtime of `App::run`.
    pub(crate) own: TaskTracker,
    /// The work of callers on other runtimes. It is closed when the server is about to stop.
    pub(crate) of_workers: TaskTracker,
}

/// Makes every `App` wait for one piece of work, until this is dropped.
#[derive(Debug, Default)]
pub(crate) struct TrackedWork {
    tokens: Vec<TaskTrackerToken>,
    is_runtime_stopping: bool,
}

impl Apps {
    /// Adds an `App` that runs on the current runtime.
    pub(crate) fn add(&self) -> Arc<AppWork> {
        let runtime = Handle::current().id();
        let app = Arc::new(AppWork { runtime, own: TaskTracker::new(), of_workers: TaskTracker::new() });
        self.0.lock().push(Arc::downgrade(&app));
        app
    }

    /// Removes an `App`, and returns whether it was the last one.
    pub(crate) fn remove(&self, app: &Arc<AppWork>) -> bool {
        let mut apps = self.0.lock();
        apps.retain(|other| other.upgrade().is_some_and(|other| !Arc::ptr_eq(&other, app)));
        apps.is_empty()
    }

    /// Tracks work that starts on the current runtime.
    pub(crate) fn track(&self) -> TrackedWork {
        let mut work = TrackedWork::default();
        for app in self.0.lock().iter().filter_map(Weak::upgrade) {
            if Handle::try_current().is_ok_and(|current| current.id() != app.runtime) {
                work.tokens.push(app.of_workers.token());
                work.is_runtime_stopping |= app.of_workers.is_closed();
            } else {
                work.tokens.push(app.own.token());
            }
        }
        work
    }

    /// Tracks work, and calls `spawn` in the context of the runtime on which [`Client::spawn`] should start it.
    pub(crate) fn spawn<T>(&self, client: &Client, spawn: impl FnOnce(TrackedWork) -> T) -> T {
        let work = self.track();
        let _moved = work.is_runtime_stopping.then(|| timer_runtime(client).enter());
        spawn(work)
    }
}
