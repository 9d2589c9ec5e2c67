//! A single campaign with a timeout or cancellation.

use std::{convert::identity, fmt, future::IntoFuture, pin::Pin, time::Duration};

use bytes::Bytes;
use futures_util::TryFutureExt;

use super::{Campaign, CandidateState, Election, Leadership};
use crate::{
    Error, Result,
    queue::{OwnedHold, Target, WaitEvent, WaitOptions, wait_options_methods},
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

    /// Campaigns for up to `wait`, and returns `None` if another candidate is still ahead. This replaces a
    /// [timeout](Enter::timeout).
    ///
    /// ```
    /// # async fn example(election: quorate_recipes::Election) -> quorate_recipes::Result<()> {
    /// if election.enter().try_for(std::time::Duration::from_secs(5)).await?.is_none() {
    ///     println!("another replica is the leader");
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails like [`Lock::try_for`](crate::lock::Lock::try_for) if the ensemble is unavailable.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped, the candidate leaves the wait queue.
    pub async fn try_for(self, wait: Duration) -> Result<Option<Leadership>> {
        self.campaign(|options, target, id| options.try_for(target, id, wait)).await
    }

    async fn run(self) -> Result<Leadership> {
        let leadership = self.campaign(|options, target, id| options.run(target, id).map_ok(Some)).await?;
        Ok(leadership.expect("`run` fails unless it is granted"))
    }

    /// Publishes the candidate's state while `wait` runs.
    async fn campaign<Fut>(
        self,
        wait: impl FnOnce(WaitOptions, Target<OwnedHold>, Bytes) -> Fut,
    ) -> Result<Option<Leadership>>
    where
        Fut: Future<Output = Result<Option<OwnedHold>>>,
    {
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
        options.listeners.callbacks.insert(0, Box::new(publish_position));
        let id = shared.queue.id.clone().unwrap_or_default();
        match wait(options, shared.queue.target("leader", identity), id).await {
            Ok(held) => Ok(held.map(|held| Leadership::new(held, election.clone()))),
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
