//! Moves leadership away from a leader that is unreachable, or whose disk is stalled or nearly full.
//!
//! Such a leader still sends heartbeats, so no follower starts an election. This task gathers the facts, and acts on
//! the decision of the [`policy`].

mod commit_times;
mod policy;

use std::sync::Arc;

use openraft::async_runtime::watch::WatchReceiver;
use quorate_tree::MemberId;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use self::{
    commit_times::CommitTimes,
    policy::{Disk, Follower, Reason, Situation},
};
use super::{stalled_disk::CHECK_INTERVAL, status::StatusView};
use crate::{
    clock::sleep_with_others, ensemble::leader::transfer::LeadershipTransfer, injection::is_injected, status::Condition,
};

/// The task that gives up the leadership.
pub(crate) struct StepDown {
    pub(crate) view: Arc<StatusView>,
    pub(crate) hand_over: LeadershipTransfer,
}

impl StepDown {
    /// Runs until stopped. It is idle unless this member is the leader.
    pub(crate) async fn run(self, stop: CancellationToken) {
        let mut leadership = self.view.leadership.clone();
        let mut commits = CommitTimes::default();
        let check = async {
            while let Ok(term) = leadership.wait_for(|now| now.leads).await.map(|now| now.term) {
                let followers_commit = self.commits_are_prompt(term, &mut commits);
                if let Some((reason, successor)) = self.situation(term, followers_commit).decide() {
                    self.step_down(term, reason, successor).await;
                }
                sleep_with_others(self.view.timing.heartbeat_every()).await;
            }
        };
        stop.run_until_cancelled(check).await;
    }

    /// The member that should lead next; `None` if this one is not the leader, or no eligible voter responds.
    pub(crate) fn successor(&self, is_eligible: impl Fn(MemberId) -> bool) -> Option<MemberId> {
        let leadership = *self.view.leadership.borrow();
        self.situation(leadership.term, false).successor(is_eligible).filter(|_| leadership.leads)
    }

    async fn step_down(&self, term: u64, reason: Reason, successor: MemberId) {
        if reason == Reason::Unreachable && is_injected("keep-unreachable-leader") {
            return;
        }
        warn!(%successor, "transferring leadership because {reason}");
        let result = match reason {
            Reason::Unreachable => self.hand_over.run_or_fall_silent(successor, term).await,
            Reason::DiskStalled | Reason::DiskNearlyFull => self.hand_over.run(successor).await,
        };
        if let Err(error) = result {
            // On a stalled disk, a successful transfer also times out, because this member cannot store its vote.
            if self.view.is_blocked_by_disk() {
                // The channel closes when Raft stops, which also ends this task.
                _ = self.view.leadership.clone().wait_for(|now| now.term != term).await;
                return;
            }
            warn!(%error, "failed to transfer leadership; retrying");
            sleep(self.view.timing.step_down_retry()).await;
        }
    }

    fn commits_are_prompt(&self, term: u64, commits: &mut CommitTimes) -> bool {
        // A leader with a full queue proposes nothing, so no later commit could show that the followers have recovered.
        let is_blocked = !self.view.log.has_capacity();
        let metrics = self.view.raft.metrics();
        let metrics = metrics.borrow_watched();
        commits.sample(term, metrics.last_log_index, metrics.local_committed.map(|committed| committed.index));
        commits.waiting() < CHECK_INTERVAL && (commits.latest < CHECK_INTERVAL || is_blocked)
    }

    fn situation(&self, term: u64, followers_commit: bool) -> Situation {
        let voters = self.hand_over.voters();
        Situation {
            voters: voters.len(),
            disk: disk(self.view.is_disk_stalled(), *self.view.free_space.is_low.borrow()),
            followers_commit,
            followers: voters.into_iter().filter_map(|member| self.follower(member, term)).collect(),
        }
    }

    /// Returns `None` unless the member has recently responded to a heartbeat.
    fn follower(&self, member: MemberId, term: u64) -> Option<Follower> {
        let StatusView { peers, free_space, timing, .. } = &*self.view;
        let report = self.hand_over.followers.reports.of(member, term)?;
        let silent_for = Some(report.heard_at.elapsed()).filter(|silent_for| *silent_for <= timing.contact_lost())?;
        let is_late = report.late_since.is_some_and(|since| report.heard_at - since >= timing.stuck_after());
        let polled = peers.of(member);
        // The report on the forwarding stream is the more recent one.
        let is_low = free_space.low.lock().get(&member).copied();
        let is_low = is_low.unwrap_or_else(|| polled.report.is_some_and(|report| report.disk_low));
        Some(Follower {
            member,
            disk: disk(polled.condition == Condition::DiskStalled, is_low),
            is_blocked: report.is_stuck || is_late,
            distant_peers: report.distant_peers,
            matched: self.hand_over.matched_index(member),
            silent_for,
        })
    }
}

fn disk(is_stalled: bool, is_low: bool) -> Disk {
    match (is_stalled, is_low) {
        (true, _) => Disk::Stalled,
        (false, true) => Disk::NearlyFull,
        (false, false) => Disk::Healthy,
    }
}
