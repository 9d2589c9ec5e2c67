//! Follows the state of a client's session.

use futures_util::StreamExt;
use quorate::{StateChange, StateStream};

/// Waits for the client's next state change. Never completes after the client has closed; callers detect that as
/// session loss.
pub(crate) async fn next_change(states: &mut StateStream) -> StateChange {
    match states.next().await {
        Some(change) => change,
        None => std::future::pending().await,
    }
}
