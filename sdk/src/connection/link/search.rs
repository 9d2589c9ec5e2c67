//! Searches for a better server while the session stays on its stream.
//!
//! A server's own readiness can be out of date, so the search asks it to resume session 0, which never exists. A server
//! reports that only if it belongs to this ensemble, accepts sessions and has just caught up with the leader. The
//! request writes nothing, and does not move the session.

use std::{future::pending, time::Duration};

use futures_util::FutureExt as _;
use quorate_common::Race;
use quorate_proto::v1;
use tokio::time::{sleep, timeout};

use super::{LinkOptions, Target};
use crate::{
    connection::{probe::Probe, timing::Timing},
    transport::{
        authorization::Authorization,
        endpoints::{Address, Endpoints},
        failure::{Failure, respond_within},
        grpc::{self, Connection},
    },
};

/// After an election, all servers recover at about the same time. The current one gets this much longer.
const GRACE: Duration = Duration::from_millis(100);
const CREDENTIAL_POLL_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct Search<'a> {
    pub(super) endpoints: &'a Endpoints,
    pub(super) options: &'a LinkOptions,
    pub(super) timing: Timing,
    pub(super) ensemble_id: u64,
}

impl Search<'_> {
    /// Waits for any server that is in contact with the quorum. Over TCP, that includes the `current` one, because only
    /// the connection may be broken.
    pub(super) async fn any(&self, current: Target) -> (Target, Connection) {
        let mut seeds = self.endpoints.shuffled();
        seeds.retain(|seed| *seed != current.seed || matches!(current.address, Address::Tcp(_)));
        seeds.sort_by_key(|seed| *seed == current.seed);
        let attempts = seeds.into_iter().map(|seed| async move {
            let attempt = |address| self.until_in_contact(Target { seed: seed.clone(), address }).map(Ok);
            seed.connect(true, attempt).await.map_err(|failure| tracing::debug!(%seed, %failure, "probe failed"))
        });
        let Ok(found) = Race::new(attempts).first_ok(()).await else { return pending().await };
        sleep(GRACE).await;
        found
    }

    /// Waits for a preferred server that is in contact with the quorum, but for at least `after`.
    pub(super) async fn preferred(&self, after: Duration) -> (Target, Connection) {
        let probe = Probe::new(self.options.tls.as_ref(), &self.options.authorization, self.timing.attempt(), true);
        loop {
            let (seed, address) = probe.serves_again(self.endpoints, after).await;
            if let Ok(found) = timeout(self.timing.0, self.until_in_contact(Target { seed, address })).await {
                return found;
            }
        }
    }

    /// Waits until the token file or the client certificate has changed, and the `current` server accepts the new one.
    /// Otherwise, that server would disconnect the client when the old one expires, and the session would move to a
    /// fallback.
    pub(super) async fn renewed_credential(&self, current: Target, connection: Connection) -> (Target, Connection) {
        let authorization = &self.options.authorization;
        let has_token_file = matches!(authorization, Authorization::TokenFile(_));
        if !has_token_file && !current.seed.is_secured() {
            return pending().await;
        }
        let mut rejections = 0_u64;
        loop {
            sleep(CREDENTIAL_POLL_INTERVAL).await;
            let file = if has_token_file
                && connection.has_outdated_token(&current.seed, &current.address, authorization).await
            {
                "token"
            } else if connection.has_outdated_certificate().await {
                "certificate"
            } else {
                rejections = 0;
                continue;
            };
            match self.probe(&current).await {
                Ok(renewed) => return (current, renewed),
                Err(reason @ (Failure::NotPermitted(_) | Failure::Tls(_))) => {
                    rejections += 1;
                    // The first attempt may have read the file while it was being written.
                    if rejections == 2 {
                        tracing::warn!(
                            %reason,
                            "cannot use the changed {file} file; correct it before the next reconnect"
                        );
                    }
                }
                Err(failure) => tracing::debug!(address = %current.address, %failure, "probe failed"),
            }
        }
    }

    async fn until_in_contact(&self, target: Target) -> (Target, Connection) {
        loop {
            match self.probe(&target).await {
                Ok(connection) => return (target, connection),
                Err(failure) => tracing::debug!(address = %target.address, %failure, "probe failed"),
            }
            sleep(self.timing.retry()).await;
        }
    }

    /// Repeats the request on one connection while the server is unavailable.
    async fn probe(&self, target: &Target) -> Result<Connection, Failure> {
        let within = self.timing.attempt();
        let connection = self.options.dial(&target.seed, &target.address, within).await?;
        let attach = v1::AttachRequest {
            resume: Some(v1::SessionKey::default()),
            timeout_ms: self.timing.0.as_millis() as u32,
            ensemble_id: self.ensemble_id,
            ..v1::AttachRequest::default()
        };
        let frame = v1::ClientFrame { attach: Some(attach), requests: Vec::new() };
        loop {
            let pause = sleep(self.timing.tick() / 2);
            match respond_within(within, grpc::attach_for(&connection, frame.clone())).await.err() {
                Some(Failure::NoSession(_)) => return Ok(connection),
                Some(Failure::Unavailable(_)) => pause.await,
                Some(failure) => return Err(failure),
                None => return Err(Failure::Protocol("the server resumed a session that does not exist".into())),
            }
        }
    }
}
