//! Records what a request has done with roles and locks, so that its server can tell whether it may be sent again.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::discovery::Target;

tokio::task_local! {
    static CURRENT: RequestRecord;
}

/// The record of one request. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct RequestRecord(Arc<Mutex<Events>>);

#[derive(Debug, Default)]
struct Events {
    refused: Option<Target>,
    has_worked: bool,
}

impl RequestRecord {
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

    pub(crate) fn add_refusal(&self, role: Target) {
        self.0.lock().refused = Some(role);
    }

    pub(crate) fn add_work(&self) {
        self.0.lock().has_worked = true;
    }
}
