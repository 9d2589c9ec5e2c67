//! Implements openraft's state machine: decodes committed entries, applies them to the replica, and notifies one
//! [`ApplyListener`].

use std::{
    io,
    sync::{Arc, atomic::Ordering},
};

use futures_util::{
    Stream, TryStreamExt,
    future::{BoxFuture, OptionFuture},
};
use openraft::{
    EntryPayload, OptionalSend, RaftSnapshotBuilder,
    storage::{EntryResponder, RaftStateMachine},
    vote::RaftLeaderId,
};
use quorate_tree::{Command, StreamPosition, Tree, Zxid};
use tracing::Span;

use crate::{
    blocking::spawn_blocking,
    ensemble::{
        codec::{
            command::{Batch, decode_batch},
            types::{BatchBytes, EntryApplied, LeaderId, LogId, Membership, TypedMembership, TypedSnapshotMeta, Types},
            undecodable,
        },
        store::snapshots::{SnapshotPoint, SnapshotStore, StoredSnapshot},
    },
    injection::{CommittedEntry, ON_COMMIT, hook, is_injected},
    opaque_arc::OpaqueArc,
    replica::{ApplyReport, Completion, LEADER_STREAM, Replica},
    storage::EntryId,
    telemetry::traces,
};

/// How many commands use one unit of Tokio's budget, of which a task has 128 before it must yield.
const COMMANDS_PER_BUDGET_UNIT: usize = 16;

pub(crate) type Raft = OpaqueArc<openraft::Raft<Types, StateMachine>>;
pub(crate) type TypedSnapshot = openraft::Snapshot<<LeaderId as RaftLeaderId>::Committed, Membership, SnapshotFile>;

/// openraft's handle for a snapshot: a file to send, or a received snapshot that is already loaded.
#[derive(Debug)]
pub(crate) struct SnapshotFile {
    pub(crate) stored: StoredSnapshot,
    /// The loaded tree, if the snapshot was received from the leader.
    pub(crate) tree: Option<Box<Tree>>,
}

/// The only way in which the state machine reaches the layers above it. Neither method may block.
pub(crate) trait ApplyListener: Send + Sync {
    /// Takes the completion of a pending proposal that is about to be applied. Called with the replica locked.
    fn take_completion(&self, position: &StreamPosition) -> Option<Completion>;

    /// Reacts to a change. The state machine awaits the returned future, if any, before it continues.
    fn notify(&self, event: Applied<'_>) -> Option<FollowUp>;
}

/// A write to the data directory that must complete before the next entry is applied.
pub(crate) type FollowUp = BoxFuture<'static, io::Result<()>>;

/// A change that the state machine has made.
pub(crate) enum Applied<'a> {
    /// The commands of one entry. `before` is the zxid that precedes the first one.
    Commands { before: Zxid, commands: &'a [Command], report: &'a ApplyReport },
    /// A new Raft membership.
    Membership(&'a Membership),
    /// A snapshot from the leader, which has replaced the replica.
    Snapshot(&'a StoredSnapshot),
    /// The replica reflects exactly the log up to this entry.
    UpTo(EntryId),
}

/// Applies committed entries to the replica.
pub(crate) struct StateMachine {
    replica: Arc<Replica>,
    snapshots: Arc<SnapshotStore>,
    listener: Box<dyn ApplyListener>,
    applied: Option<LogId>,
    membership: TypedMembership,
}

impl StateMachine {
    /// Starts from the replica's current state, which is that of the current snapshot, or empty.
    pub(crate) async fn new(
        replica: Arc<Replica>,
        snapshots: Arc<SnapshotStore>,
        listener: Box<dyn ApplyListener>,
    ) -> io::Result<Self> {
        let loaded = snapshots.current().map(|snapshot| snapshot.meta).unwrap_or_default();
        let machine =
            Self { replica, snapshots, listener, applied: loaded.last_log_id, membership: loaded.last_membership };
        machine.notify(Applied::Membership(machine.membership.membership())).await?;
        machine.notify_position().await?;
        Ok(machine)
    }

    async fn notify(&self, event: Applied<'_>) -> io::Result<()> {
        OptionFuture::from(self.listener.notify(event)).await.unwrap_or(Ok(()))
    }

    async fn notify_position(&self) -> io::Result<()> {
        let Some(LogId { index, leader_id }) = self.applied else { return Ok(()) };
        self.notify(Applied::UpTo(EntryId { index, term: leader_id.term })).await
    }

    /// Freezes the current state for a snapshot. Returns `None` if no entry has been applied yet.
    pub(crate) fn freeze(&mut self) -> Option<SnapshotPoint> {
        let applied = self.applied?;
        let (zxid, digest) = self.replica.with_tree_mut(|tree| {
            tree.freeze();
            (tree.zxid(), tree.digest())
        });
        Some(SnapshotPoint { applied, membership: self.membership.clone(), zxid, digest })
    }

    async fn apply_commands(&self, index: u64, Batch { commands, traceparents }: &Batch) -> io::Result<()> {
        let spans: Vec<_> = traceparents.iter().map(|caller| apply_span(index, caller)).collect();
        let before = self.replica.applied().borrow().zxid;
        let mut report = self.replica.apply(index, commands, &mut |of| self.listener.take_completion(of));
        while let left @ [_, ..] = &commands[report.applied..] {
            tokio::task::yield_now().await;
            report.add(self.replica.apply(index, left, &mut |of| self.listener.take_completion(of)));
        }
        drop(spans);
        self.notify(Applied::Commands { before, commands, report: &report }).await
    }

    /// An injected bug: renumbers duplicate proposals, so that they are applied again.
    fn renumber_repeats(&self, commands: &mut [Command]) {
        self.replica.read(|tree| {
            for Command { lane: position, .. } in
                commands.iter_mut().filter(|command| command.lane.member != LEADER_STREAM)
            {
                position.seq = position.seq.max(tree.next_in_lane(position.member, position.incarnation).unwrap_or(0));
            }
        });
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = PreparedSnapshot;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, TypedMembership)> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let index = entry.log_id.index;
            let mut commands = 0;
            match entry.payload {
                EntryPayload::Blank => self.apply_commands(index, &Batch::default()).await?,
                EntryPayload::Membership(membership) => {
                    self.notify(Applied::Membership(&membership)).await?;
                    self.membership = TypedMembership::new(Some(entry.log_id), membership);
                    self.apply_commands(index, &Batch::default()).await?;
                }
                EntryPayload::Normal(BatchBytes(batch)) => {
                    let voters = self.membership.membership().get_joint_config();
                    if let Some(report) = hook(&ON_COMMIT) {
                        report(CommittedEntry { term: entry.log_id.leader_id.term, index, voters, payload: &batch });
                    }
                    let mut batch = decode_batch(batch).map_err(|error| undecodable(index, error))?;
                    if is_injected("apply-twice") {
                        self.renumber_repeats(&mut batch.commands);
                    }
                    self.apply_commands(index, &batch).await?;
                    commands = batch.commands.len();
                }
            }
            self.applied = Some(entry.log_id);
            if let Some(responder) = responder {
                responder.send(EntryApplied);
            }
            // Yield periodically, because catching up can take a long time.
            for _ in 0..=commands / COMMANDS_PER_BUDGET_UNIT {
                tokio::task::coop::consume_budget().await;
            }
        }
        self.notify_position().await
    }

