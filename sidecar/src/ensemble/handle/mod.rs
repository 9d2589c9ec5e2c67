//! [`Ensemble`], the handle through which the rest of the server uses a running member or observer.

mod init;
pub(super) mod members;
pub(super) mod observers;
pub(super) mod upgrade;

use std::{path::PathBuf, sync::Arc, time::Duration};

use futures_util::FutureExt as _;
use parking_lot::Mutex;
use quorate_proto::peer;
use quorate_tree::{Author, MemberId, Op, SessionId};
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::warn;

use super::{
    config::Timing,
    error::{EnsembleError, Failure, IsObserver, Stopped},
    health::{
        liveness::{Liveness, Part},
        memory::{MemoryStatus, monitor_memory},
        slowness::Slowness,
        stall::StallDetector,
        status::{NotReady, Readiness, Status, StatusView},
        step_down::StepDown,
    },
    leader::transfer::{LeadershipTransfer, TransferError},
    leadership::Leadership,
    membership::init::Initializer,
    peers::{links::Links, socket::PeerSockets},
    pending::{
        barriers::PendingBarriers,
        keepalives::{KeepaliveError, PendingKeepalives},
        proposal_stream::{NewProposal, ProposalStream},
        relayed::RelayedProposals,
    },
    raft::state_machine::Raft,
    store::{
        applied_log::AppliedLog,
        snapshots::{SnapshotCopy, SnapshotRequest, SnapshotWriteError, StoredSnapshot},
    },
    topology::{member_feeds::FeedDirectory, slots::Slots, upstream::UpstreamView},
};
use crate::{
    blocking::spawn_blocking,
    clock::sleep_with_others,
    config::MemoryBudget,
    injection::is_injected,
    opaque_arc::OpaqueArc,
    replica::{Completion, Replica, Settled},
    status::Role,
    storage::{DataDir, DiskSpace},
};

/// How long a server that is shutting down waits for its tasks before it aborts their connections.
const SHUTDOWN_GRACE: Duration = Duration::from_millis(200);

/// A handle to the consensus layer of a running member or observer. Clones share the same state.
#[derive(Clone, Debug)]
pub(crate) struct Ensemble {
    pub(super) parts: OpaqueArc<Parts>,
}

/// The components that both members and observers have.
#[derive(Debug)]
pub(super) struct Parts {
    pub(super) kind: Kind,
    /// Identifies this run of the sidecar, so that observers can detect a replication cycle.
    pub(super) process: u64,
    pub(super) timing: Timing,
    pub(super) replica: Arc<Replica>,
    pub(super) proposals: Arc<ProposalStream>,
    pub(super) relayed: Arc<RelayedProposals>,
    pub(super) keepalives: Arc<PendingKeepalives>,
    pub(super) barriers: Arc<PendingBarriers>,
    pub(super) source: Arc<AppliedLog>,
    pub(super) slots: Arc<Slots>,
    pub(super) space: DiskSpace,
    pub(super) sockets: PeerSockets,
    pub(super) readiness: watch::Receiver<Readiness>,
    pub(super) liveness: Arc<Liveness>,
    pub(super) stall: StallDetector,
    pub(super) slowness: Slowness,
    pub(super) member_feeds: Arc<FeedDirectory>,
    pub(super) snapshot_requests: mpsc::Sender<SnapshotRequest>,
    pub(super) failure: Arc<Failure>,
    pub(super) tasks: TaskTracker,
    pub(super) stop: CancellationToken,
    pub(super) hangup: CancellationToken,
}

#[derive(Debug)]
pub(super) enum Kind {
    Voter(Voter),
    Observer(Arc<UpstreamView>),
}

/// The components that only a member has.
#[derive(Debug)]
pub(super) struct Voter {
    pub(super) raft: Raft,
    /// The data directory. [`Ensemble::stop`] takes it, to release the directory's lock.
    pub(super) dir: Mutex<Option<Arc<DataDir>>>,
    pub(super) view: Arc<StatusView>,
    pub(super) hand_over: LeadershipTransfer,
    pub(super) links: Links,
    pub(super) initializer: Arc<Initializer>,
    /// See [`Ensemble::quarantine_dir`].
    pub(super) quarantine: Mutex<Option<PathBuf>>,
}

