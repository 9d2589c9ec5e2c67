//! A sidecar may end, or discard its copy, only after a fault that explains it.

use anyhow::{Context, Result, ensure};
use quorate_integration::{admin, ensemble::Ensemble};
use quorate_sidecar::SidecarError;

use crate::{
    fault::{Fault, Kind},
    members::{Ended, Members},
};

/// The faults that have begun.
#[derive(Default)]
pub(crate) struct Causes(Vec<Fault>);

impl Causes {
    pub(crate) fn note(&mut self, fault: Fault) {
        self.0.push(fault);
    }

    fn of(&self, id: u8) -> impl Iterator<Item = Kind> {
        self.0.iter().filter(move |fault| fault.host == id).map(|fault| fault.kind)
    }

    /// Fails if no fault explains how a member has ended.
    pub(crate) fn check_end(&self, id: u8, how: &Ended) -> Result<()> {
        ensure!(self.of(id).any(|kind| explains(kind, how)), "member {id} ends, and no fault explains it: {how:?}");
        Ok(())
    }

    /// Fails if an observer with a sound disk has discarded a copy. It fetches another one, so no comparison of replicas shows
    /// that the first one differed.
    pub(crate) async fn check_copies(&self, members: &Members) -> Result<()> {
        for id in members.observers_awake() {
            self.check_copy(id, &metrics(id, members).await?)?;
        }
        Ok(())
    }

    /// The same for the observers that a fault is about to hit: the count is lost with the process.
    pub(crate) async fn check_copies_before(&self, fault: Fault, members: &Members) -> Result<()> {
        let is_hit = |id: &u8| *id == fault.host || fault.kind == Kind::Blackout;
        for id in members.observers_awake().into_iter().filter(is_hit) {
            // One that is starting or ending does not answer.
            if let Ok(metrics) = metrics(id, members).await {
                self.check_copy(id, &metrics)?;
            }
        }
        Ok(())
    }

    fn check_copy(&self, id: u8, metrics: &str) -> Result<()> {
        let discarded = metrics.lines().find_map(|line| line.strip_prefix("quorate_copies_discarded_total "));
        let discarded = discarded.with_context(|| format!("observer {id} does not count discarded copies"))?;
        ensure!(
            discarded == "0" || self.of(id).any(Kind::loses_data),
            "observer {id} has discarded its copy, and nothing has happened to its disk"
        );
        Ok(())
    }
}

async fn metrics(id: u8, members: &Members) -> Result<String> {
    let (code, metrics) = admin::get(members.admin_door(id), "/metrics").await?;
    ensure!(code == 200, "observer {id} answers {code} to a question for its metrics");
    Ok(metrics)
}

fn explains(kind: Kind, how: &Ended) -> bool {
    match how {
        Ok(()) => kind == Kind::Stop,
        Err(SidecarError::Removed(_)) => kind == Kind::Removed,
        // A disk may be old or unreadable, but what is read from it never gives another state.
        Err(SidecarError::Damaged(why)) => {
            matches!(kind, Kind::OldDisk | Kind::OtherDisk | Kind::FlippedBit | Kind::Removed)
                && !why.contains("differs from")
        }
        Err(SidecarError::Ensemble(why)) => kind == Kind::FullDisk && why.contains("No space left"),
        Err(_) => false,
    }
}
