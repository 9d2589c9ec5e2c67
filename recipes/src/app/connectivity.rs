//! Tracks whether a service is connected to the ensemble, and lets it become ready if it starts during an outage.

use std::{
    convert::Infallible,
    time::{Duration, Instant},
};

use quorate::Client;

use super::state::SharedState;
use crate::session::next_change;

/// Keeps the connection state in `state` current until the future is dropped.
pub(super) async fn monitor(client: &Client, state: &SharedState, ready_offline_after: Option<Duration>) -> Infallible {
    let follow = async {
        let mut states = client.states();
        loop {
            let is_connected = client.state().is_connected();
            state.update(|state| {
                state.stale_since = (!is_connected).then(|| state.stale_since.unwrap_or_else(Instant::now));
            });
            next_change(&mut states).await;
        }
    };
    let start_offline = async {
        let Some(time) = ready_offline_after else { return };
        client.sleep(time).await;
        state.wait_until(|state| state.was_registered || state.stale_since.is_some()).await;
        if !state.read(|state| state.was_registered) {
            tracing::warn!("the ensemble is unreachable; serving without a registration until it is back");
            state.update(|state| state.started_offline = true);
        }
    };
    let (never, ()): (Infallible, ()) = tokio::join!(follow, start_offline);
    never
}
