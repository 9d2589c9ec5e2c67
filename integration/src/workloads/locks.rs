//! Contenders for a lock. Two must never hold it at the same time, and a cancelled attempt must not block the others.

use std::{
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::Poll,
    time::Duration,
};

use anyhow::{Context, Result};
use quorate::Client;
use quorate_recipes::{Error, Mutex};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::{
    ensemble::Ensemble,
    eventually::SOON,
    holders::Holders,
    load::{connect, pause},
};

const PATH: &str = "/locks/contended";

/// An attempt is cancelled after at most this many polls, which is more than an acquisition needs.
const POLLS_MAX: u32 = 20;

/// The running contenders.
pub(crate) struct Contenders {
    last: Client,
    tasks: JoinSet<Result<()>>,
    /// A handle for running another contender on any host.
    pub(super) contender: Contender,
}

/// Acquires the lock repeatedly. Its clones share one mutual exclusion check.
#[derive(Clone)]
pub(super) struct Contender {
    holders: Arc<Holders>,
    grants: Arc<AtomicU64>,
    rest: Duration,
    stop: CancellationToken,
}

impl Contenders {
    /// Starts one contender that acquires the lock, and one that cancels its attempts.
    pub(crate) async fn start(ensemble: &impl Ensemble) -> Result<Self> {
        let mut tasks = JoinSet::new();
        let stop = CancellationToken::new();
        let rest = ensemble.rest();
        let contender = Contender { holders: Arc::default(), grants: Arc::default(), rest, stop: stop.clone() };
        tasks.spawn(contender.clone().run(connect(ensemble.endpoints(), ensemble.tick() * 10).await?));
        tasks.spawn(cancel_attempts(connect(ensemble.endpoints(), ensemble.tick() * 10).await?, rest, stop));
        let last = connect(ensemble.endpoints(), ensemble.tick() * 20).await?;
        Ok(Self { last, tasks, contender })
    }

    /// Stops the contenders and returns the number of grants.
    pub(crate) async fn finish(mut self) -> Result<u64> {
        self.contender.stop.cancel();
        while let Some(result) = self.tasks.join_next().await {
            result??;
        }
        let lock = Mutex::new(&self.last, PATH)?;
        let free =
            lock.lock().timeout(SOON).await.context("the lock is not free although all contenders have stopped")?;
        free.release().await?;
        _ = self.last.close(SOON).await;
        Ok(self.contender.grants.load(Ordering::Relaxed))
    }
}

impl Contender {
    /// A paused or killed contender does not release the lock. The next one acquires it after the lease has expired.
    pub(super) async fn run(self, client: Client) -> Result<()> {
        let lock = Mutex::new(&client, PATH)?;
        while !self.stop.is_cancelled() {
            let guard = match lock.lock().cancel_on(&self.stop).await {
                Ok(guard) => guard.share(),
                Err(Error::Cancelled { .. }) => break,
                // Expected while the ensemble is unavailable.
                Err(error) => {
                    tracing::info!(%error, "failed to acquire the lock");
                    pause(Duration::from_millis(100)).await;
                    continue;
                }
            };
            self.holders.granted(&guard)?;
            self.grants.fetch_add(1, Ordering::Relaxed);
            self.stop.run_until_cancelled(pause(self.rest)).await;
            self.holders.releasing(&guard);
            if let Some(guard) = guard.into_inner() {
                // An error only means that the lock was already lost.
                _ = guard.release().await;
            }
        }
        _ = client.close(SOON).await;
        Ok(())
    }
}

/// Repeatedly starts to acquire the lock, and cancels the attempt at a random await point.
async fn cancel_attempts(client: Client, rest: Duration, stop: CancellationToken) -> Result<()> {
    let lock = Mutex::new(&client, PATH)?;
    while !stop.is_cancelled() {
        // The attempt, or its guard, is dropped here.
        let polls = rand::random_range(0..POLLS_MAX);
        _ = polled(lock.lock(), polls).await;
        pause(rest).await;
    }
    _ = client.close(SOON).await;
    Ok(())
}

/// The output of a future, if it completes within this many polls.
pub(super) async fn polled<T>(future: impl IntoFuture<Output = T>, mut polls: u32) -> Option<T> {
    let mut future = std::pin::pin!(future.into_future());
    poll_fn(|cx| match future.as_mut().poll(cx) {
        Poll::Ready(value) => Poll::Ready(Some(value)),
        Poll::Pending if polls == 0 => Poll::Ready(None),
        Poll::Pending => {
            polls -= 1;
            Poll::Pending
        }
    })
    .await
}
