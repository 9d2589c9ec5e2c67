//! A single campaign with a timeout or cancellation.

use std::{fmt, future::IntoFuture, pin::Pin};

use super::{Campaign, CandidateState, Election, Leadership};
use crate::{
    Error, Result,
    queue::{WaitEvent, WaitOptions, acquire, wait_options_methods},
};

/// A campaign for leadership, returned by [`Election::enter`]. Await it to get a [`Leadership`].
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let ensemble = quorate_sidecar::testing::TestEnsemble::start(1).await?;
/// # let client = quorate::Client::builder(ensemble.endpoints()).connect().await?;
/// use std::time::Duration;
///
/// use quorate_recipes::{Election, Error};
///
/// let election = Election::builder(&client, "/orders/leader").build()?;
/// let leadership = election.enter().await?;
///
/// let late = election.enter().timeout(Duration::from_millis(50)).on_position(|n| println!("{n} ahead")).await;
/// assert!(matches!(late, Err(Error::Timeout { .. })));
/// # drop(leadership);
/// # client.close(Duration::from_secs(5)).await?;
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// Fails with [`Error::Timeout`] or [`Error::Cancelled`] if you set a [timeout](Enter::timeout) or a [cancellation
/// token](Enter::cancel_on). Lost connections and lost sessions are retried. Permanent failures, such as a denied
/// permission or a closed client, are returned as [`Error::Client`].
///
/// # Cancel safety
///
/// This request is cancel safe. Dropping it leaves the wait queue, and its nodes are deleted in the background.
#[must_use = "the campaign does not start unless you `.await` this"]
pub struct Enter<'a> {
    election: &'a Election,
    options: WaitOptions,
}

impl fmt::Debug for Enter<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Enter").field("path", &self.election.path()).finish_non_exhaustive()
    }
}

impl<'a> Enter<'a> {
    pub(super) fn new(election: &'a Election) -> Self {
        Self { election, options: WaitOptions::default() }
    }

    wait_options_methods!();

    async fn run(self) -> Result<Leadership> {
        let Self { election, mut options } = self;
        let shared = &election.shared;
        // Resets the state to idle if the campaign is dropped.
        let _campaign = Campaign { state: &shared.state };
        shared.state.send_replace(CandidateState::Waiting { position: None });
        let state = shared.state.clone();
        let publish_position = move |event| {
            if let WaitEvent::Queued { position } = event {
                state.send_replace(CandidateState::Waiting { position: Some(position) });
            }
        };
        // First, so that the application's callbacks see the new state.
        options.listeners.0.insert(0, Box::new(publish_position));
        let queue = &shared.queue;
        let id = queue.id.clone().unwrap_or_default();
        let acquire = |mode, mut listeners| async move { acquire(queue, id, mode, &mut listeners).await };
        let held = options.run(queue.client(), queue.path(), "leader", acquire).await;
        match held {
            Ok(held) => Ok(Leadership::new(held, election.clone())),
            // A timeout or cancellation leaves the candidate idle rather than failed.
            Err(error @ (Error::Timeout { .. } | Error::Cancelled { .. })) => Err(error),
            Err(error) => {
                shared.state.send_replace(CandidateState::Failed { message: error.to_string() });
                Err(error)
            }
        }
    }
}

impl<'a> IntoFuture for Enter<'a> {
    type Output = Result<Leadership>;
    type IntoFuture = Pin<Box<dyn Future<Output = Result<Leadership>> + Send + 'a>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}
