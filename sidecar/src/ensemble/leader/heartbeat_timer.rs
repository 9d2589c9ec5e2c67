//! When heartbeats are sent, and when the Raft crate looks whether an election is due.
//!
//! The crate has one clock for both, which wakes its core eighty times a second. It runs only while this member knows no leader
//! or does not hear from it.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use openraft::async_runtime::watch::WatchReceiver;
use quorate_tree::MemberId;
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};
use tokio_util::sync::CancellationToken;

use crate::{
    clock::sleep_with_others,
    ensemble::{
        config::Timing,
        leadership::{Contact, Leadership, heartbeat_quorum::HeartbeatQuorum},
        raft::state_machine::Raft,
    },
};

/// Keeps the time for the Raft crate.
pub(crate) struct HeartbeatTimer {
    pub(crate) member: MemberId,
    pub(crate) raft: Raft,
    pub(crate) followers: Arc<HeartbeatQuorum>,
    pub(crate) contact: watch::Sender<Contact>,
    pub(crate) leadership: watch::Receiver<Leadership>,
    pub(crate) timing: Timing,
}

impl HeartbeatTimer {
    /// Runs until stopped.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        loop {
            let now = *self.leadership.borrow_and_update();
            let keep_time = async {
                match now.leader {
                    Some(_) if now.leads => self.lead(now.term).await,
                    Some(_) => self.follow().await,
                    None => self.raft.runtime_config().tick(true),
                }
                // Whoever follows the core ends this member.
                std::future::pending::<()>().await;
            };
            let mut leadership = self.leadership.clone();
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                changed = leadership.changed() => if changed.is_err() { return },
                () = keep_time => {}
            }
        }
    }

    /// Returns when the core has ended.
    async fn lead(&self, term: u64) {
        self.raft.runtime_config().tick(false);
        // Nothing is known of a majority at first, nor until new voters have answered.
        let mut known_at = Instant::now();
        loop {
            let (is_alone, voters) = {
                let metrics = self.raft.metrics();
                let metrics = metrics.borrow_watched();
                let voters = metrics.membership_config.membership().get_joint_config();
                self.followers.confirm(term, self.member, voters);
                let count = voters.iter().map(BTreeSet::len).max().unwrap_or_default();
                (metrics.membership_config.membership().nodes().count() == 1, count)
            };
            let state = self.followers.leader_state();
            if let Some(state) = &state {
                Contact::told(&self.contact, state, self.timing);
                known_at = Instant::now();
            }
            let silent = state.map_or(known_at.elapsed(), |state| Duration::from_millis(state.silent_ms.into()));
            let makes_way = voters > 3 && makes_way(silent, self.timing);
            self.followers.keep_still(term, makes_way);
            if !is_alone && !makes_way && self.raft.trigger().heartbeat().await.is_err() {
                return;
            }
            sleep_with_others(self.timing.heartbeat_every()).await;
        }
    }

    async fn follow(&self) {
        let mut contact = self.contact.subscribe();
        loop {
            // No election is due before the lease has ended.
            let overdue_at = contact.borrow_and_update().heard.map(|heard| heard + self.timing.lease());
            let is_overdue = overdue_at.is_none_or(|at| at <= Instant::now());
            self.raft.runtime_config().tick(is_overdue);
            if is_overdue {
                self.contact.send_if_modified(|contact| !std::mem::replace(&mut contact.is_overdue, true));
                contact.mark_unchanged();
            }
            tokio::select! {
                // The sender is here.
                _ = contact.changed() => {}
                () = sleep_until(overdue_at.unwrap_or_else(Instant::now)), if !is_overdue => {}
            }
        }
    }
}

/// Whether a leader that no majority has answered for so long keeps still for a while. It may still reach a member that the majority
/// needs, and would keep it from voting for another. Three members have no such case, and a leader that was silent for a moment goes on
/// there.
fn makes_way(silent: Duration, timing: Timing) -> bool {
    let lost_for = silent.saturating_sub(timing.lease());
    !lost_for.is_zero() && (lost_for.as_nanos() / timing.contact_lost().as_nanos()).is_multiple_of(2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_without_a_majority_keeps_still_every_other_time() {
        let timing = Timing::of(Duration::from_millis(600));
        let still = |silent_ms| makes_way(Duration::from_millis(silent_ms), timing);

        let told: Vec<bool> = [0, 299, 301, 899, 901, 1499, 1501].map(still).into();
        assert_eq!(told, [false, false, true, true, false, false, true]);
    }
}