    /// Returns only a snapshot that [`super::compaction`] has already written. A failure in openraft's builder would be
    /// fatal, whereas a failed snapshot should just be retried.
    async fn try_create_snapshot_builder(&mut self, _force: bool) -> Option<PreparedSnapshot> {
        // A newer snapshot from the leader may have been installed since this one was written.
        let current = self.snapshots.current();
        let is_newest = |stored: &StoredSnapshot| current.is_none_or(|current| current.index() <= stored.index());
        let stored = self.snapshots.take_prepared().filter(is_newest)?;
        self.snapshots.install(stored.clone());
        Some(PreparedSnapshot(stored))
    }

    async fn get_snapshot_builder(&mut self) -> PreparedSnapshot {
        unreachable!("openraft calls `try_create_snapshot_builder`")
    }

    async fn install_snapshot(&mut self, meta: &TypedSnapshotMeta, snapshot: SnapshotFile) -> io::Result<()> {
        let SnapshotFile { stored, tree } = snapshot;
        let index = stored.index();
        let replica = self.replica.clone();
        let snapshot_store = self.snapshots.clone();
        let install = move || -> io::Result<StoredSnapshot> {
            let tree = match tree {
                Some(tree) => *tree,
                None => snapshot_store.load(&stored)?,
            };
            // Increment before replacing the tree, so that a concurrent snapshot writer detects the replacement.
            snapshot_store.installs.fetch_add(1, Ordering::AcqRel);
            replica.install(tree, index);
            Ok(stored)
        };
        let stored = spawn_blocking(install).await.map_err(io::Error::other)??;
        self.snapshots.install(stored.clone());
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.notify_position().await?;
        self.notify(Applied::Snapshot(&stored)).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<TypedSnapshot>> {
        let stored = self.snapshots.current();
        Ok(stored
            .map(|stored| TypedSnapshot { meta: stored.meta.clone(), snapshot: SnapshotFile { stored, tree: None } }))
    }
}

/// A snapshot builder for a snapshot that is already on disk.
#[derive(Debug)]
pub(crate) struct PreparedSnapshot(StoredSnapshot);

impl RaftSnapshotBuilder<Types> for PreparedSnapshot {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> io::Result<TypedSnapshot> {
        let stored = self.0.clone();
        Ok(TypedSnapshot { meta: stored.meta.clone(), snapshot: SnapshotFile { stored, tree: None } })
    }
}

/// Creates the span for applying an entry, as part of a caller's trace.
fn apply_span(index: u64, caller: &str) -> Span {
    let span = tracing::info_span!(target: "quorate", "quorate.apply", index);
    traces::continue_from(&span, caller);
    span
}
