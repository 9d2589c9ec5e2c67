//! The task that keeps the state of a hold up to date.
//!
//! It starts within 10 ms unless the hold has been dropped by then, and exits when the hold is over. Events that arrive
//! before it starts wait for it. It is spawned on the client, so closing the client waits for it.

use std::{convert::Infallible, future::pending, pin::pin, sync::atomic::Ordering};

use futures_util::{StreamExt, future::join_all};
use quorate::{
    LostReason, SessionState,
    internal::{Turn, TurnState, TurnWatch, shutdown},
};

use super::{Hold, HoldState, REVOKE};
use crate::{
    Error,
    retry::{is_denied, retry_through_outages},
    session::states_from_now,
};

/// Updates the hold's state until it is over. `watch` has the turn that granted it, for a semaphore's `limit`.
pub(super) async fn monitor(hold: Hold, limit: usize, watch: Option<TurnWatch>) {
    let client = hold.client();
    let session = hold.session();
    let mut states = states_from_now(client);
    let mut over = pin!(hold.inner.over.cancelled());
    let mut closing = pin!(shutdown(client).cancelled());
    let mut lost = pin!(async { session.lost().await });
    let mut ended = pin!(follow(&hold, limit, watch));
    loop {
        tokio::select! {
            biased;
            () = &mut over => return,
            reason = &mut lost => return hold.finish(HoldState::Lost(reason)),
            // Closing the client waits for this task, and then for the janitor.
            () = &mut closing => {
                hold.finish(HoldState::Lost(LostReason::ClientClosed));
                if !hold.inner.is_supervised.load(Ordering::Acquire) {
                    hold.release_in_background();
                }
                return;
            }
            reason = &mut ended => return hold.finish(HoldState::Lost(session.lost_reason().unwrap_or(reason))),
            Some(state) = states.next() => match state {
                SessionState::Suspended { .. } => _ = hold.step(HoldState::Suspended { until: session.lease_until() }),
                SessionState::Connected { .. } => _ = hold.step(HoldState::Held),
                _ => {}
            },
        }
    }
}

/// Follows the holder's turn until the hold must end. A holder that cannot read its turn would not notice an eviction.
async fn follow(hold: &Hold, limit: usize, mut watch: Option<TurnWatch>) -> LostReason {
    let mut known = watch.as_ref().map(|watch| watch.turn.clone());
    let mut is_written = false;
    loop {
        let turn = match known.take() {
            Some(turn) => Ok(turn),
            None => tokio::select! {
                biased;
                turn = hold.inner.nodes.next_turn(hold.client(), limit, &mut watch) => turn,
                never = async { Box::pin(check_revocation(hold)).await }, if is_written => match never {},
            },
        };
        match turn {
            Ok(turn) => match hold.note_loss(&turn) {
                Some(reason) => return reason,
                None => is_written = !turn.unchanged,
            },
            Err(error) if is_denied(&error) => return LostReason::PermissionDenied,
            Err(Error::Client(quorate::Error::Closed)) => return LostReason::ClientClosed,
            Err(error) => {
                tracing::warn!(path = hold.path(), %error, "failed to check whether the lock is still held");
                return LostReason::Unobservable;
            }
        }
    }
}

impl Hold {
    /// Records the loss that this turn shows, if any. Returns the first loss that any turn has shown.
    pub(super) fn note_loss(&self, turn: &Turn) -> Option<LostReason> {
        let loss = &self.inner.loss;
        if turn.state() == TurnState::Missing {
            loss.get_or_init(|| LostReason::NodeDeleted);
        } else if !turn.incompatible.is_empty() && loss.set(LostReason::Disregarded).is_ok() {
            // That contender considers itself the holder, which cannot be prevented.
            tracing::error!(
                path = self.path(),
                other = turn.incompatible,
                "giving up the lock or leadership because an incompatible contender ignores it; give each kind of lock \
                 or election its own path"
            );
        }
        loss.get().copied()
    }
}

/// A holder that may not read its own nodes receives no requests.
async fn check_revocation(hold: &Hold) -> Infallible {
    let read = |path| retry_through_outages(hold.client(), move || async move { Ok(hold.client().get(path).await?) });
    let nodes = join_all(hold.inner.nodes.essential().iter().map(|path| read(path.as_str()))).await;
    if nodes.into_iter().flatten().any(|node| node.data == REVOKE) {
        hold.on_revocation();
    }
    pending().await
}
