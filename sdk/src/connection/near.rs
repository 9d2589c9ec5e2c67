//! Whether the members that a client prefers would serve it; only for clients that have a fallback.
//!
//! They are asked for their status before they are asked for the session. That can be given up after a moment and done beside
//! a stream that works, while an attachment takes the session away from where it is. It has no task: the link polls it.

use std::{net::SocketAddr, time::Duration};

use futures_util::{StreamExt as _, stream};

use super::{link::LinkOptions, transport::Connection};
use crate::endpoints::{Endpoints, Seed};

/// About so often they are asked while the session is elsewhere.
pub(super) const ASKED_EVERY: Duration = Duration::from_secs(1);

/// Asks members how they are.
pub(super) struct Probe<'a> {
    options: &'a LinkOptions,
    within: Duration,
}

impl<'a> Probe<'a> {
    /// A member that hangs must leave a session time for the others.
    pub(super) fn new(options: &'a LinkOptions, session_timeout: Duration) -> Self {
        Self { options, within: (session_timeout / 10).clamp(Duration::from_millis(50), Duration::from_secs(1)) }
    }

    /// Whether the member says that it serves. `None` if it does not answer in time.
    pub(super) async fn is_ready(&self, seed: &Seed, address: SocketAddr) -> Option<bool> {
        let LinkOptions { tls, authorization, .. } = self.options;
        let asked =
            async { Connection::open(seed, address, tls.as_ref(), authorization, self.within).await?.is_ready().await };
        let answer = tokio::time::timeout(self.within, asked).await.ok()?;
        answer.inspect_err(|failure| tracing::debug!(%address, %failure, "a member does not say how it is")).ok()
    }

    /// The first of the preferred members to say that it serves. All are asked at once.
    pub(super) async fn find(&self, endpoints: &Endpoints, but: Option<SocketAddr>) -> Option<(Seed, SocketAddr)> {
        let asked = stream::FuturesUnordered::new();
        for seed in endpoints.shuffled().into_iter().filter(|seed| endpoints.is_preferred(seed)) {
            asked.push(async move { self.ready_address(&seed, but).await.map(|address| (seed, address)) });
        }
        tokio::time::timeout(self.within, first(asked)).await.ok()?
    }

    async fn ready_address(&self, seed: &Seed, but: Option<SocketAddr>) -> Option<SocketAddr> {
        let addresses = seed.resolve().await.ok()?.into_iter().filter(|address| Some(*address) != but);
        let asked =
            addresses.map(|address| async move { self.is_ready(seed, address).await?.then_some(address) }).collect();
        first(asked).await
    }

    /// Resolves when one of the preferred members serves, and not before `after`.
    pub(super) async fn serves_again(&self, endpoints: &Endpoints, mut after: Duration) {
        loop {
            // The clients of one sidecar do not all come at once.
            tokio::time::sleep(after.mul_f64(1.0 + fastrand::f64() / 2.0)).await;
            if self.find(endpoints, None).await.is_some() {
                return;
            }
            after = ASKED_EVERY;
        }
    }
}

async fn first<T>(mut asked: stream::FuturesUnordered<impl Future<Output = Option<T>>>) -> Option<T> {
    loop {
        if let Some(found) = asked.next().await? {
            return Some(found);
        }
    }
}
