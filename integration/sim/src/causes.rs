//! Checks that a sidecar exits, or discards its replica, only after a fault that explains it.

use anyhow::{Context, Result, ensure};
use quorate_integration::{admin, ensemble::Ensemble};
use quorate_sidecar::{ServerError, internal::error_chain};

use crate::{
    fault::{Fault, Kind},
    members::{Exit, Members},
};

/// The faults that have started.
#[derive(Default)]
pub(crate) struct Causes(Vec<Fault>);

impl Causes {
    pub(crate) fn record(&mut self, fault: Fault) {
        self.0.push(fault);
    }

    /// The faults that have hit a sidecar. A membership change that omits it counts as its removal.
    fn of(&self, id: u8) -> impl Iterator<Item = Kind> {
        self.0.iter().filter_map(move |fault| match fault.kind {
            Kind::ChangeMembers(voters) => (!voters.contains(&id)).then_some(Kind::Removed),
            kind => (fault.host == id).then_some(kind),
        })
    }

    /// Fails if no fault explains the exit of a sidecar.
    pub(crate) fn check_exit(&self, id: u8, exit: &Exit) -> Result<()> {
        ensure!(
            self.of(id).any(|kind| explains(kind, exit)),
            "sidecar {id} exited, and no fault explains it: {exit:?}"
        );
        Ok(())
    }

    /// Fails if an observer with an intact disk has discarded its replica. The observer then fetches a new one, so comparing the
    /// replicas would not reveal the divergence.
    pub(crate) async fn check_replicas(&self, members: &Members) -> Result<()> {
        for id in members.observers_awake() {
            self.check_replica(id, &metrics(id, members).await?)?;
        }
        Ok(())
    }

    /// Runs the same check on the observers that `fault` is about to hit, because a restart resets their counters.
    pub(crate) async fn check_replicas_before(&self, fault: Fault, members: &Members) -> Result<()> {
        let is_hit = |id: &u8| *id == fault.host || fault.kind == Kind::Blackout;
        for id in members.observers_awake().into_iter().filter(is_hit) {
            // An observer that is starting or shutting down does not respond.
            if let Ok(metrics) = metrics(id, members).await {
                self.check_replica(id, &metrics)?;
            }
        }
        Ok(())
    }

    fn check_replica(&self, id: u8, metrics: &str) -> Result<()> {
        let discarded = metrics.lines().find_map(|line| line.strip_prefix("quorate_copies_discarded_total "));
        let discarded = discarded.with_context(|| format!("observer {id} does not count discarded replicas"))?;
        let lost_data = self.0.iter().any(|fault| fault.host == id && fault.kind.loses_data());
        ensure!(discarded == "0" || lost_data, "observer {id} discarded its replica although its disk is intact");
        Ok(())
    }
}

async fn metrics(id: u8, members: &Members) -> Result<String> {
    let (code, metrics) = admin::get(members.admin_address(id), "/metrics").await?;
    ensure!(code == 200, "observer {id} returned status {code} for /metrics");
    Ok(metrics)
}

fn explains(kind: Kind, exit: &Exit) -> bool {
    match exit {
        Ok(()) => kind == Kind::Stop,
        Err(ServerError::Removed(_)) => kind == Kind::Removed,
        // A disk may be stale or unreadable, but its contents must never produce a diverged replica.
        Err(error @ ServerError::Damaged(_)) => {
            matches!(kind, Kind::OldDisk | Kind::OtherDisk | Kind::FlippedBit | Kind::Removed)
                && !error_chain(error).contains("differs from")
        }
        Err(error @ (ServerError::Ensemble(_) | ServerError::Gateway(_) | ServerError::Socket(_))) => {
            kind == Kind::FullDisk && error_chain(error).contains("No space left")
        }
        Err(_) => false,
    }
}
