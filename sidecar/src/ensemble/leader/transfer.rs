//! Transfers leadership to another member, so that stopping the leader does not cost an election timeout.

use std::{sync::Arc, time::Duration};

use openraft::async_runtime::watch::WatchReceiver;
use quorate_tree::MemberId;
use tokio::{
    sync::watch,
    time::{Instant, timeout, timeout_at},
};
use tracing::info;

use super::queue::LeaderHandle;
use crate::{
    advice::Diagnostic,
    config::limits,
    ensemble::{
        config::Timing,
        identity::MemberIdentity,
        leadership::{Leadership, changes::LeaderChanges, heartbeat_quorum::HeartbeatQuorum},
        raft::state_machine::Raft,
    },
};

/// The handles that a leadership transfer needs.
#[derive(Clone, Debug)]
pub(crate) struct LeadershipTransfer {
    pub(crate) raft: Raft,
    pub(crate) identity: Arc<MemberIdentity>,
    pub(crate) leader: LeaderHandle,
    pub(crate) followers: Arc<HeartbeatQuorum>,
    pub(crate) leadership: watch::Receiver<Leadership>,
    pub(crate) changes: LeaderChanges,
    pub(crate) timing: Timing,
}

/// Why a leadership transfer failed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", Diagnostic::from(self))]
pub(crate) enum TransferError {
    NotLeader { member: MemberId, to: MemberId },
    NoVote { member: MemberId },
    NotTaken { member: MemberId, within: Duration },
    Reelected { member: MemberId },
    Stopping { member: MemberId },
    Observer { to: MemberId },
}

impl From<&TransferError> for Diagnostic {
    fn from(error: &TransferError) -> Self {
        match error {
            TransferError::NotLeader { member, to } => {
                Self::new(format!("cannot transfer leadership to member {to}: member {member} is not the leader"))
                    .with_hint("send the request to the leader, which `quorate status` shows")
            }
            TransferError::NoVote { member } => {
                Self::new(format!("cannot transfer leadership to member {member}: it is not a voter"))
                    .with_hint("choose a voter from `quorate member list`")
            }
            TransferError::NotTaken { member, within } => Self::new(format!(
                "leadership transfer timed out: member {member} did not become leader within {within:?}"
            ))
            .with_hint("check that it is reachable and caught up, then retry"),
            TransferError::Reelected { member } => {
                Self::new(format!("member {member} did not become leader, and the previous leader was elected again"))
                    .with_hint("check that it is reachable and caught up, then retry")
            }
            TransferError::Stopping { member } => {
                Self::new(format!("cannot transfer leadership to member {member}: the leader is shutting down"))
                    .with_hint("wait for the election, then retry on the new leader")
            }
            TransferError::Observer { to } => Self::new(format!(
                "cannot transfer leadership to member {to}: this operation is not available on an observer"
            ))
            .with_hint("send the request to the leader, which `quorate status` shows on any member"),
        }
    }
}

impl LeadershipTransfer {
    /// Holds new proposals, waits until the target's log is complete, and makes it the leader. The members resend the
    /// held proposals to it.
    pub(crate) async fn run(&self, to: MemberId) -> Result<(), TransferError> {
        self.run_within(to, self.time_limit()).await
    }

    /// Like [`Self::run`], but also waits for an election on slow disks, so that an operator learns its outcome.
    pub(crate) async fn run_to_completion(&self, to: MemberId) -> Result<(), TransferError> {
        self.run_within(to, limits::TRANSFER_MAX).await
    }

    async fn run_within(&self, target: MemberId, within: Duration) -> Result<(), TransferError> {
        let mut leadership = self.leadership.clone();
        let current = *leadership.borrow_and_update();
        if !current.leads {
            return Err(TransferError::NotLeader { member: self.identity.member(), to: target });
        }
        if target == self.identity.member() {
            return Ok(());
        }
        if !self.voters().contains(&target) {
            return Err(TransferError::NoVote { member: target });
        }
        info!(to = %target, "transferring leadership");
        let time_limit = self.time_limit();
        let deadline = Instant::now() + within;
        let matched = timeout(time_limit, self.hold_until_matched(target)).await;
        let matched = matched.map_err(|_| TransferError::NotTaken { member: target, within: time_limit })?;
        let handed_over = async {
            matched?;
            self.changes.note_transfer(current.term);
            self.raft.trigger().transfer_leader(target.0.into()).await.ok()?;
            leadership.wait_for(|now| now.term > current.term && now.leader.is_some()).await.ok()?.leader
        };
        match timeout_at(deadline, handed_over).await {
            Ok(Some(leader)) if leader != self.identity.member() => Ok(()),
            Ok(None) => Err(TransferError::Stopping { member: target }),
            // If the target does not take over, this member campaigns and may win again.
            Ok(Some(_)) => Err(TransferError::Reelected { member: target }),
            Err(_) => Err(TransferError::NotTaken { member: target, within }),
        }
    }

    /// Gives up the leadership of `term` although replication may be stuck. A transfer needs a successor with the whole
    /// log. Otherwise, this leader stays silent for long enough that the others hold an election.
    pub(crate) async fn run_or_fall_silent(&self, successor: MemberId, term: u64) -> Result<(), TransferError> {
        if timeout(self.timing.slow_commit(), self.hold_until_matched(successor)).await.is_ok() {
            return self.run(successor).await;
        }
        self.followers.suspend_heartbeats(term, self.time_limit());
        tokio::time::sleep(self.time_limit()).await;
        Ok(())
    }

    fn time_limit(&self) -> Duration {
        self.timing.contact_lost() * 2
    }

    pub(crate) fn voters(&self) -> Vec<MemberId> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.voter_ids().filter_map(|id| u8::try_from(id).ok()).map(MemberId).collect()
    }

    pub(crate) fn matched_index(&self, member: MemberId) -> Option<u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let replication = metrics.replication.as_ref()?;
        replication.get(&member.0.into()).copied().flatten().map(|matched| matched.index)
    }

    /// Holds new proposals, and resolves when a member has the whole log, or with `None` if Raft has stopped.
    pub(crate) async fn hold_until_matched(&self, member: MemberId) -> Option<()> {
        self.leader.hold(self.time_limit()).await;
        // The metrics may not show the last entry yet, and a successor that lacks it rejects the transfer.
        let submitted = self.raft.with_raft_state(|state| state.log_ids.last().map(|last| last.index)).await.ok()?;
        let mut metrics = self.raft.metrics();
        loop {
            let last = metrics.borrow_and_update().last_log_index;
            if self.matched_index(member) >= last.max(submitted) {
                return Some(());
            }
            metrics.changed().await.ok()?;
        }
    }
}
