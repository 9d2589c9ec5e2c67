//! Probes whether a preferred endpoint is ready. Used only by clients that have a fallback.
//!
//! The probe is a status request rather than an attach, because it can be abandoned quickly and does not move the
//! session away from a working stream. The link task polls it.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream};
use quorate_tls::Connector;

use crate::transport::{
    authorization::Authorization,
    endpoints::{Address, Endpoints, Seed},
    grpc::Connection,
};

/// The approximate probe interval while the session is on a fallback endpoint.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The probe at which an unusable Unix socket is logged. Earlier ones fail during a routine restart of the sidecar.
const WARNING_PROBE: u64 = 4;

/// Checks the readiness of members.
pub(super) struct Probe<'a> {
    tls: Option<&'a Arc<Connector>>,
    authorization: &'a Authorization,
    within: Duration,
    verifies: bool,
    warns: bool,
}

impl<'a> Probe<'a> {
    /// `verifies` is as for [`Seed::resolve`].
    pub(super) fn new(
        tls: Option<&'a Arc<Connector>>,
        authorization: &'a Authorization,
        within: Duration,
        verifies: bool,
    ) -> Self {
        Self { tls, authorization, within, verifies, warns: false }
    }

    /// Whether the member reports that it is ready. `None` if it does not respond in time.
    async fn is_ready(&self, seed: &Seed, address: &Address) -> Option<bool> {
        let probe = async {
            Connection::open(seed, address, self.tls, self.authorization, self.within).await?.is_ready().await
        };
        let result = tokio::time::timeout(self.within, probe).await.ok()?;
        match &result {
            Err(error) if self.warns && matches!(address, Address::Unix(_)) => {
                tracing::warn!(%address, %error, "cannot use the Unix socket; the session has no crash detection");
            }
            Err(failure) => tracing::debug!(%address, %failure, "readiness probe failed"),
            Ok(_) => {}
        }
        result.ok()
    }

    /// Probes the preferred members concurrently and returns the first that is ready.
    pub(super) async fn find(&self, endpoints: &Endpoints, except: Option<&Address>) -> Option<(Seed, Address)> {
        let probe = stream::FuturesUnordered::new();
        for seed in endpoints.shuffled().into_iter().filter(|seed| endpoints.is_preferred(seed)) {
            probe.push(async move { self.ready_address(&seed, except).await.map(|address| (seed, address)) });
        }
        tokio::time::timeout(self.within, first(probe)).await.ok()?
    }

    async fn ready_address(&self, seed: &Seed, except: Option<&Address>) -> Option<Address> {
        let addresses = seed.resolve(self.verifies).await.ok()?.into_iter().filter(|address| Some(address) != except);
        let probe =
            addresses.map(|address| async move { self.is_ready(seed, &address).await?.then_some(address) }).collect();
        first(probe).await
    }

    /// Returns a preferred member when one is ready, but not before `after`.
    pub(super) async fn serves_again(&self, endpoints: &Endpoints, mut after: Duration) -> (Seed, Address) {
        let mut probes = 0;
        loop {
            probes += 1;
            // Jitter keeps the clients of one sidecar from all returning at the same moment.
            tokio::time::sleep(after.mul_f64(1.0 + fastrand::f64() / 2.0)).await;
            if let Some(found) = (Self { warns: probes == WARNING_PROBE, ..*self }).find(endpoints, None).await {
                return found;
            }
            after = PROBE_INTERVAL;
        }
    }
}

async fn first<T>(mut probe: stream::FuturesUnordered<impl Future<Output = Option<T>>>) -> Option<T> {
    loop {
        if let Some(found) = probe.next().await? {
            return Some(found);
        }
    }
}
