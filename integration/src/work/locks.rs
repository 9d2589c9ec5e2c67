//! Contenders for a lock: two never hold it at once, and those who give up in the middle hold up nobody.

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

/// An attempt is given up after so many polls at the latest, which is more than it takes.
const POLLS_MAX: u32 = 20;

/// Contenders at work.
pub(crate) struct Contenders {
    last: Client,
    tasks: JoinSet<Result<()>>,
    /// To run one more, anywhere.
    pub(super) contender: Contender,
}

/// Takes the lock again and again. Its clones are judged together.
#[derive(Clone)]
pub(super) struct Contender {
    holders: Arc<Holders>,
    grants: Arc<AtomicU64>,
    rest: Duration,
    stop: CancellationToken,
}

impl Contenders {
    /// Starts one that takes the lock, and one that gives up.
    pub(crate) async fn start(ensemble: &impl Ensemble) -> Result<Self> {
        let (mut tasks, stop, rest) = (JoinSet::new(), CancellationToken::new(), ensemble.rest());
        let contender = Contender { holders: Arc::default(), grants: Arc::default(), rest, stop: stop.clone() };
        tasks.spawn(contender.clone().run(connect(ensemble.endpoints(), ensemble.tick() * 10).await?));
        tasks.spawn(give_up(connect(ensemble.endpoints(), ensemble.tick() * 10).await?, rest, stop));
        let last = connect(ensemble.endpoints(), ensemble.tick() * 20).await?;
        Ok(Self { last, tasks, contender })
    }

    /// Ends them, and says how often the lock was granted.
    pub(crate) async fn finish(mut self) -> Result<u64> {
        self.contender.stop.cancel();
        while let Some(ended) = self.tasks.join_next().await {
            ended??;
        }
        let lock = Mutex::new(&self.last, PATH)?;
        let free =
            lock.lock().timeout(SOON).await.context("nobody contends for the lock any more, and it is not free")?;
        free.release().await?;
        _ = self.last.close(SOON).await;
        Ok(self.contender.grants.load(Ordering::Relaxed))
    }
}

impl Contender {
    /// One that is paused or killed does not let go. The next one may hold the lock all the same, once that lease is over.
    pub(super) async fn run(self, client: Client) -> Result<()> {
        let lock = Mutex::new(&client, PATH)?;
        while !self.stop.is_cancelled() {
            let guard = match lock.lock().cancel_on(&self.stop).await {
                Ok(guard) => guard.share(),
                Err(Error::Cancelled { .. }) => break,
                // A client must expect that of an ensemble that is away.
                Err(error) => {
                    tracing::info!(%error, "a lock was not taken");
                    pause(Duration::from_millis(100)).await;
                    continue;
                }
            };
            self.holders.granted(&guard)?;
            self.grants.fetch_add(1, Ordering::Relaxed);
            self.stop.run_until_cancelled(pause(self.rest)).await;
            self.holders.lets_go(&guard);
            if let Some(guard) = guard.into_inner() {
                // Lost or not, it is over.
                _ = guard.release().await;
            }
        }
        _ = client.close(SOON).await;
        Ok(())
    }
}

/// Contends again and again, and goes away at any await.
async fn give_up(client: Client, rest: Duration, stop: CancellationToken) -> Result<()> {
    let lock = Mutex::new(&client, PATH)?;
    while !stop.is_cancelled() {
        // Granted or not, it is dropped here.
        let polls = rand::random_range(0..POLLS_MAX);
        _ = polled(lock.lock(), polls).await;
        pause(rest).await;
    }
    _ = client.close(SOON).await;
    Ok(())
}

/// What a future gives within so many polls.
async fn polled<T>(future: impl IntoFuture<Output = T>, mut polls: u32) -> Option<T> {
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
