//! Passes the state machine's events on to the components that track the applied log.

use std::sync::{Arc, Weak};

use quorate_tree::{Command, Op, SessionId, StreamPosition, Tree, Zxid};
use tracing::info;

use crate::{
    clock::Clock,
    ensemble::{
        health::divergence::DigestMarks,
        identity::{MemberIdentity, registered_disks::RegisteredDisks},
        leader::session_changes::SessionChanges,
        pending::proposal_stream::ProposalStream,
        raft::state_machine::{Applied, ApplyListener, FollowUp},
        store::{applied_log::AppliedLog, snapshots::StoredSnapshot},
    },
    replica::{ApplyReport, Completion, LEADER_STREAM, Replica},
    storage::DataDir,
};

/// The [`ApplyListener`] of a member.
pub(crate) struct ApplyDispatcher {
    pub(crate) replica: Arc<Replica>,
    pub(crate) proposals: Arc<ProposalStream>,
    pub(crate) disks: Arc<RegisteredDisks>,
    pub(crate) session_changes: Arc<SessionChanges>,
    pub(crate) identity: Arc<MemberIdentity>,
    /// Weak, because the state machine briefly outlives its ensemble and must not keep the directory locked.
    pub(crate) dir: Weak<DataDir>,
    pub(crate) digests: Arc<DigestMarks>,
    pub(crate) source: Arc<AppliedLog>,
}

impl ApplyListener for ApplyDispatcher {
    fn take_completion(&self, position: &StreamPosition) -> Option<Completion> {
        self.proposals.take(position)
    }

    fn notify(&self, event: Applied<'_>) -> Option<FollowUp> {
        match event {
            Applied::Commands { before, commands, report } => return self.commands_applied(before, commands, report),
            Applied::Snapshot(snapshot) => return self.snapshot_installed(snapshot),
            Applied::Membership(membership) => {
                self.disks.set_voters(membership);
                self.identity.known().set_applied_membership(membership);
            }
            Applied::UpTo(entry) => self.source.reach(entry, self.replica.read(Tree::digest)),
        }
        None
    }
}

impl ApplyDispatcher {
    fn commands_applied(&self, before: Zxid, commands: &[Command], report: &ApplyReport) -> Option<FollowUp> {
        if report.own_gap {
            self.proposals.gap_seen();
        }
        self.session_changes.stamps().applied(before.next(), commands, Clock::now());
        self.digests.reached(&report.digest_marks);
        self.session_changes.set_ending(report.some_are_ending);
        for session in report.opened.iter().copied().chain(commands.iter().filter_map(session_of)) {
            self.session_changes.tell(session);
        }
        for command in commands {
            // Following the no-op of an earlier incarnation would resend the current one, and so retire every stream.
            if command.lane.seq == 1 && command.lane.incarnation == self.proposals.incarnation() {
                self.replica.read(|tree| self.proposals.follow(tree, self.identity.disk_id()));
            }
            if let Op::RaiseLevel { level } = command.op {
                info!(rules = level, "feature level raised");
                self.identity.set_level(self.replica.read(Tree::level));
            }
        }

        if commands.iter().any(|command| matches!(command.op, Op::ChangeMembers { .. })) {
            self.adopt_desired_membership();
            self.replica.read(|tree| self.disks.refresh(tree));
        }
        if commands.iter().any(|command| command.lane.member == LEADER_STREAM) {
            self.replica.read(|tree| self.session_changes.leader_applied(tree));
            if commands.iter().any(|command| matches!(command.op, Op::RegisterMember { .. })) {
                return self.disks_changed();
            }
        }
        None
    }

    fn snapshot_installed(&self, snapshot: &StoredSnapshot) -> Option<FollowUp> {
        let member = self.identity.member();
        let membership = snapshot.meta.last_membership.membership();
        info!(%member, index = snapshot.index(), zxid = %snapshot.zxid, "installed snapshot from the leader");
        self.digests.forget_own();
        self.disks.set_voters(membership);
        self.adopt_desired_membership();
        self.identity.known().set_applied_membership(membership);
        self.replica.read(|tree| self.proposals.skip_to(tree, self.identity.disk_id()));
        self.disks_changed()
    }

    fn adopt_desired_membership(&self) {
        if let Some(desired) = self.replica.read(|tree| tree.roster().cloned()) {
            self.identity.known().agreed(&desired);
        }
    }

    /// Reads the member table again, and joins the ensemble if this member's disk is now registered.
    fn disks_changed(&self) -> Option<FollowUp> {
        let identity = self.identity.clone();
        let ensemble_id = self.replica.read(|tree| {
            self.disks.refresh(tree);
            self.proposals.follow(tree, identity.disk_id());
            identity.set_level(tree.level());
            identity.set_first_zxid(tree.first_zxid());
            tree.ensemble_id()
        });
        let own = self.disks.registered(identity.member()) == Some(identity.disk_id());
        let ensemble_id = ensemble_id.filter(|_| own && !identity.joined())?;
        let dir = self.dir.upgrade()?;
        Some(Box::pin(async move { identity.join(dir, ensemble_id).await }))
    }
}

/// The session that a command resumes or closes.
fn session_of(command: &Command) -> Option<SessionId> {
    match &command.op {
        Op::AttachSession { session, .. } | Op::ExpireSession { session, .. } => Some(*session),
        Op::CloseSession { .. } => Some(command.author.session),
        Op::Create(_)
        | Op::SetData(_)
        | Op::SetAcl(_)
        | Op::Delete(_)
        | Op::Multi(_)
        | Op::Join(_)
        | Op::Leave { .. }
        | Op::Conditional(_) => None,
        Op::OpenSession { .. }
        | Op::AdvanceZxid { .. }
        | Op::Reap(_)
        | Op::PublishConfig { .. }
        | Op::RegisterMember { .. }
        | Op::RaiseLevel { .. }
        | Op::SetAccess { .. }
        | Op::ChangeMembers { .. }
        | Op::EnrolObserver => None,
    }
}
