//! Spawns the task that monitors something only if that lasts.
//!
//! Most locks are released within milliseconds, and a task would cost more than the lock. One task per client and delay
//! starts all that are still needed after that delay, or as soon as the client starts closing.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Weak},
    time::Duration,
};

use futures_util::FutureExt as _;
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio_util::task::AbortOnDropHandle;

use super::core::Core;

/// A task that may not have been spawned yet. Dropping this prevents or aborts it.
#[must_use]
pub struct Deferred {
    _state: Arc<dyn Startable>,
}

impl Deferred {
    /// The usual limit of the time before a task starts. A hold notices no eviction before then.
    pub(crate) const DELAY: Duration = Duration::from_millis(10);
}

/// The tasks of one client that have not been spawned yet, by their delay.
#[derive(Debug, Default)]
pub(crate) struct DeferredTasks(Mutex<BTreeMap<Duration, Vec<Weak<dyn Startable>>>>);

trait Startable: Send + Sync {
    fn start(&self);
}

struct TaskState<F> {
    spawn: Option<F>,
    task: Option<AbortOnDropHandle<()>>,
}

impl<F: FnOnce() -> JoinHandle<()> + Send> Startable for Mutex<TaskState<F>> {
    fn start(&self) {
        let mut state = self.lock();
        if let Some(spawn) = state.spawn.take() {
            state.task = Some(AbortOnDropHandle::new(spawn()));
        }
    }
}

impl Core {
    pub(crate) fn defer(
        self: &Arc<Self>,
        delay: Duration,
        spawn: impl FnOnce() -> JoinHandle<()> + Send + 'static,
    ) -> Deferred {
        let state: Arc<dyn Startable> = Arc::new(Mutex::new(TaskState { spawn: Some(spawn), task: None }));
        self.enqueue(delay, Arc::downgrade(&state));
        Deferred { _state: state }
    }

    fn enqueue(self: &Arc<Self>, delay: Duration, task: Weak<dyn Startable>) {
        let mut by_delay = self.deferred.0.lock();
        let waiting = by_delay.entry(delay).or_default();
        waiting.push(task);
        if waiting.len() > 1 {
            return;
        }
        drop(by_delay);
        let core = self.clone();
        let start_all = async move {
            core.shutdown.run_until_cancelled(tokio::time::sleep(delay)).await;
            let tasks = core.deferred.0.lock().remove(&delay).unwrap_or_default();
            for task in tasks.iter().filter_map(Weak::upgrade) {
                task.start();
            }
        };
        // On the runtime that the application cannot block. Closing the client waits for the tasks that this starts.
        self.tasks.spawn_on(start_all.boxed(), self.runtime.shared());
    }
}

impl fmt::Debug for Deferred {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Deferred").finish_non_exhaustive()
    }
}
