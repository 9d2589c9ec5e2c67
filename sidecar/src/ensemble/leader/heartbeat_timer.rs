//! Schedules the leader's heartbeats, and notices on a follower when they are overdue.
//!
//! openraft's own heartbeat timer is off, because each heartbeat carries the leader's current state, and an idle member
//! is cheaper if its timers fire together.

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
        store::election_pause::ElectionPause,
    },
};

/// The task that triggers heartbeats, or waits for them.
pub(crate) struct HeartbeatTimer {
    pub(crate) member: MemberId,
    pub(crate) raft: Raft,
    pub(crate) election_pause: Arc<ElectionPause>,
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
                    None => {}
                }
                // Wait for a leadership change. If Raft has stopped, `leader_watch` shuts this member down.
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

    /// Sends heartbeats as the leader of `term`. Returns when Raft has stopped.
    async fn lead(&self, term: u64) {
        // There is no quorum confirmation at the start of a term, or until new voters have responded.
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
            if self.followers.heartbeats_suspended(term) {
                // A leader that is stepping down must not attract the clients and observers of its followers.
                let heard = Instant::now().checked_sub(self.timing.contact_lost());
                self.contact.send_modify(|contact| contact.heard = heard);
            } else if let Some(state) = &state {
                Contact::record(&self.contact, state, None, self.timing);
                self.election_pause.leader_heard();
                known_at = Instant::now();
            }
            let silent = state.map_or(known_at.elapsed(), |state| Duration::from_millis(state.silent_ms.into()));
            if voters > 3 && should_suspend(silent, self.timing) {
                self.followers.suspend_heartbeats(term, self.timing.heartbeat_every() * 2);
            }
            if !is_alone && self.raft.trigger().heartbeat().await.is_err() {
                return;
            }
            sleep_with_others(self.timing.heartbeat_every()).await;
        }
    }

    async fn follow(&self) {
        let mut contact = self.contact.subscribe();
        loop {
            let overdue_at = contact.borrow_and_update().heard.map(|heard| heard + self.timing.lease());
            let is_overdue = overdue_at.is_none_or(|at| at <= Instant::now());
            if is_overdue {
                self.contact.send_if_modified(|contact| !std::mem::replace(&mut contact.is_overdue, true));
                contact.mark_unchanged();
            }
            tokio::select! {
                // This cannot fail, because `self` owns the sender.
                _ = contact.changed() => {}
                () = sleep_until(overdue_at.unwrap_or_else(Instant::now)), if !is_overdue => {}
            }
        }
    }
}

/// Whether a leader that has had no quorum for `silent` should suspend its heartbeats, which it does in alternating
/// periods. It may still reach a member that the majority needs, and its heartbeats would stop that member from voting.
/// This cannot happen with three voters, so the caller skips it there.
fn should_suspend(silent: Duration, timing: Timing) -> bool {
    let lost_for = silent.saturating_sub(timing.contact_lost());
    !lost_for.is_zero() && (lost_for.as_nanos() / timing.contact_lost().as_nanos()).is_multiple_of(2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_without_a_quorum_suspends_heartbeats_in_alternating_periods() {
        let timing = Timing::of(Duration::from_millis(600));
        let still = |silent_ms| should_suspend(Duration::from_millis(silent_ms), timing);

        let suspended: Vec<bool> = [0, 599, 601, 1199, 1201, 1799, 1801].map(still).into();
        assert_eq!(suspended, [false, false, true, true, false, false, true]);
    }
}
