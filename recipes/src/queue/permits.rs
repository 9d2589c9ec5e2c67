//! Acquires the permits of a semaphore, in the layout of Curator's `InterProcessSemaphoreV2`.
//!
//! Each permit is a node below `leases`. A contender creates all of its permits in one transaction, and holds them once
//! they are within the limit. That alone is safe. A contender that has to wait first queues for the mutex at `locks`,
//! so that only one at a time watches `leases`, and keeps that mutex until its permits are granted.

use bytes::Bytes;
use futures_util::future::try_join;
use quorate::{Client, LostReason};

use super::{
    Entry, Label, Listeners, OwnedHold, WaitEvent, WaitMode, WaitQueue, entry::Request, own_node::NodeState,
    wait::Outcome,
};
use crate::{Result, paths, retry::retry_through_outages};

/// The two queues of a semaphore.
#[derive(Debug, Clone)]
pub(crate) struct Permits {
    /// The contenders that are waiting.
    pub(crate) waiters: WaitQueue,
    /// The permits that are held, followed by those that the first waiter is waiting for.
    pub(crate) leases: WaitQueue,
}

impl Permits {
    pub(crate) const WAITERS: &str = "locks";
    pub(crate) const LEASES: &str = "leases";

    pub(crate) fn new(client: &Client, path: &str) -> Result<Self> {
        paths::validate(client, path)?;
        let queue = |name, label| WaitQueue::new(client, paths::join(path, name), label, "semaphore");
        Ok(Self { waiters: queue(Self::WAITERS, Label::LOCK)?, leases: queue(Self::LEASES, Label::LEASE)? })
    }

    /// Like [`acquire`](super::acquire), for `count` of `limit` permits.
    pub(crate) async fn acquire(
        &self,
        (count, limit): (usize, usize),
        data: Bytes,
        mode: WaitMode,
        listeners: &mut Listeners,
    ) -> Result<Option<OwnedHold>> {
        let request = Request { count, limit: Some(limit), ..Request::new(data) };
        let entry = async {
            let free = || self.take_if_free(&request);
            match mode {
                WaitMode::Once => free().await,
                WaitMode::UntilGranted => match retry_through_outages(self.leases.client(), free).await? {
                    Some(entry) => Ok(Some(entry)),
                    None => self.wait(&request, listeners).await.map(Some),
                },
            }
        };
        self.leases.grant(entry).await
    }

    /// Takes the permits without queueing, if they are free and that leaves one for each waiter.
    async fn take_if_free(&self, request: &Request) -> Result<Option<Entry>> {
        // In this order, a waiter that is granted between the two reads is counted at least once.
        let (waiters, leases) = try_join(self.waiters.linearizable_names(), self.leases.linearizable_names()).await?;
        if Some(leases.len() + waiters.len() + request.count) > request.limit {
            return Ok(None);
        }
        self.leases.enter_if_free(request).await
    }

    async fn wait(&self, request: &Request, listeners: &mut Listeners) -> Result<Entry> {
        let client = self.leases.client();
        loop {
            let mut waiter = self.waiters.wait_until_granted(&Request::new(request.data.clone()), listeners).await?;
            let Some(mut entry) = retry_through_outages(client, || self.leases.enter(request)).await? else { continue };
            let evicted = async {
                while waiter.own.next(client, &waiter.nodes).await != NodeState::Deleted {}
                LostReason::NodeDeleted
            };
            let outcome: Outcome = tokio::select! {
                biased;
                outcome = self.leases.wait_with(&mut entry, listeners) => outcome?,
                reason = evicted => Err(reason),
            };
            if outcome.is_ok() {
                waiter.leave(client).await;
            }
            // Leaving the queue can outlast the session.
            match outcome.err().or_else(|| entry.session.lost_reason()) {
                None => return Ok(entry),
                Some(reason) => listeners.notify(WaitEvent::Requeued { reason }),
            }
        }
    }
}
