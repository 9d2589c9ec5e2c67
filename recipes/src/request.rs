//! Records what a request has done with roles and locks, so that its server can decide whether it may be sent again.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use parking_lot::Mutex;

use crate::discovery::Target;

tokio::task_local! {
    static CURRENT: RequestRecord;
}

/// Counts the work that has started in tasks without a record, such as those that a handler spawns.
static UNRECORDED_WORK: AtomicU64 = AtomicU64::new(0);

/// The record of one request. Clones share it.
#[derive(Clone, Debug)]
pub struct RequestRecord(Arc<Mutex<Events>>);

#[derive(Debug)]
struct Events {
    unrecorded_before: u64,
    refused: Option<Target>,
    has_worked: bool,
    is_interrupted: bool,
}

impl RequestRecord {
    /// Creates the record of a request that starts now.
    pub fn start() -> Self {
        let events = Events {
            unrecorded_before: UNRECORDED_WORK.load(Relaxed),
            refused: None,
            has_worked: false,
            is_interrupted: false,
        };
        Self(Arc::new(Mutex::new(events)))
    }

    /// Returns the record of the request that the current task handles.
    pub fn current() -> Option<Self> {
        CURRENT.try_with(Self::clone).ok()
    }

    /// Runs a handler with this record.
    pub fn scope<F: Future>(&self, handler: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(self.clone(), handler)
    }

    /// Returns the last role that the request has required in vain.
    pub fn refused(&self) -> Option<Target> {
        self.0.lock().refused.clone()
    }

    /// Whether the request has acquired a lock, or has started work under a role.
    pub fn has_worked(&self) -> bool {
        self.0.lock().has_worked
    }

    /// Whether any task without a record has done so since the request started.
    pub fn may_have_worked_elsewhere(&self) -> bool {
        self.0.lock().unrecorded_before != UNRECORDED_WORK.load(Relaxed)
    }

    /// Whether work of the request under a lock or a role was interrupted.
    pub fn is_interrupted(&self) -> bool {
        self.0.lock().is_interrupted
    }

    pub(crate) fn add_interruption(record: Option<&Self>) {
        if let Some(record) = record {
            record.0.lock().is_interrupted = true;
        }
    }

    pub(crate) fn add_refusal(&self, role: Target) {
        self.0.lock().refused = Some(role);
    }

    pub(crate) fn add_work(record: Option<&Self>) {
        match record {
            Some(record) => record.0.lock().has_worked = true,
            None => _ = UNRECORDED_WORK.fetch_add(1, Relaxed),
        }
    }
}