impl Voter {
    /// The smallest budget of all members, and the first member that has it.
    fn smallest_budget(&self) -> (MemoryBudget, MemberId) {
        let own = (self.view.replica.budget(), self.view.identity.member());
        self.view.peers.smallest_budget().map_or(own, |peer| peer.min(own))
    }
}

impl Parts {
    pub(super) fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        // Boxed, so that Tokio's task code is compiled once.
        self.tasks.spawn(self.failure.guard(name, task.boxed()));
    }
}

impl Ensemble {
    /// What this sidecar reports to its observers.
    pub(super) fn feed_state(&self) -> peer::FeedState {
        let parts = &self.parts;
        let serves = parts.readiness.borrow().is_ready() && !self.is_stalled();
        let position = match &parts.kind {
            Kind::Voter(voter) => {
                let Leadership { term, leader, leads } = *voter.view.leadership.borrow();
                let own = if serves { parts.slots.free_slot_hops(!leads) } else { 0 };
                let leader = leader.map_or(0, |leader| leader.0.into());
                let free_slot_depth = parts.member_feeds.free_slot_depth(own);
                peer::FeedState {
                    path: vec![parts.process],
                    leads,
                    leader,
                    term,
                    free_slot_depth,
                    ..Default::default()
                }
            }
            Kind::Observer(view) => {
                let mut state = view.upstream_state();
                state.path.extend((!state.path.is_empty()).then_some(parts.process));
                peer::FeedState { leads: false, ..state }
            }
        };
        let applied_index = parts.replica.applied().borrow().log_index;
        let downstream = parts.slots.taken() as u32;
        let memory_limit_bytes = self.tree_budget().limit();
        peer::FeedState {
            serves,
            memory_limit_bytes,
            writes_refused: self.writes_refused(),
            applied_index,
            downstream,
            ..position
        }
    }

    pub(super) fn voter(&self) -> Result<&Voter, IsObserver> {
        match &self.parts.kind {
            Kind::Voter(voter) => Ok(voter),
            Kind::Observer(_) => Err(IsObserver),
        }
    }

    /// Proposes commands, in call order. Never waits, because callers hold permits that limit the pending proposals.
    /// A completion is resolved when this server applies its command, and dropped if the outcome is unknown.
    pub(crate) fn propose(&self, proposals: Vec<NewProposal>) {
        self.parts.proposals.propose(proposals);
    }

    /// Proposes a command that belongs to no session, and waits for its outcome.
    ///
    /// # Cancel safety
    /// Cancel safe: the command stays in flight, and its outcome is discarded.
    pub(crate) async fn ask(&self, op: Op) -> Result<Settled, Stopped> {
        let (ticket, settled) = oneshot::channel();
        self.propose(vec![NewProposal::new(Author::default(), op, Completion::Ticket(ticket))]);
        settled.await.map_err(|_dropped| Stopped)
    }

