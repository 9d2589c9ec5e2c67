//! Checks that the components of this member are responsive, regardless of the state of the other members.
//!
//! Each component is probed once per interval, with one probe in flight. The check counts the intervals without a
//! response rather than elapsed time, so a process that was paused has missed none. A component that misses
//! [`MISSED_CHECKS_MAX`] of them is hung and needs a restart. A disk that is slow for a few seconds stays below that.

use std::{
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use futures_util::FutureExt;
use tokio::{
    sync::oneshot,
    time::{MissedTickBehavior, interval},
};
use tokio_util::sync::CancellationToken;

use crate::{ensemble::raft::state_machine::Raft, replica::Replica, storage::Log};

pub(crate) const CHECK_EVERY: Duration = Duration::from_secs(5);

/// A component that does not respond for this many intervals is hung.
pub(crate) const MISSED_CHECKS_MAX: u32 = 6;

/// The components that are probed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    /// openraft's core task.
    Raft,
    /// The task that applies committed entries.
    Applier,
    /// The thread that writes the log.
    Log,
}

/// The number of consecutive intervals in which each component has not responded.
#[derive(Debug, Default)]
pub(crate) struct Liveness {
    missed_checks: [AtomicU32; 3],
}

impl Liveness {
    /// Whether a component is responsive.
    pub(crate) fn beats(&self, part: Part) -> bool {
        self.silent(part).load(Ordering::Relaxed) < MISSED_CHECKS_MAX
    }

    fn silent(&self, part: Part) -> &AtomicU32 {
        &self.missed_checks[part as usize]
    }

    /// Probes one component with `ask`, once per `period`. Never resolves.
    pub(crate) async fn probe<F: Future<Output = ()>>(&self, part: Part, period: Duration, ask: impl Fn() -> F) {
        let mut beats = interval(period);
        beats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            beats.tick().await;
            let mut answer = std::pin::pin!(ask());
            loop {
                tokio::select! {
                    biased;
                    () = &mut answer => break self.silent(part).store(0, Ordering::Relaxed),
                    _ = beats.tick() => { self.silent(part).fetch_add(1, Ordering::Relaxed); }
                }
            }
        }
    }
}

/// The task that probes the components of a member.
pub(crate) struct LivenessCheck {
    pub(crate) raft: Raft,
    pub(crate) replica: Arc<Replica>,
    pub(crate) log: Log,
    pub(crate) liveness: Arc<Liveness>,
}

impl LivenessCheck {
    /// Runs until stopped.
    pub(crate) async fn run(self, stop: CancellationToken) {
        let Self { raft, replica, log, liveness } = &self;
        // A component that has exited never responds again. Its exit also shuts the member down.
        let agreement = liveness.probe(Part::Raft, CHECK_EVERY, || async {
            if raft.with_raft_state(|_state| ()).await.is_err() {
                std::future::pending().await
            }
        });
        let applier = liveness.probe(Part::Applier, CHECK_EVERY, || applier_responds(raft, replica));
        let log = liveness.probe(Part::Log, CHECK_EVERY, || log.wait_for_writer());
        tokio::select! {
            biased;
            () = stop.cancelled() => {}
            _ = futures_util::future::join3(agreement, applier, log) => {}
        }
    }
}

/// Resolves when the apply task answers a probe or applies an entry. After a restart, it may replay the log for a long
/// time before it gets to the probe. Cancel safe.
pub(crate) async fn applier_responds(raft: &Raft, replica: &Replica) {
    let mut applied = replica.applied();
    // Avoid `with_state_machine`, which logs an error if its caller has been cancelled.
    let (answer, answered) = oneshot::channel();
    let asked = async {
        let asked = raft.external_state_machine_request(|_machine| async { _ = answer.send(()) }.boxed());
        if asked.await.is_err() || answered.await.is_err() {
            std::future::pending().await
        }
    };
    tokio::select! {
        () = asked => {}
        // This cannot fail, because the replica owns the sender.
        _ = applied.changed() => {}
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::Notify;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn component_is_hung_from_the_missed_check_limit_until_it_responds() {
        let liveness = Liveness::default();
        let answer = Notify::new();
        let probe = liveness.probe(Part::Log, CHECK_EVERY, || answer.notified());
        let check = async {
            tokio::time::sleep(CHECK_EVERY * (MISSED_CHECKS_MAX - 1)).await;
            assert!(liveness.beats(Part::Log), "a slow component is still live");

            tokio::time::sleep(CHECK_EVERY * 3).await;
            assert!(!liveness.beats(Part::Log), "a silent component is hung");
            assert!(liveness.beats(Part::Applier));

            answer.notify_one();
            tokio::time::sleep(CHECK_EVERY).await;
            assert!(liveness.beats(Part::Log), "the component has responded");
        };
        tokio::select! {
            () = check => {}
            () = probe => unreachable!("the probe never resolves"),
        }
    }
}
