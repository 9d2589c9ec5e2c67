//! Waiting in the queue until the lock or leadership is granted.

use bytes::Bytes;
use futures_util::StreamExt;
use quorate::{ChildrenEvent, LostReason, SessionState, StateStream};

use super::{
    Entry, Hold, Label, Listeners, OwnedHold, WaitEvent, WaitMode, WaitQueue,
    own_node::{NodeState, OwnNode},
};
use crate::{Error, Result, retry::retry_through_outages, session::next_change};

/// Waits in the queue until granted. With [`WaitMode::Once`], returns `None` instead of waiting. Fails with
/// [`quorate::Error::Closed`] when the client starts closing.
///
/// Cancel safe: dropping the future leaves no node behind.
pub(crate) async fn acquire(
    queue: &WaitQueue,
    data: Bytes,
    mode: WaitMode,
    listeners: &mut Listeners,
) -> Result<Option<OwnedHold>> {
    let (client, began) = (queue.client(), queue.client().clock().now());
    let acquired = async {
        match mode {
            WaitMode::Once => acquire_once(queue, data).await,
            WaitMode::UntilGranted => acquire_waiting(queue, data, listeners).await.map(Some),
        }
    };
    let acquired = client.shutdown_token().run_until_cancelled(acquired).await;
    let acquired = acquired.unwrap_or_else(|| Err(quorate::Error::Closed.into()))?;
    if acquired.is_some() {
        let waited = client.clock().now().saturating_duration_since(began);
        client.metrics().observe("quorate.lock.wait.duration", waited, &[("recipe", queue.recipe())]);
    }
    Ok(acquired)
}

async fn acquire_waiting(queue: &WaitQueue, data: Bytes, listeners: &mut Listeners) -> Result<OwnedHold> {
    loop {
        // Each queue entry gets a new UUID in its name.
        let Some((entry, states)) = retry_through_outages(queue.client(), || queue.enter(data.clone())).await? else {
            continue;
        };
        match wait_with(queue, entry, states, listeners).await? {
            Outcome::Granted(hold) => return Ok(hold),
            Outcome::EntryLost(reason) => listeners.notify(WaitEvent::Requeued { reason }),
        }
    }
}

/// Checks the queue before joining it, so that a failed attempt does not disturb waiters.
async fn acquire_once(queue: &WaitQueue, data: Bytes) -> Result<Option<OwnedHold>> {
    if !queue.linearizable_names().await?.is_empty() {
        return Ok(None);
    }
    let Some((mut entry, states)) = queue.enter(data).await? else { return Ok(None) };
    let names = match entry.seen.take() {
        Some(names) => names,
        None => queue.names().await?,
    };
    let is_first = names.first().is_some_and(|first| first == entry.name());
    if is_first && queue.disregarded_by(&names).is_none() && entry.session.is_live() {
        let own = OwnNode::new(queue.client(), &entry.nodes.path, entry.token);
        return Ok(Some(Hold::grant(queue, entry, own, states)));
    }
    // Another contender won the race. Delete the node now, since a background deletion could leave it visible to the
    // caller.
    match entry.nodes.delete(queue.client()).await {
        Ok(()) | Err(quorate::Error::NoNode { .. }) => entry.release.disarm(),
        Err(error) => {
            tracing::debug!(path = entry.nodes.path, %error, "delete failed; retrying in the background")
        }
    }
    Ok(None)
}

enum Outcome {
    Granted(OwnedHold),
    EntryLost(LostReason),
}

/// Waits with one queue entry until it is granted or lost.
async fn wait_with(
    queue: &WaitQueue,
    mut entry: Entry,
    mut states: StateStream,
    listeners: &mut Listeners,
) -> Result<Outcome> {
    let client = queue.client();
    let mut own = OwnNode::new(client, &entry.nodes.path, entry.token);
    let mut seen = entry.seen.take();
    let mut warned_about = None;
    let mut lost = std::pin::pin!(entry.session.lost());
    loop {
        let names = match seen.take() {
            Some(names) => names,
            None => tokio::select! {
                biased;
                reason = &mut lost => return Ok(Outcome::EntryLost(reason)),
                names = retry_through_outages(client, || async { queue.names().await.map_err(Error::from) }) => names?,
            },
        };
        if !entry.session.is_live() {
            // The listing may come from a later session than the entry, which is lost or about to be.
            let reason = entry.session.lost_reason().unwrap_or(LostReason::LocalDeadline);
            return Ok(Outcome::EntryLost(reason));
        }
        let (position, before) = match names.iter().position(|name| name == entry.name()) {
            None => return Ok(Outcome::EntryLost(LostReason::NodeDeleted)),
            // A contender that ignores this one acts as the holder regardless of its position.
            Some(0) => match queue.disregarded_by(&names) {
                None => return Ok(Outcome::Granted(Hold::grant(queue, entry, own, states))),
                Some(other) => (1, other),
            },
            Some(position) => (position, &names[position - 1]),
        };
        listeners.notify(WaitEvent::Queued { position });
        if queue.disregarded_by(std::slice::from_ref(before)).is_some() && warned_about.as_ref() != Some(before) {
            tracing::warn!(
                path = queue.path(),
                other = before,
                "waiting for an incompatible contender at the same path; \
                give each kind of lock or election its own path"
            );
            warned_about = Some(before.clone());
        }
        let mut predecessor_left = std::pin::pin!(left(queue, before));
        // Wait for a reason to list the queue again.
        loop {
            tokio::select! {
                biased;
                reason = &mut lost => return Ok(Outcome::EntryLost(reason)),
                state = own.next() => match state {
                    // A revocation request takes effect only once the lock is granted.
                    NodeState::Present | NodeState::Revoked => {}
                    NodeState::Deleted => break,
                },
                left = &mut predecessor_left => {
                    // The event may list the remaining contenders, which saves a read.
                    seen = left?.map(Label::in_order);
                    break;
                }
                change = next_change(&mut states) => match change.to {
                    SessionState::Suspended { .. } => listeners.notify(WaitEvent::Suspended),
                    SessionState::Connected { .. } => {
                        listeners.notify(WaitEvent::Resumed);
                        break;
                    }
                    _ => {}
                },
            }
        }
    }
}

/// Waits until a contender has left, and returns the remaining names if the event included them. Cancel safe.
async fn left(queue: &WaitQueue, name: &str) -> Result<Option<Vec<String>>> {
    let (client, path) = (queue.client(), queue.child(name));
    let gone = retry_through_outages(client, || {
        let gone = client.watch(&path).once_deleted_among();
        async { gone.await.map_err(Error::from) }
    });
    match gone.await {
        // Without read permission on the node, it cannot be watched. Watch the parent's children instead.
        Err(Error::Client(quorate::Error::NoAuth { .. })) => {}
        gone => return gone,
    }
    let mut queue = client.watch(queue.path()).children();
    loop {
        match queue.next().await {
            Some(Ok(ChildrenEvent::Set(entries))) if entries.names.iter().any(|entry| entry == name) => {}
            Some(Ok(_)) => return Ok(None),
            // The watch retries transient errors.
            Some(Err(error)) if error.is_retryable() => {}
            Some(Err(error)) => return Err(error.into()),
            None => return Err(quorate::Error::Closed.into()),
        }
    }
}
