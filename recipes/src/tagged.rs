//! Entries that the next process of their session can find and continue. This is not a stable API.
//!
//! The gateway acquires on behalf of many callers in one session. It tags each entry with the caller's ID, so the nodes
//! alone record who holds and who waits.

use quorate::Client;

use crate::{
    LockGuard, Result,
    lock::Lock,
    queue::{Found, HolderInfo, Label, Listeners, Tag, WaitEvent, WaitQueue},
};

/// Returns a request for the mutex at `path`.
pub fn lock(client: &Client, path: &str, tag: Tag, holder: HolderInfo) -> Result<Lock> {
    let queue = WaitQueue::new(client, path, Label::LOCK, "lock")?.tagged(tag, None);
    Ok(Lock::in_queue(&queue, "lock").data(holder))
}

/// Returns a request for the leadership at `path`. The node's data is `id`, so `holder` is stored in its name.
pub fn lead(client: &Client, path: &str, tag: Tag, id: &str, holder: Option<&HolderInfo>) -> Result<Lock> {
    let queue = WaitQueue::new(client, path, Label::LATCH, "leader")?.tagged(tag, holder).with_id(id.to_owned().into());
    Ok(Lock::in_queue(&queue, "leader").data(id.to_owned()))
}

impl Found {
    /// Returns the guard of an entry that is not [waiting](Found::is_waiting).
    pub fn hold(self) -> LockGuard {
        LockGuard::new(self.into_hold())
    }

    /// Waits until the entry is granted. Fails with [`Error::Lost`](crate::Error::Lost) instead of joining the queue
    /// again. Dropping the future deletes the nodes.
    pub async fn wait(self, on_event: impl FnMut(WaitEvent) + Send + 'static) -> Result<LockGuard> {
        let mut listeners = Listeners::default();
        listeners.callbacks.push(Box::new(on_event));
        self.until_granted(listeners).await.map(LockGuard::new)
    }
}
