//! Retries requests through outages, and through the wait for old leases.

use std::time::Duration;

use futures_util::StreamExt;
use quorate::{Client, Create, Created, ReleaseOnDrop, WatchStream, retry::RetryPolicy};

use crate::{
    Error, Result,
    error_class::{RequestError, is_outage, is_transient},
    session::{LEASE_WAIT_POLL, is_in_lease_wait},
};

/// Retries through connection and session loss until the client reconnects or closes, and through the wait for old
/// leases. Other transient errors are retried within the client's retry policy.
///
/// Cancel safe if `attempt` is.
pub(crate) async fn retry_through_outages<T, Fut>(client: &Client, mut attempt: impl FnMut() -> Fut) -> Result<T>
where
    Fut: Future<Output = Result<T>>,
{
    // Boxed, because they are large and rarely needed, and callers move this future.
    let mut outage_delays = None;
    let mut refusal_delays = None;
    loop {
        let error = match attempt().await {
            Err(error) => error,
            settled => return settled,
        };
        if matches!(error, Error::LeaseWait { .. }) {
            while is_in_lease_wait(client) {
                client.sleep(LEASE_WAIT_POLL).await;
            }
            continue;
        }
        let delay = if is_outage(&error) {
            // Fails if the client has stopped permanently, if the servers are too old, or if its credentials are
            // rejected, which `is_denied`.
            Box::pin(client.ready(Duration::MAX)).await?;
            outage_delays.get_or_insert_with(|| Box::new(RetryPolicy::forever().delays())).next_delay()
        } else if is_transient(&error) {
            refusal_delays.get_or_insert_with(|| Box::new(client.retry_policy().delays())).next_delay()
        } else {
            None
        };
        match delay {
            Some(delay) => client.sleep(delay).await,
            None => return Err(error),
        }
    }
}

/// Waits for the next state of a watch, through the transient errors that it retries. Cancel safe.
pub(crate) async fn next_state<T>(watch: &mut WatchStream<T>) -> Result<T> {
    loop {
        match watch.next().await.ok_or(quorate::Error::Closed)? {
            Err(error) if error.is_retryable() => {}
            state => return Ok(state?),
        }
    }
}

/// Fails with [`Error::LeaseWait`] if the ensemble would delay an ephemeral node at `path`, and with it every later
/// request of the session. Cancel safe.
pub(crate) async fn check_lease_wait(client: &Client, path: &str) -> Result<()> {
    if !client.session().is_some_and(|session| session.is_live()) {
        // Waits for the next session as any request does. It may belong to a new ensemble.
        Box::pin(client.sync(path)).await?;
    }
    if is_in_lease_wait(client) { Err(Error::LeaseWait { path: path.to_owned() }) } else { Ok(()) }
}

/// Creates a protected ephemeral node. Each session gets its own attempt, because the next one may belong to an ensemble
/// that would [delay](check_lease_wait) it. Cancel safe.
pub(crate) async fn create_in_session(
    client: &Client,
    path: &str,
    create: Create<'_>,
) -> Result<(Created, ReleaseOnDrop)> {
    let create = create.ephemeral().parents();
    loop {
        let slot = client.janitor().reserve().await?;
        check_lease_wait(client, path).await?;
        let session = client.session().expect("the check has waited for a session");
        tokio::select! {
            biased;
            _ = session.lost() => {}
            created = create.clone().guarded(slot) => return Ok(created?),
        }
    }
}

impl RequestError for Error {
    fn is_limit_of_recipe(&self) -> bool {
        matches!(self, Self::SequenceNearOverflow { .. })
    }

    fn of_client(&self) -> Option<&quorate::Error> {
        if let Self::Client(error) = self { Some(error) } else { None }
    }
}
