//! Decides whether a contender that leaves may delete the node of its queue, or must leave that to the reaper.
//!
//! If Curator or go-zookeeper finds a lock's path missing, it makes sure that the path exists and joins again, but only a
//! few times. The path that it sees in between may be one that another contender has just created. That contender's
//! server has then applied the failed attempt before it receives the request to leave, and keeps the path.

use std::time::Duration;

use parking_lot::Mutex;
use quorate_proto::queue::Label;
use quorate_tree::{CreateMode, Op, Outcome, Refusal, Refused, name_of};
use tokio::time::Instant;

/// How long a client may take between its two attempts.
const REMEMBERED_FOR: Duration = Duration::from_secs(10);

/// When a contender last failed to join any queue because its path was missing. This is not replicated.
#[derive(Debug, Default)]
pub(super) struct MissingParents(Mutex<Option<Instant>>);

impl MissingParents {
    #[inline]
    pub(super) fn observe(&self, op: &Op, outcome: &Outcome) {
        if let (Op::Create(create), Err(Refused { reason: Refusal::NoNode, .. })) = (op, outcome)
            && create.mode == CreateMode::EphemeralSequential
            && Label::of_prefix(name_of(&create.path)).is_some()
        {
            *self.0.lock() = Some(Instant::now());
        }
    }

    pub(super) fn is_recent(&self) -> bool {
        self.0.lock().is_some_and(|at| at.elapsed() < REMEMBERED_FOR)
    }
}
