//! Derives from the faults whether a majority of the members is healthy, so that the ensemble must make progress.
//!
//! The estimate is conservative: in doubt, no majority is healthy.

use std::collections::BTreeSet;

use tokio::{sync::watch, time::Instant};

use crate::fault::{Fault, Kind};

/// Tracks the faults that may affect the initial members.
pub(crate) struct Health {
    members: u8,
    active: Vec<Fault>,
    healthy_since: watch::Sender<Option<Instant>>,
}

impl Health {
    pub(crate) fn new(members: u8) -> Self {
        Self { members, active: Vec::new(), healthy_since: watch::Sender::new(Some(Instant::now())) }
    }

    /// The time of the last start or end of a fault, or `None` while no majority is healthy.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<Instant>> {
        self.healthy_since.subscribe()
    }

    pub(crate) fn begin(&mut self, fault: Fault) {
        self.active.push(fault);
        self.publish();
    }

    pub(crate) fn end(&mut self, fault: Fault) {
        // The plan does not determine how long a member takes to shut down, to regain its vote or to be replaced.
        let has_lasting_effect = fault.kind.loses_data() || matches!(fault.kind, Kind::Stop | Kind::ChangeMembers(_));
        if !has_lasting_effect {
            self.active.retain(|active| *active != fault);
        }
        self.publish();
    }

    fn publish(&self) {
        // A leader with a full disk keeps its role, and rejects the writes of all members.
        let affects_all =
            |fault: &Fault| matches!(fault.kind, Kind::Blackout | Kind::FullDisk | Kind::ChangeMembers(_));
        let on_members = || self.active.iter().filter(|fault| fault.host <= self.members);
        let affected: BTreeSet<u8> = on_members().map(|fault| fault.host).collect();
        let is_healthy = 2 * affected.len() < usize::from(self.members) && !on_members().any(affects_all);
        self.healthy_since.send_replace(is_healthy.then(Instant::now));
    }
}
