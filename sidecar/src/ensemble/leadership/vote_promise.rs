//! A follower's promise, given with each heartbeat response, not to vote for another member for a short time. The
//! promises of a majority let the leader answer reads without a round trip
//! (`docs/decisions/0017-fewer-round-trips.md`).
//!
//! openraft has a longer lease, which is discarded when the leader's process has exited. This promise always holds,
//! unless the leader itself transfers leadership.

use std::time::Duration;

use parking_lot::Mutex;

use crate::{
    clock::{Clock, Moment},
    injection::is_injected,
};

/// The vote promise that this member most recently gave.
#[derive(Debug)]
pub(crate) struct VotePromise {
    lasts: Duration,
    given: Mutex<Moment>,
}

impl VotePromise {
    /// Starts with an active promise, because this member may have given one just before it restarted.
    pub(crate) fn new(lasts: Duration) -> Self {
        Self { lasts, given: Mutex::new(Clock::now()) }
    }

    /// Extends the promise. Call it before Raft processes a heartbeat, so that no vote can slip in between.
    pub(crate) fn renew(&self) {
        *self.given.lock() = Clock::now();
    }

    pub(crate) fn lasts(&self) -> Duration {
        self.lasts
    }

    pub(crate) fn is_over(&self) -> bool {
        self.remaining().is_zero() || is_injected("vote-during-a-read-lease")
    }

    /// Resolves when this member may vote.
    ///
    /// Cancel safe.
    pub(crate) async fn over(&self) {
        while !self.is_over() {
            tokio::time::sleep(self.remaining()).await;
        }
    }

    fn remaining(&self) -> Duration {
        (*self.given.lock() + self.lasts).remaining()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[quorate_testkit::test]
    async fn each_heartbeat_extends_the_vote_promise() {
        const LASTS: Duration = Duration::from_millis(20);
        let promise = VotePromise::new(LASTS);
        promise.over().await;
        assert!(promise.is_over());

        let before = Clock::now();
        promise.renew();
        promise.over().await;

        assert!(Clock::now().since(before) >= LASTS);
    }
}
