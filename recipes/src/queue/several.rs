//! Acquires several mutexes, with one round trip if they are free and the request may wait.
//!
//! The queues are sorted, and a request waits in one of them only while it holds all earlier ones and has left all later
//! ones. Requests that are polled therefore cannot deadlock, not even with clients that acquire in the same order one at a
//! time.
//!
//! A request first joins all queues, and leaves the later ones only when it is polled after the replies. Until then, it
//! keeps them, unless it is dropped or its deadline withdraws it.

use std::pin::pin;

use bytes::Bytes;
use futures_util::future::join_all;
use quorate::internal::shutdown;

use super::{Entry, Listeners, OwnedHold, WaitEvent, WaitMode, WaitQueue, acquire, any_lost, entry::Request};
use crate::Result;

/// Like [`acquire`], for all of `queues`, which are sorted by path and belong to one client.
pub(crate) async fn acquire_all(
    queues: &[WaitQueue],
    data: Bytes,
    mode: WaitMode,
    listeners: &mut Listeners,
) -> Result<Option<Vec<OwnedHold>>> {
    match mode {
        WaitMode::Once => try_all(queues, data).await,
        WaitMode::UntilGranted => wait_for_all(queues, &Request::new(data), listeners).await.map(Some),
    }
}

async fn wait_for_all(queues: &[WaitQueue], request: &Request, listeners: &mut Listeners) -> Result<Vec<OwnedHold>> {
    let mut holds = Vec::new();
    loop {
        // Only at the start. Joining the later queues after each busy one would take a quadratic number of writes.
        let waiting = if holds.is_empty() { join_together(queues, request, &mut holds).await? } else { None };
        let held: Vec<_> = holds.iter().map(|hold| hold.handle()).collect();
        let next = async {
            let Some(queue) = queues.get(held.len()) else { return Ok(None) };
            queue.grant(pin!(async { queue.wait_from(waiting, request, listeners).await.map(Some) })).await
        };
        let next = tokio::select! {
            biased;
            reason = any_lost(&held) => Err(reason),
            next = next => Ok(next?),
        };
        match next {
            Ok(Some(hold)) => holds.push(hold),
            Ok(None) => return Ok(holds),
            Err(reason) => {
                holds.clear();
                listeners.notify(WaitEvent::Requeued { reason });
            }
        }
    }
}

/// Joins all queues, and adds holds up to the first queue that is not free. Returns the entry in that one, which keeps
/// its position, and leaves the later ones.
async fn join_together(queues: &[WaitQueue], request: &Request, holds: &mut Vec<OwnedHold>) -> Result<Option<Entry>> {
    let client = queues[0].client();
    let began = client.clock().now();
    let joined = client.pipeline(join_all(queues.iter().map(|queue| queue.try_enter(request))));
    let joined = shutdown(client).run_until_cancelled(joined).await.ok_or(quorate::Error::Closed)?;
    for (queue, entry) in queues.iter().zip(joined) {
        match entry {
            Ok(Some(entry)) if entry.is_granted() => holds.push(queue.hold(entry, began)),
            Ok(entry) => return Ok(entry),
            // The caller joins this queue again, and then retries or returns the error.
            Err(_) => break,
        }
    }
    Ok(None)
}

/// Tries one mutex at a time. A request that took a mutex after a busy one could make the holder of the busy one fail too,
/// and neither would do the work.
async fn try_all(queues: &[WaitQueue], data: Bytes) -> Result<Option<Vec<OwnedHold>>> {
    let mut holds = Vec::new();
    for queue in queues {
        let Some(hold) = acquire(queue, data.clone(), WaitMode::Once, &mut Listeners::default()).await? else { break };
        holds.push(hold);
    }
    if holds.len() == queues.len() && holds.iter().all(|hold| hold.is_held()) {
        return Ok(Some(holds));
    }
    // Wait, so that the caller's next attempt does not find its own nodes. The janitor retries failures.
    join_all(holds.iter().map(|hold| hold.release())).await;
    Ok(None)
}
