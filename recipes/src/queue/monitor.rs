//! The task that keeps the state of a hold up to date.
//!
//! It starts within 10 ms unless the hold has been dropped by then, and exits when the hold is over. It first subscribes
//! to the holder's turn, which also shows what has happened since the grant. It is spawned on the client, so closing the client waits for it.

use std::{convert::Infallible, future::pending, pin::pin};

use futures_util::{StreamExt, future::join_all};
use quorate::{
    LostReason, SessionState,
    internal::{TurnState, shutdown},
};

use super::{Hold, HoldState, REVOKE, hold::Owner};
use crate::{Error, error_class::is_denied, retry::retry_through_outages, session::states_from_now};

/// Updates the hold's state until it is over. `limit` is that of a semaphore.
pub(super) async fn monitor(hold: Hold, limit: usize) {
    let client = hold.client();
    let session = hold.session();
    let mut states = states_from_now(client);
    let mut over = pin!(hold.over());
    let mut closing = pin!(shutdown(client).cancelled());
    let mut lost = pin!(async { session.lost().await });
    let mut ended = pin!(follow(&hold, limit));
    loop {
        tokio::select! {
            biased;
            () = &mut over => return,
            reason = &mut lost => return hold.finish(HoldState::Lost(reason)),
            // Closing the client waits for this task, and then for the janitor.
            () = &mut closing => {
                hold.finish(HoldState::Lost(LostReason::ClientClosed));
                if hold.owner() != Owner::Task {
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
async fn follow(hold: &Hold, limit: usize) -> LostReason {
    let mut watch = None;
    let mut is_written = false;
    loop {
        let turn = tokio::select! {
            biased;
            turn = hold.inner.nodes.next_turn(hold.client(), limit, &mut watch) => turn,
            never = async { Box::pin(check_revocation(hold)).await }, if is_written => match never {},
        };
        match turn {
            Ok(turn) if turn.state() == TurnState::Missing => return LostReason::NodeDeleted,
            Ok(turn) if !turn.incompatible.is_empty() => {
                // That contender considers itself the holder, which cannot be prevented.
                tracing::error!(
                    path = hold.path(),
                    other = turn.incompatible,
                    "giving up the lock or leadership because an incompatible contender ignores it; give each kind of \
                     lock or election its own path"
                );
                return LostReason::Disregarded;
            }
            // After a handover, the turn is that of a waiter for as long as the predecessor's deletion is retried.
            Ok(turn) => is_written = !turn.unchanged,
            Err(error) if is_denied(&error) => return LostReason::PermissionDenied,
            Err(Error::Client(quorate::Error::Closed)) => return LostReason::ClientClosed,
            Err(error) => {
                tracing::warn!(path = hold.path(), %error, "failed to check whether the lock is still held");
                return LostReason::Unobservable;
            }
        }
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
