//! Handles the requests of the workers that share one instance.

use std::sync::Arc;

use quorate_recipes::discovery::{HealthStatus, Instance};
use tokio::time::Instant;

use super::Worker;
use crate::{
    ApiError, Principal,
    checks::{CheckStatus, Trust},
    registrar::{change::Change, definition::Spec, leases::WorkerId},
};

impl Worker {
    /// Renews a lease. Only the newest worker updates the instance, so that different definitions do not alternate.
    pub(super) async fn join(
        &mut self,
        caller: Principal,
        worker: WorkerId,
        spec: Arc<Spec>,
    ) -> Result<Instance, ApiError> {
        self.shared.departed.lock().refuse(worker)?;
        self.leases.advance(Instant::now());
        self.leases.check_capacity(worker)?;
        if !self.is_admitted(&caller, worker) {
            let instance = self.change(caller, Change::Repeat(spec.clone()), None).await?;
            self.leases.renew(worker, &spec.definition, Instant::now() + self.shared.worker_ttl);
            return Ok(instance);
        }
        // A definition that will be rejected must not take precedence over those of the other workers.
        self.shared.prober.admit(&spec.checks, Trust::Caller(caller.address()))?;
        // The lease is renewed even if the write fails, as it does without a quorum.
        self.renew(worker, &spec);
        self.publish_health();
        match &self.active {
            Some(active) if !self.leases.is_newest(worker) => Ok(active.registration.instance()),
            _ => self.change(caller, Change::Repeat(spec), None).await,
        }
    }

    /// Whether the tree has already accepted a write of this caller for the instance.
    fn is_admitted(&self, caller: &Principal, worker: WorkerId) -> bool {
        self.record().is_some_and(|record| record.is_owned_by(caller) || self.leases.contains(worker))
    }

    /// Renews a lease, and reports for the TTL checks that the worker shares with the instance.
    fn renew(&mut self, worker: WorkerId, spec: &Spec) {
        let now = Instant::now();
        self.leases.renew(worker, &spec.definition, now + self.shared.worker_ttl);
        let record = self.active.as_mut().map(|active| &mut active.record);
        let Some(record) = record.or(self.pending.as_mut().map(|pending| &mut pending.record)) else { return };
        for (check, sent) in spec.checks.iter().zip(&spec.definition.checks) {
            // A check with an id has its own route, whose reports a library's automatic repeats must not override.
            let passing = sent.passing.or(sent.id.is_none().then_some(true)).filter(|_| check.probe().is_none());
            let Some(passing) = passing else { continue };
            let is_passing = passing && !self.leases.has_other_failure(worker);
            let status = if is_passing { CheckStatus::Passing } else { CheckStatus::Critical };
            for index in (0..record.spec.checks.len()).filter(|index| record.spec.checks[*index] == *check) {
                record.health.report(index, status, "", now);
            }
        }
    }

    /// Removes a lease, and the instance if that was the last one.
    pub(super) async fn release(&mut self, caller: &Principal, worker: WorkerId) -> Result<(), ApiError> {
        let Some(record) = self.record() else { return Ok(()) };
        record.refuse_file()?;
        if !self.is_admitted(caller, worker) {
            let message = format!("{caller} has not registered this worker; use the identity that registered it");
            return Err(ApiError::forbidden(message).without_operation());
        }
        self.leases.advance(Instant::now());
        self.leases.release(worker);
        if self.is_vacant() && self.shared.gateway.host().is_ready() {
            // This deletes the node before the response. Otherwise, it is deleted in the background.
            let _ = self.deregister(caller).await;
        }
        self.remove_if_vacant().await;
        Ok(())
    }

    pub(super) async fn remove_if_vacant(&mut self) {
        if self.is_vacant() {
            self.forget("its last worker has exited").await;
        }
    }

    fn is_vacant(&self) -> bool {
        self.current().is_some_and(|record| {
            let is_failing = matches!(record.health.status(), HealthStatus::Failing { .. });
            self.leases.is_vacant(!record.spec.checks.is_empty() && !is_failing)
        })
    }
}
