//! The phases of a graceful shutdown, in their order.

use std::{pin::pin, sync::Arc, time::Duration};

use futures_util::future::select;
use quorate::{Client, internal::locked_work};
use tokio_util::sync::CancellationToken;

use super::{Running, registrar::Registrar};
use crate::task::{AppWork, Tasks};

pub(super) const DEREGISTER_TIMEOUT: Duration = Duration::from_secs(5);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct Shutdown<'a> {
    pub(super) client: &'a Client,
    pub(super) running: &'a Running,
    pub(super) work: &'a Arc<AppWork>,
    pub(super) drain_for: Duration,
}

impl Shutdown<'_> {
    /// Returns the output of the server, unless it had to be dropped. `result` is set if it has already returned.
    pub(super) async fn run<S: Future + Unpin>(
        self,
        registrar: Registrar,
        mut server: S,
        mut result: Option<S::Output>,
    ) -> Option<S::Output> {
        let Self { client, running, work, drain_for } = self;
        let stop_within = running.stop_within();
        registrar.begin_shutdown();
        running.leaving.cancel();
        if result.is_none() {
            tracing::info!(?drain_for, "shutting down; draining callers");
            result = tokio::select! {
                biased;
                result = &mut server => Some(result),
                () = registrar.drain(client, drain_for) => None,
            };
        }
        let deadline = client.sleep(stop_within);
        let drained_at = client.clock().now();
        work.of_workers.close();
        if result.is_none() {
            result = tokio::select! {
                biased;
                _ = client.within(stop_within, self.finish_work_of_workers()) => None,
                result = &mut server => Some(result),
            };
        }
        running.stopping.cancel();
        let time_left = stop_within.saturating_sub(client.clock().now().saturating_duration_since(drained_at));
        let served = CancellationToken::new();
        let serve = async {
            match result {
                Some(_) => drop(server),
                None => result = self.finish_requests(server, time_left).await,
            }
            served.cancel();
            self.deregister(registrar).await;
        };
        match tokio::join!(serve, self.stop_work(&served, time_left)) {
            ((), Some(extended)) => self.close(extended).await,
            ((), None) => self.close(deadline).await,
        }
        result
    }

    /// Waits for the work that the server would drop with its workers, and then for a moment without later work, which may
    /// have taken a worker's connection from a pool. That moment may never come, so the requests keep a third of the time.
    async fn finish_work_of_workers(&self) {
        let late_deadline = self.client.sleep(self.running.stop_within() / 3 * 2);
        self.work.of_workers.wait().await;
        self.work.late.close();
        select(pin!(self.work.late.wait()), pin!(late_deadline)).await;
    }

    async fn finish_requests<S: Future>(&self, server: S, within: Duration) -> Option<S::Output> {
        let result = self.client.within(within, server).await;
        if result.is_none() {
            tracing::warn!(
                timeout = ?self.running.stop_within(),
                "requests are still in flight and are dropped; close streams when the server stops, or raise \
                 spring.lifecycle.timeout-per-shutdown-phase (`App::stop_within` without the starter)"
            );
        }
        result
    }

    async fn deregister(&self, registrar: Registrar) {
        let id = self.running.id();
        match self.client.within(DEREGISTER_TIMEOUT, registrar.deregister(self.client)).await {
            Some(Ok(())) => {}
            Some(Err(error)) => {
                tracing::warn!(id, %error, "failed to deregister; the instance expires with its session")
            }
            None => tracing::warn!(id, "timed out deregistering; the instance expires with its session"),
        }
    }

    /// Waits for the background work. If some of it outlasts the requests, returns the later deadline that it has got.
    async fn stop_work(
        &self,
        served: &CancellationToken,
        within: Duration,
    ) -> Option<impl Future<Output = ()> + use<>> {
        let Self { client, running, .. } = self;
        running.work.close();
        tokio::join!(served.cancelled(), client.within(within, running.work.wait()));
        running.late_work.close();
        let deadline = (!running.late_work.is_empty()).then(|| client.sleep(running.stop_within()));
        running.drained.cancel();
        client.within(running.stop_within(), running.late_work.wait()).await;
        deadline
    }

    /// Closes the session when the work under locks has finished, or has been aborted at the deadline. If another
    /// `App` still uses the client, only waits for the work on this one's runtime.
    async fn close(&self, deadline: impl Future<Output = ()>) {
        let client = self.client;
        if !Tasks::of(client).apps.remove(self.work) {
            self.work.own.close();
            select(pin!(self.work.own.wait()), pin!(deadline)).await;
            return;
        }
        // Only now, because requests and background work may have needed further locks.
        locked_work(client).close();
        select(pin!(locked_work(client).wait()), pin!(deadline)).await;
        self.running.abort.cancel();
        Tasks::abort_all(client).await;
        if let Err(error) = client.clone().close(CLOSE_TIMEOUT).await {
            tracing::warn!(%error, "failed to close the session; it expires after its timeout");
        }
    }
}
