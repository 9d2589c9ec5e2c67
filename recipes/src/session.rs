//! Follows the state of a client's session.

use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use quorate::{Client, SessionState, StateChange, StateStream};

/// How often to check whether the ensemble's wait for old leases is over.
pub(crate) const LEASE_WAIT_POLL: Duration = Duration::from_millis(100);
/// Replaces the session timeout before the first session.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);

/// The negotiated timeout of the client's latest session.
pub(crate) fn session_timeout(client: &Client) -> Duration {
    client.session().map_or(TIMEOUT_DEFAULT, |session| session.negotiated_timeout())
}

/// Whether the ensemble of the client's live session is waiting for old leases.
pub(crate) fn is_in_lease_wait(client: &Client) -> bool {
    client.session().is_some_and(|session| session.is_live() && session.is_in_lease_wait())
}

/// The client's future states, after its current one if that is suspended.
pub(crate) fn states_from_now(client: &Client) -> impl Stream<Item = SessionState> + Unpin + use<> {
    let changes = client.states().map(|change| change.to);
    let current = Some(client.state()).filter(|state| matches!(state, SessionState::Suspended { .. }));
    stream::iter(current).chain(changes)
}

/// Waits for the client's next state change. Never completes after the client has closed; callers detect that as
/// session loss.
pub(crate) async fn next_change(states: &mut StateStream) -> StateChange {
    match states.next().await {
        Some(change) => change,
        None => std::future::pending().await,
    }
}