    /// Renews a session. Resolves when a quorum has confirmed the leader since this call, and the local replica has
    /// applied that leader's commit index. Never resolves without a quorum or on a stalled replica, so callers need a
    /// deadline. The session is renewed even if the future is dropped.
    pub(crate) fn touch(
        &self,
        session: SessionId,
    ) -> impl Future<Output = Result<(), KeepaliveError>> + Send + 'static + use<> {
        let renewed = self.parts.keepalives.touch(session);
        let parts = self.parts.clone();
        async move {
            let index = renewed.await?;
            if !is_injected("heartbeat-from-stalled-replica") {
                parts.stall.wait_for(&parts.replica, index, parts.timing).await;
            }
            Ok(())
        }
    }

    /// Whether heartbeats are held up because the local replica does not apply the log.
    pub(crate) fn is_stalled(&self) -> bool {
        self.parts.stall.is_stalled(&self.parts.replica, self.parts.timing)
            || self.voter().is_ok_and(|voter| voter.view.is_blocked_by_disk())
    }

    /// Resolves with the read index: a local read is linearizable once the replica has applied it. Never resolves
    /// without a leader that has a quorum, so callers need a deadline.
    pub(crate) fn barrier(&self) -> impl Future<Output = Result<u64, Stopped>> + Send + 'static + use<> {
        self.parts.barriers.wait()
    }

    /// Resolves when the local replica has every write that was acknowledged before this call. Never resolves without
    /// a leader that has a quorum, so callers need a deadline.
    pub(crate) fn catch_up(&self) -> impl Future<Output = Result<(), Stopped>> + Send + 'static + use<> {
        let barrier = self.barrier();
        let mut applied = self.parts.replica.applied();
        async move {
            let index = if is_injected("read-without-the-leader") { 0 } else { barrier.await? };
            applied.wait_for(|applied| applied.log_index >= index).await.map(drop).map_err(|_ended| Stopped)
        }
    }

    /// Whether writes must be rejected before they are proposed, because too many members are low on disk space.
    pub(crate) fn writes_refused(&self) -> bool {
        match &self.parts.kind {
            Kind::Voter(voter) => voter.view.contact.borrow().writes_refused,
            Kind::Observer(view) => view.writes_refused(),
        }
    }

    /// The budget of the member with the least memory, which limits the tree.
    pub(crate) fn tree_budget(&self) -> MemoryBudget {
        match &self.parts.kind {
            Kind::Voter(voter) => voter.smallest_budget().0,
            Kind::Observer(view) => view.tree_budget(),
        }
    }

    pub(crate) fn memory(&self) -> MemoryStatus {
        let replica = &self.parts.replica;
        MemoryStatus {
            tree_bytes: replica.read(|tree| tree.memory().total),
            own: replica.budget(),
            ensemble: self.tree_budget(),
            smallest_member: self.voter().ok().map(|voter| voter.smallest_budget().1),
        }
    }

    /// Logs while the tree is near its budget, or while something slows this server down. Never resolves.
    pub(crate) async fn monitor(&self) {
        let view = self.voter().ok().map(|voter| &voter.view);
        let causes = || {
            let round_trip = view.and_then(|view| view.peers.slow_round_trip());
            let stuck = view.and_then(|view| view.contact.borrow().stuck);
            [self.parts.sockets.names.check(), round_trip, stuck.map(|stuck| stuck.to_string())]
        };
        tokio::join!(monitor_memory(|| self.memory()), self.parts.slowness.monitor(causes), self.monitor_quarantine());
    }

    /// What currently slows this server down.
    pub(crate) fn slowness(&self) -> Vec<String> {
        self.parts.slowness.warnings()
    }

    /// The current status of this server.
    pub(crate) fn status(&self) -> Status {
        let status = match &self.parts.kind {
            Kind::Voter(voter) => voter.view.status(),
            Kind::Observer(view) => observer_status(view, &self.parts),
        };
        let pending_write_age = self.parts.source.log().pending_write_age();
        Status { fed: self.parts.slots.taken(), pending_write_age, ..status }
    }

    /// The directory into which this server has quarantined unusable data, if any.
    pub(crate) fn quarantine_dir(&self) -> Option<PathBuf> {
        self.quarantine().lock().clone()
    }

    fn quarantine(&self) -> &Mutex<Option<PathBuf>> {
        match &self.parts.kind {
            Kind::Voter(voter) => &voter.quarantine,
            Kind::Observer(view) => &view.quarantine,
        }
    }

    /// Forgets the quarantined data once an operator has deleted it. Never resolves.
    async fn monitor_quarantine(&self) {
        loop {
            sleep_with_others(self.parts.timing.lag_checked_every()).await;
            if let Some(dir) = self.quarantine_dir()
                && spawn_blocking(move || !dir.exists()).await.unwrap_or(false)
            {
                *self.quarantine().lock() = None;
            }
        }
    }

    /// The free space monitor of this server's disk. Tests use it to simulate a nearly full disk.
    pub(crate) fn disk_space(&self) -> &DiskSpace {
        &self.parts.space
    }

    /// Subscribes to whether this server can serve clients.
    pub(crate) fn readiness(&self) -> watch::Receiver<Readiness> {
        self.parts.readiness.clone()
    }

    /// Whether a component of this server is responsive, regardless of the state of the other servers.
    pub(crate) fn beats(&self, part: Part) -> bool {
        self.parts.liveness.beats(part)
    }

    /// Resolves with the first fatal error, such as a disk failure or a diverged replica.
    pub(crate) async fn failed(&self) -> Arc<EnsembleError> {
        self.parts.failure.failed().await
    }

    /// Writes a snapshot now. Returns its zxid and size in bytes when it is on disk.
    ///
    /// # Cancel safety
    /// Cancel safe: the snapshot is still written.
    pub(crate) async fn take_snapshot(&self) -> Result<(quorate_tree::Zxid, u64), SnapshotWriteError> {
        let snapshot = self.write_snapshot().await?;
        Ok((snapshot.zxid, snapshot.bytes))
    }

    /// Writes a snapshot now, and opens its file.
    ///
    /// # Cancel safety
    /// Cancel safe: the snapshot is still written.
    pub(crate) async fn back_up(&self) -> Result<SnapshotCopy, SnapshotWriteError> {
        let snapshot = self.write_snapshot().await?;
        let snapshots = self.parts.source.snapshots();
        let opening = spawn_blocking(move || snapshots.copy(&snapshot));
        Ok(opening.await.map_err(|panicked| SnapshotWriteError::Aborted(panicked.to_string()))??)
    }

    async fn write_snapshot(&self) -> Result<StoredSnapshot, SnapshotWriteError> {
        let (request, answer) = oneshot::channel();
        self.parts.snapshot_requests.send(request).await.map_err(|_closed| SnapshotWriteError::Stopped)?;
        answer.await.map_err(|_dropped| SnapshotWriteError::Stopped)?
    }

    /// Transfers leadership to `to`, or to the best successor if it is `None`. If this server is not the leader,
    /// it succeeds without effect for `None`, and fails otherwise.
    ///
    /// # Cancel safety
    /// Cancel safe: proposals are held for a bounded time only.
    pub(crate) async fn hand_over(&self, to: Option<MemberId>) -> Result<(), TransferError> {
        let Ok(Voter { view, hand_over, .. }) = self.voter() else {
            return to.map_or(Ok(()), |to| Err(TransferError::Observer { to }));
        };
        if let Some(to) = to {
            return hand_over.run_to_completion(to).await;
        }
        let step_down = StepDown { view: view.clone(), hand_over: hand_over.clone() };
        let Some(successor) = step_down.successor(|_| true) else { return Ok(()) };
        hand_over.run(successor).await
    }

    /// Stops all tasks, waits for them, and flushes and closes the log.
    pub(crate) async fn stop(&self) {
        self.parts.stop.cancel();
        if let Ok(voter) = self.voter()
            && let Err(error) = voter.raft.shutdown().await
        {
            warn!(%error, "Raft did not shut down cleanly; check the log for an earlier error before restarting");
        }
        self.parts.tasks.close();
        let stopped = tokio::time::timeout(SHUTDOWN_GRACE, self.parts.tasks.wait()).await;
        // Close the remaining connections, on both sides.
        self.parts.hangup.cancel();
        if stopped.is_err() {
            self.parts.tasks.wait().await;
        }
        self.parts.source.log().close().await;
        if let Ok(voter) = self.voter() {
            drop(voter.dir.lock().take());
        }
    }
}

fn observer_status(view: &UpstreamView, parts: &Parts) -> Status {
    let log = parts.source.log();
    let applied_index = parts.replica.applied().borrow().log_index;
    let has_leader = !parts.readiness.borrow().missing.contains(&NotReady::NoLeader);
    let space = parts.space.last();
    let link = view.link();
    let link = link.borrow();
    Status {
        role: Role::Observer,
        ensemble_id: view.lineage.lock().ensemble_id,
        leader: u8::try_from(link.state.leader).ok().filter(|id| has_leader && *id != 0).map(MemberId),
        term: link.state.term,
        last_log_index: applied_index,
        commit_index: link.state.applied_index.max(applied_index),
        applied_index,
        log_bytes: log.bytes_after(None),
        disk_free_bytes: space.map(|space| space.free_bytes),
        observer_disk_scarce: space.is_some_and(|space| space.scarce),
        snapshot_index: parts.source.snapshots().current().map_or(0, |snapshot| snapshot.index()),
        purged_index: log.state().purged.map_or(0, |purged| purged.index),
        members: view.members.lock().clone(),
        upstream: Some(link.upstream.ok_or_else(|| link.trouble.clone())),
        hops: link.state.path.len(),
        ..Status::default()
    }
}
