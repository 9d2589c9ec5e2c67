//! An operator breaks a lock by deleting the node of its holder. The holder's fenced writes must fail from then on, the holder must
//! notice the loss within a bound, and the next holder must get a greater fencing token.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quorate::Client;
use quorate_recipes::{LockGuard, Mutex};
use tokio::{task::JoinSet, time::timeout};
use tokio_util::sync::CancellationToken;

use super::connect_with_fallback;
use crate::{ensemble::Ensemble, eventually::SOON, load::pause};

const LOCK: &str = "/locks/evicted";
const RESOURCE: &str = "/fenced";

/// Two clients that alternate as the holder and the operator. The default value has no clients.
#[derive(Default)]
pub struct Evictions {
    task: JoinSet<Result<()>>,
    stop: CancellationToken,
}

impl Evictions {
    /// Starts the clients, each with a preferred sidecar and a fallback.
    pub async fn start(ensemble: &impl Ensemble) -> Result<Self> {
        let mut clients = Vec::new();
        let session_timeout = ensemble.tick() * 6;
        for id in ensemble.ids().into_iter().rev().cycle().take(2) {
            clients.push(connect_with_fallback(ensemble.endpoint(id), ensemble.endpoints(), session_timeout).await?);
        }
        clients[0].create(RESOURCE).await?;
        let mut evictions = Self::default();
        let rest = ensemble.rest();
        let stop = evictions.stop.clone();
        evictions.task.spawn(async move {
            let result = stop.run_until_cancelled(alternate(&clients, rest * 4, session_timeout)).await;
            for client in clients {
                _ = client.close(SOON).await;
            }
            result.unwrap_or(Ok(()))
        });
        Ok(evictions)
    }

    /// Stops the clients and reports any violation.
    pub async fn finish(mut self) -> Result<()> {
        self.stop.cancel();
        self.task.join_next().await.transpose()?.unwrap_or(Ok(()))
    }
}

async fn alternate(clients: &[Client], rest: Duration, session_timeout: Duration) -> Result<()> {
    let mut last_token = None;
    for (holder, operator) in clients.iter().zip(clients.iter().rev()).cycle() {
        let guard = Mutex::new(holder, LOCK)?.lock().await;
        pause(rest).await;
        // Errors are expected while the ensemble is unavailable.
        let Ok(guard) = guard else { continue };
        let token = Some(guard.token());
        ensure!(last_token < token, "the fencing token {token:?} was granted after {last_token:?}");
        last_token = token;
        if operator.delete(guard.path()).await.is_ok() {
            tracing::info!(token = %guard.token(), "an operator deleted the node of a lock holder");
            check_evicted(&guard, session_timeout).await?;
        }
    }
    Ok(())
}

async fn check_evicted(guard: &LockGuard, session_timeout: Duration) -> Result<()> {
    // A failed write also reveals the loss, so half of the holders rely on their watch alone.
    if rand::random() {
        let written = guard.fenced().set(RESOURCE, "stale").await;
        ensure!(written.is_err(), "a fenced write succeeded after the holder's node {} was deleted", guard.path());
        return Ok(());
    }
    // A live session has seen the deletion after one timeout, unless it had to move first.
    let bound = session_timeout * 3;
    let lost = timeout(bound, guard.lost()).await;
    lost.map(drop).with_context(|| format!("a client still held the lock {bound:?} after its node was deleted"))
}
