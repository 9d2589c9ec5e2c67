//! Whether the parts of this member make progress, whatever the others do.
//!
//! Once a beat each part is asked for a sign of life, one question at a time. What is counted are the beats that pass
//! without an answer, not time: a process that was stopped and goes on has missed none. A part that is silent for
//! [`MISSED_CHECKS_MAX`] of them hangs, and only a restart helps; a disk that is slow for seconds is none of that.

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

/// A part that answers nothing for so many beats hangs.
pub(crate) const MISSED_CHECKS_MAX: u32 = 6;

/// The parts that are asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    /// The task that agrees with the others.
    Agreement,
    /// The task that applies what was agreed.
    Applier,
    /// The thread that writes the log.
    Log,
}

/// How long each part has been silent.
#[derive(Debug, Default)]
pub(crate) struct Liveness {
    silent_beats: [AtomicU32; 3],
}

impl Liveness {
    /// Whether a part makes progress.
    pub(crate) fn beats(&self, part: Part) -> bool {
        self.silent(part).load(Ordering::Relaxed) < MISSED_CHECKS_MAX
    }

    fn silent(&self, part: Part) -> &AtomicU32 {
        &self.silent_beats[part as usize]
    }

    /// Asks one part again and again. Never resolves.
    pub(crate) async fn probe<F: Future<Output = ()>>(&self, part: Part, beat: Duration, ask: impl Fn() -> F) {
        let mut beats = interval(beat);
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

/// Asks the parts of this member for signs of life.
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
        // A part that has ended is silent for good; its end ends the whole member.
        let agreement = liveness.probe(Part::Agreement, CHECK_EVERY, || async {
            if raft.with_raft_state(|_state| ()).await.is_err() {
                std::future::pending().await
            }
        });
        let applier = liveness.probe(Part::Applier, CHECK_EVERY, || applier_moves(raft, replica));
        let log = liveness.probe(Part::Log, CHECK_EVERY, || log.sign_of_life());
        tokio::select! {
            biased;
            () = stop.cancelled() => {}
            _ = futures_util::future::join3(agreement, applier, log) => {}
        }
    }
}

/// Resolves when the applier has answered a question, or has applied something: after a start it may do so for long before it
/// gets to the question. Cancel safe.
pub(crate) async fn applier_moves(raft: &Raft, replica: &Replica) {
    let mut applied = replica.applied();
    // Not `with_state_machine`, which logs an error when nobody waits for its answer any more.
    let (answer, answered) = oneshot::channel();
    let asked = async {
        let asked = raft.external_state_machine_request(|_machine| async { _ = answer.send(()) }.boxed());
        if asked.await.is_err() || answered.await.is_err() {
            std::future::pending().await
        }
    };
    tokio::select! {
        () = asked => {}
        // The sender is the replica.
        _ = applied.changed() => {}
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::Notify;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn part_that_is_silent_for_long_hangs_until_it_answers_and_one_that_is_slow_does_not() {
        let (liveness, answer) = (Liveness::default(), Notify::new());
        let probe = liveness.probe(Part::Log, CHECK_EVERY, || answer.notified());
        let told = async {
            tokio::time::sleep(CHECK_EVERY * (MISSED_CHECKS_MAX - 1)).await;
            assert!(liveness.beats(Part::Log), "slow");

            tokio::time::sleep(CHECK_EVERY * 3).await;
            assert!(!liveness.beats(Part::Log), "silent");
            assert!(liveness.beats(Part::Applier));

            answer.notify_one();
            tokio::time::sleep(CHECK_EVERY).await;
            assert!(liveness.beats(Part::Log), "it has answered");
        };
        tokio::select! {
            () = told => {}
            () = probe => unreachable!("it never resolves"),
        }
    }
}
