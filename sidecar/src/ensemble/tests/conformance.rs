//! Runs openraft's storage conformance suite against the log store and the state machine, with synced writes as in
//! production. The suite never reopens a store; `store/log.rs` tests that.

use std::io;

use bytes::Bytes;
use futures_util::Stream;
use openraft::{
    OptionalSend, RaftSnapshotBuilder, StorageError,
    storage::{EntryResponder, RaftStateMachine},
    testing::log::{StoreBuilder, Suite},
    type_config::alias::SnapshotOf,
};
use tokio::sync::watch;

use super::*;
use crate::{
    ensemble::{
        codec::types::{LogId, TypedMembership, TypedSnapshotMeta as SuiteMeta, Types},
        dispatch::apply::ApplyDispatcher,
        health::divergence::DigestMarks,
        identity::{MemberIdentity, registered_disks::RegisteredDisks},
        leader::queue::LeaderHandle,
        pending::proposal_stream::ProposalStream,
        raft::state_machine::{PreparedSnapshot, SnapshotFile, StateMachine},
        store::{
            applied_log::AppliedLog,
            log::LogStore,
            snapshots::{SnapshotPoint, SnapshotStore, StoredSnapshot},
        },
    },
    replica::AppliedTo,
    storage::DataDir,
};

type SuiteSnapshot = SnapshotOf<Types, Option<Transfer>>;

/// The state machine plus a stand-in for the compactor. The suite requests snapshots synchronously, even of an empty
/// state, and transfers them without a network.
struct SuiteMachine {
    machine: StateMachine,
    replica: Arc<Replica>,
    snapshot_store: Arc<SnapshotStore>,
}

/// A snapshot in transit between two members.
struct Transfer {
    stored: StoredSnapshot,
    chunks: Vec<Bytes>,
}

/// A snapshot builder, which holds `None` if no entry has been applied.
struct SuiteBuilder(Option<PreparedSnapshot>);

impl RaftStateMachine<Types> for SuiteMachine {
    type SnapshotData = Option<Transfer>;
    type SnapshotBuilder = SuiteBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, TypedMembership)> {
        self.machine.applied_state().await
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        self.machine.apply(entries).await
    }

    async fn get_snapshot_builder(&mut self) -> SuiteBuilder {
        let Some(point) = self.machine.freeze() else { return SuiteBuilder(None) };
        let mut draft = self.snapshot_store.begin(point).unwrap();
        while let Some(part) = self.replica.with_tree_mut(|tree| tree.frozen_part(100)) {
            draft.write(&part).unwrap();
        }
        self.snapshot_store.prepare(draft.finish().unwrap());
        let prepared = self.machine.try_create_snapshot_builder(true).await;
        SuiteBuilder(Some(prepared.expect("a snapshot was prepared above")))
    }

    async fn install_snapshot(&mut self, meta: &SuiteMeta, snapshot: Option<Transfer>) -> io::Result<()> {
        let Transfer { stored, chunks } = snapshot.expect("the suite installs only non-empty snapshots");
        let mut draft = self.snapshot_store.begin(SnapshotPoint::from_proto(&stored.to_proto()).unwrap()).unwrap();
        for chunk in chunks {
            draft.write(&chunk).unwrap();
        }
        let received = SnapshotFile { stored: draft.finish().unwrap(), tree: None };
        self.machine.install_snapshot(meta, received).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SuiteSnapshot>> {
        let Some(current) = self.machine.get_current_snapshot().await? else { return Ok(None) };
        let stored = current.snapshot.stored;
        let mut reader = self.snapshot_store.open(&stored).unwrap();
        let chunks = std::iter::from_fn(|| reader.next_chunk().unwrap()).collect();
        Ok(Some(SuiteSnapshot { meta: current.meta, snapshot: Some(Transfer { stored, chunks }) }))
    }
}

impl RaftSnapshotBuilder<Types> for SuiteBuilder {
    type SnapshotData = Option<Transfer>;

    async fn build_snapshot(&mut self) -> io::Result<SuiteSnapshot> {
        let Some(prepared) = &mut self.0 else {
            return Ok(SuiteSnapshot { meta: SuiteMeta::default(), snapshot: None });
        };
        let built = prepared.build_snapshot().await?;
        let transfer = Transfer { stored: built.snapshot.stored, chunks: Vec::new() };
        Ok(SuiteSnapshot { meta: built.meta, snapshot: Some(transfer) })
    }
}

struct Builder;

/// The resources that must outlive a store.
type Guard = (TempDir, Arc<DataDir>);

impl StoreBuilder<Types, LogStore, SuiteMachine, Guard> for Builder {
    async fn build(&self) -> Result<(Guard, LogStore, SuiteMachine), StorageError<Types>> {
        let host = tempfile::tempdir().unwrap();
        let config = EnsembleConfig {
            member: MEMBER,
            peers: BTreeMap::from([(MEMBER, "127.0.0.1:7201".to_owned())]),
            zookeeper_address: None,
            client_address: None,
            election_timeout_ms: 600,
            limits: Limits::DEFAULT,
            reap_period: Duration::from_secs(60),
            initial_level: quorate_tree::LEVEL_MAX,
            snapshot_log_bytes_min: SNAPSHOT_LOG_BYTES_MIN,
            metrics: crate::telemetry::metrics::Metrics::new(MemberId(1)).ensemble,
            join: Vec::new(),
            peer_address: "127.0.0.1:7201".into(),
            security: None,
            feed_address: None,
            session_timeout_max: Duration::from_secs(2),
        };
        let disk = EnsembleDisk::open(host.path(), MEMBER, DiskOptions::default()).await.unwrap();
        let identity = Arc::new(MemberIdentity::new(&config, disk.credentials(), None));
        let dir = Arc::new(disk.dir);
        let snapshot_store = Arc::new(SnapshotStore::new(disk.snapshots, Limits::DEFAULT));
        let replica = Arc::new(replica(MEMBER));
        let dispatcher = ApplyDispatcher {
            replica: replica.clone(),
            proposals: Arc::new(ProposalStream::new(MEMBER, 1)),
            disks: Arc::new(RegisteredDisks::new(identity.known().clone())),
            session_changes: LeaderHandle::new().0.session_changes().clone(),
            identity,
            dir: Arc::downgrade(&dir),
            digests: Arc::new(DigestMarks::new(MEMBER)),
            source: Arc::new(AppliedLog::new(disk.log.clone(), snapshot_store.clone())),
        };
        let machine = StateMachine::new(replica.clone(), snapshot_store.clone(), Box::new(dispatcher)).await.unwrap();
        // The suite purges entries that it has not applied, so disable that check.
        let (_, applied) = watch::channel(AppliedTo { log_index: u64::MAX, ..AppliedTo::default() });
        let store = LogStore::new(disk.log).with_purge_limit(applied);
        Ok(((host, dir), store, SuiteMachine { machine, replica, snapshot_store }))
    }
}

const MEMBER: MemberId = MemberId(1);

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn log_and_state_machine_pass_the_openraft_suite() {
    Suite::test_all(Builder).await.unwrap();
}
