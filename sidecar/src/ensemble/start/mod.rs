//! Assembles a member from the layers below, and starts its tasks.

mod load;

use std::sync::{Arc, atomic::AtomicU64};

use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::Instrument;

use self::load::LoadedDisk;
use super::{
    config::{EnsembleConfig, Timing},
    dispatch::{apply::ApplyDispatcher, peer_listener, peer_service::PeerService},
    error::EnsembleError,
    forward::{stream::Forwarder, stream_restart::StreamRestarter},
    handle::{Ensemble, Kind, Parts, Voter},
    health::{
        disk_space::FreeSpaceMonitor,
        divergence::{DigestExchange, DigestMarks},
        liveness::LivenessCheck,
        low_level::warn_of_low_level,
        peers::{PeerHealth, monitor_peers},
        readiness::ReadinessWatcher,
        stalled_disk::StalledDiskMonitor,
        status::{NotReady, Readiness, StatusView},
        step_down::StepDown,
    },
    identity::stale_disk::{self, StaleDiskCheck},
    leader::{
        cold_start::ColdStart,
        failure_detector::FailureDetector,
        heartbeat_timer::HeartbeatTimer,
        queue::{LeaderHandle, LeaderQueue},
        task::LeaderTask,
        transfer::LeadershipTransfer,
    },
    leadership::{Contact, Leadership, heartbeat_quorum::HeartbeatQuorum, vote_promise::VotePromise},
    membership::{
        finder::MemberFinder, init::Initializer, joining::Joining, preflight, reconciler::MembershipReconciler,
        removal::Removal, tracker,
    },
    peers::{faults::Faults, links::Links, socket::PeerSockets},
    pending::proposal_stream::ProposalStream,
    raft::{
        append_memory::AppendMemory,
        compaction::Compactor,
        early_commits::EarlyCommits,
        leader_watch,
        network::Network,
        state_machine::{Raft, StateMachine},
    },
    store::{
        applied_log::AppliedLog, disk::EnsembleDisk, free_space::FreeSpace, log::LogStore, snapshots::SnapshotRequest,
    },
};
use crate::{net::Listener, opaque_arc::OpaqueArc, replica::Replica, storage::EntryId};

impl Ensemble {
    /// Loads the replica from disk and starts a member, which serves its peers on `listener`. Returns before the member
    /// has joined; see [`Ensemble::readiness`]. Tests inject `faults` into the peer connections.
    pub(crate) async fn start(
        config: EnsembleConfig,
        disk: EnsembleDisk,
        replica: Arc<Replica>,
        listener: Listener,
        faults: Option<Arc<Faults>>,
    ) -> Result<Self, EnsembleError> {
        config.check()?;
        let hangup = CancellationToken::new();
        let sockets = PeerSockets::new(hangup.clone(), faults, config.timing(), config.security.clone());
        let disk = LoadedDisk::on(disk, &config, &replica).await?;
        preflight::refuse_foreign(&config, disk.dir.path(), &disk.identity, &sockets).await?;
        Member::launch(config, disk, replica, listener, sockets, hangup).await
    }
}

/// The shared components of a member, while its tasks are being started.
struct Member {
    config: EnsembleConfig,
    timing: Timing,
    disk: LoadedDisk,
    parts: OpaqueArc<Parts>,
    links: Links,
    raft: Raft,
    promise: Arc<VotePromise>,
    /// The last entry that is durable on this disk.
    stored: watch::Receiver<Option<EntryId>>,
    digests: Arc<DigestMarks>,
    view: Arc<StatusView>,
    hand_over: LeadershipTransfer,
    initializer: Arc<Initializer>,
}

impl Member {
    /// Builds the shared state, then starts Raft and the tasks.
    async fn launch(
        config: EnsembleConfig,
        disk: LoadedDisk,
        replica: Arc<Replica>,
        listener: Listener,
        sockets: PeerSockets,
        hangup: CancellationToken,
    ) -> Result<Ensemble, EnsembleError> {
        let timing = config.timing();
        let links =
            Links::new(disk.identity.clone(), disk.disks.clone(), sockets.clone(), timing, config.peers.clone());
        let proposals =
            ProposalStream::for_member(config.member, disk.identity.incarnation()).measured(config.metrics.clone());
        replica.read(|tree| proposals.follow(tree, disk.identity.disk_id()));
        let proposals = Arc::new(proposals);
        let (leader, leader_queue) = LeaderHandle::new();
        let followers = Arc::<HeartbeatQuorum>::default();
        let promise = Arc::new(VotePromise::new(timing.vote_promise()));
        let digests = Arc::new(DigestMarks::new(config.member));
        // When this channel is full, a snapshot request waits for the earlier ones.
        let (snapshot_requests, requests) = mpsc::channel(1);

        let source = Arc::new(AppliedLog::new(disk.log.clone(), disk.snapshots.clone()));
        let dispatcher = ApplyDispatcher {
            replica: replica.clone(),
            source: source.clone(),
            proposals: proposals.clone(),
            disks: disk.disks.clone(),
            session_changes: leader.session_changes().clone(),
            identity: disk.identity.clone(),
            dir: Arc::downgrade(&disk.dir),
            digests: digests.clone(),
        };
        let store = LogStore::new(disk.log.clone()).with_purge_limit(replica.applied());
        let stored = store.stored();
        let election_pause = store.election_pause();
        let network = Network {
            log: disk.log.clone(),
            links: links.clone(),
            snapshot_store: disk.snapshots.clone(),
            snapshot_requests: snapshot_requests.clone(),
            followers: followers.clone(),
            promise: promise.clone(),
            election_pause: election_pause.clone(),
            timing,
            metrics: config.metrics.clone(),
        };
        let machine = StateMachine::new(replica.clone(), disk.snapshots.clone(), Box::new(dispatcher));
        let machine = machine.await.map_err(EnsembleError::Log)?;
        let raft_config = Arc::new(config.raft().validate()?);
        let raft = openraft::Raft::new(config.member.0.into(), raft_config, network, store, machine).await?;
        let raft = Raft::new(raft);
        // Use the voters in the log, applied or not, so that the first writes after a start wait for nothing else.
        let disks = disk.disks.clone();
        raft.with_raft_state(move |state| disks.set_voters(state.membership_state.effective().membership())).await?;

        let (leadership_sender, leadership) = watch::channel(Leadership::default());
        let (contact_sender, contact) = watch::channel(Contact::default());
        let (readiness_sender, readiness) = watch::channel(Readiness { missing: vec![NotReady::NoLeader] });

        let view = Arc::new(StatusView {
            client_address: config.client_address.clone(),
            free_space: Arc::new(FreeSpace::new(disk.space.clone())),
            raft: raft.clone(),
            log: disk.log.clone(),
            election_pause,
            replica: replica.clone(),
            identity: disk.identity.clone(),
            peers: Arc::new(PeerHealth::new(config.metrics.clone())),
            leadership: leadership.clone(),
            contact,
            leader_changes: Default::default(),
            readiness: readiness.clone(),
            timing,
        });
        let hand_over = LeadershipTransfer {
            changes: view.leader_changes.clone(),
            raft: raft.clone(),
            identity: disk.identity.clone(),
            leader,
            followers,
            leadership,
            timing,
        };
        let tasks = TaskTracker::new();
        let initializer = Arc::new(Initializer {
            raft: raft.clone(),
            identity: disk.identity.clone(),
            links: links.clone(),
            sockets: sockets.clone(),
            join: config.join.clone(),
            level: config.initial_level,
            timing,
            tasks: tasks.clone(),
        });
        let voter = Voter {
            raft: raft.clone(),
            dir: Mutex::new(Some(disk.dir.clone())),
            view: view.clone(),
            hand_over: hand_over.clone(),
            links: links.clone(),
            initializer: initializer.clone(),
            quarantine: Mutex::new(disk.dir.quarantine_dir()),
        };
        let parts = OpaqueArc::new(Parts {
            kind: Kind::Voter(voter),
            process: rand::random(),
            timing,
            replica,
            proposals,
            relayed: Arc::default(),
            keepalives: Arc::default(),
            barriers: Arc::default(),
            source,
            slots: Default::default(),
            space: disk.space.clone(),
            sockets,
            readiness,
            liveness: Arc::default(),
            stall: Default::default(),
            slowness: Default::default(),
            member_feeds: Arc::default(),
            snapshot_requests,
            failure: Arc::default(),
            tasks,
            stop: CancellationToken::new(),
            hangup,
        });
        let member =
            Self { config, timing, disk, parts, links, raft, promise, stored, digests, view, hand_over, initializer };

        // Start the disk checks first, because every handshake uses the stale disk check.
        member.check_disk();
        member.watch_leader(leadership_sender);
        member.schedule_heartbeats(contact_sender.clone());
        member.forward(contact_sender.clone());
        member.lead(leader_queue);
        member.find_members();
        member.serve_peers(listener, contact_sender);
        member.manage_membership();
        member.write_snapshots(requests);
        member.check_health(readiness_sender);
        Ok(Ensemble { parts: member.parts })
    }

    /// Starts a task with the token that stops it.
    fn spawn<F: Future<Output = ()> + Send + 'static>(
        &self,
        name: &'static str,
        task: impl FnOnce(CancellationToken) -> F,
    ) {
        self.parts.spawn(name, task(self.parts.stop.clone()));
    }

    fn watch_leader(&self, leadership: watch::Sender<Leadership>) {
        let raft = self.raft.clone();
        let contact = self.view.contact.clone();
        let metrics = self.config.metrics.clone();
        let history = self.view.leader_changes.clone();
        let followed =
            leader_watch::follow(raft, leadership, contact, self.timing, metrics, history, self.parts.stop.clone());
        let failure = self.parts.failure.clone();
        let log = self.disk.log.clone();
        let follow = async move {
            if let Some(error) = followed.await {
                // A failed log also stops Raft. Report the cause, regardless of which task notices first.
                failure.fail(log.failed().now_or_never().map_or(error, |cause| EnsembleError::Log(cause.into())));
            }
        };
        self.parts.tasks.spawn(follow.in_current_span().boxed());
    }

    fn schedule_heartbeats(&self, contact: watch::Sender<Contact>) {
        let timer = HeartbeatTimer {
            election_pause: self.view.election_pause.clone(),
            member: self.config.member,
            raft: self.raft.clone(),
            followers: self.hand_over.followers.clone(),
            contact,
            leadership: self.view.leadership.clone(),
            timing: self.timing,
        };
        self.spawn("heartbeats", |stop| timer.run(stop));
    }

    fn forward(&self, contact: watch::Sender<Contact>) {
        let identity = self.disk.identity.clone();
        let (announced, stored_by_leader) = watch::channel(None);
        let early = EarlyCommits {
            raft: self.raft.clone(),
            identity: identity.clone(),
            leadership: self.view.leadership.clone(),
            stored_by_leader,
            stored: self.stored.clone(),
        };
        self.spawn("early commits", |stop| early.run(stop));
        let failure_detector = FailureDetector::new(self.raft.clone(), identity, self.links.clone(), self.timing);
        let campaigns = failure_detector.clone().campaign_when_stuck(contact.subscribe(), self.view.leadership.clone());
        self.spawn("early campaigns", async |stop| _ = stop.run_until_cancelled(campaigns).await);
        let forwarder = Forwarder {
            proposals: self.parts.proposals.clone(),
            relayed: self.parts.relayed.clone(),
            keepalives: self.parts.keepalives.clone(),
            barriers: self.parts.barriers.clone(),
            replica: self.parts.replica.clone(),
            raft: self.raft.clone(),
            member: self.config.member,
            links: self.links.clone(),
            failure_detector,
            leader: self.hand_over.leader.clone(),
            contact,
            stored_by_leader: announced,
            free_space: self.view.free_space.clone(),
            disputed: self.digests.disputed(),
            timing: self.timing,
            tasks: self.parts.tasks.clone(),
        };
        self.spawn("forwarder", |stop| forwarder.run(self.view.leadership.clone(), stop));
        let restarter = StreamRestarter {
            proposals: self.parts.proposals.clone(),
            identity: self.disk.identity.clone(),
            dir: self.disk.dir.clone(),
            failure: self.parts.failure.clone(),
        };
        self.spawn("proposal stream", |stop| restarter.run(stop));
    }

    fn lead(&self, queue: LeaderQueue) {
        let cold_start = ColdStart {
            member: self.config.member,
            raft: self.raft.clone(),
            replica: self.parts.replica.clone(),
            proposals: self.parts.proposals.clone(),
            disks: self.disk.disks.clone(),
            links: self.links.clone(),
            leader: self.hand_over.leader.clone(),
            timing: self.timing,
        };
        let task = LeaderTask {
            cold_start,
            member: self.config.member,
            raft: self.raft.clone(),
            replica: self.parts.replica.clone(),
            disks: self.disk.disks.clone(),
            followers: self.hand_over.followers.clone(),
            free_space: self.view.free_space.clone(),
            leader: self.hand_over.leader.clone(),
            queue,
            log: self.disk.log.clone(),
            stored: self.stored.clone(),
            leadership: self.view.leadership.clone(),
            timing: self.timing,
            reap_period: self.config.reap_period,
            session_timeout_max: self.config.session_timeout_max,
        };
        self.spawn("leader", |stop| task.run(stop));
        let step_down = StepDown { view: self.view.clone(), hand_over: self.hand_over.clone() };
        self.spawn("step down", |stop| step_down.run(stop));
    }

    fn serve_peers(&self, listener: Listener, contact: watch::Sender<Contact>) {
        let service = PeerService {
            append_activity: Arc::default(),
            initializer: self.initializer.clone(),
            raft: self.raft.clone(),
            identity: self.disk.identity.clone(),
            dir: Arc::downgrade(&self.disk.dir),
            links: self.links.clone(),
            disks: self.disk.disks.clone(),
            view: self.view.clone(),
            leadership: self.view.leadership.clone(),
            leader_changes: self.view.leader_changes.clone(),
            contact,
            promise: self.promise.clone(),
            log: self.disk.log.clone(),
            leader: self.hand_over.leader.clone(),
            snapshot_store: self.disk.snapshots.clone(),
            space: self.disk.space.clone(),
            digests: self.digests.clone(),
            slots: self.parts.slots.clone(),
            append_memory: Arc::new(AppendMemory::new(self.parts.replica.budget())),
            timing: self.timing,
            tasks: self.parts.tasks.clone(),
            stop: self.parts.stop.clone(),
        };
        self.spawn("peer listener", |_| peer_listener::serve(listener, self.parts.sockets.clone(), service));
        self.spawn("caller proof", |stop| self.links.clone().prove_callers(stop));
    }

    fn find_members(&self) {
        let finder = MemberFinder {
            identity: self.disk.identity.clone(),
            sockets: self.parts.sockets.clone(),
            join: self.config.join.clone(),
            listed: self.config.peers.clone(),
            contact: self.view.contact.clone(),
            timing: self.timing,
        };
        self.spawn("member finder", |stop| finder.run(stop));
    }

    fn manage_membership(&self) {
        let joining = Joining {
            raft: self.raft.clone(),
            identity: self.disk.identity.clone(),
            links: self.links.clone(),
            initializer: self.initializer.clone(),
            timing: self.timing,
            dir: self.disk.dir.clone(),
            registered_in: self.disk.registered_in,
        };
        self.spawn("joining", |stop| joining.run(stop));
        let reconciler = MembershipReconciler {
            raft: self.raft.clone(),
            replica: self.parts.replica.clone(),
            identity: self.disk.identity.clone(),
            disks: self.disk.disks.clone(),
            links: self.links.clone(),
            leader: self.hand_over.leader.clone(),
            leadership: self.view.leadership.clone(),
            hand_over: self.hand_over.clone(),
            step_down: StepDown { view: self.view.clone(), hand_over: self.hand_over.clone() },
            timing: self.timing,
            initial_level: self.config.initial_level,
        };
        self.spawn("membership", |stop| reconciler.run(stop));
        self.spawn("links", |stop| self.links.clone().follow(stop));
        let identity = self.disk.identity.clone();
        let dir = self.disk.dir.clone();
        self.spawn("member tracker", |stop| tracker::track(self.raft.clone(), identity, dir, stop));
        let removal = Removal {
            identity: self.disk.identity.clone(),
            links: self.links.clone(),
            dir: self.disk.dir.clone(),
            timing: self.timing,
        };
        self.spawn("removal", |stop| removal.stop_member(self.parts.failure.clone(), stop));
    }

    fn write_snapshots(&self, requests: mpsc::Receiver<SnapshotRequest>) {
        let compactor = Compactor {
            raft: self.raft.clone(),
            replica: self.parts.replica.clone(),
            snapshot_store: self.disk.snapshots.clone(),
            space: self.disk.space.clone(),
            log: self.disk.log.clone(),
            log_bytes_min: self.config.snapshot_log_bytes_min,
            metrics: self.config.metrics.clone(),
            requests,
        };
        self.spawn("compactor", |stop| compactor.run(stop));
    }

    /// Starts the tasks that detect a failed, full, stalled or stale disk.
    fn check_disk(&self) {
        let log = self.disk.log.clone();
        let stop = self.parts.stop.clone();
        let failure = self.parts.failure.clone();
        let watch_over_log = async move {
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                // Stop even an idle member, because entries or votes that it acknowledged may not be on disk.
                error = log.failed() => failure.fail(EnsembleError::Log(error.into())),
            }
        };
        self.parts.tasks.spawn(watch_over_log.in_current_span().boxed());
        let monitor = FreeSpaceMonitor {
            member: self.config.member,
            free_space: self.view.free_space.clone(),
            leadership: self.view.leadership.clone(),
            timing: self.timing,
        };
        self.spawn("free space", |stop| monitor.run(stop));
        let monitor = StalledDiskMonitor { view: self.view.clone() };
        self.spawn("stalled disk", |stop| monitor.run(stop));
        let check = Arc::new(StaleDiskCheck {
            proposals: self.parts.proposals.clone(),
            log: self.disk.log.clone(),
            replica: self.parts.replica.clone(),
            disks: self.disk.disks.clone(),
            logged_positions: self.disk.logged_positions.clone(),
            metrics: self.raft.metrics(),
            lacking: watch::Sender::new(None),
            received_snapshot: AtomicU64::new(0),
            stale: watch::Sender::new(None),
            applied: Mutex::default(),
            refreshing: Mutex::default(),
        });
        self.disk.identity.set_stale_disk_check(check.clone());
        let dir = self.disk.dir.clone();
        let failure = self.parts.failure.clone();
        self.spawn("stale disk", |stop| stale_disk::stop_if_stale(check, dir, failure, stop));
    }

    /// Starts the tasks that monitor the peers, the state digests, liveness and readiness.
    fn check_health(&self, readiness: watch::Sender<Readiness>) {
        let feeds = self.parts.member_feeds.clone();
        self.spawn("peer health", |stop| monitor_peers(self.links.clone(), self.view.clone(), feeds, stop));
        let exchange = DigestExchange {
            marks: self.digests.clone(),
            links: self.links.clone(),
            dir: self.disk.dir.clone(),
            failure: self.parts.failure.clone(),
            timing: self.timing,
        };
        self.spawn("digest exchange", |stop| exchange.run(stop));
        let check = LivenessCheck {
            raft: self.raft.clone(),
            replica: self.parts.replica.clone(),
            log: self.disk.log.clone(),
            liveness: self.parts.liveness.clone(),
        };
        self.spawn("liveness", |stop| check.run(stop));
        let watcher = ReadinessWatcher {
            followers: self.hand_over.followers.clone(),
            raft: self.raft.clone(),
            identity: self.disk.identity.clone(),
            disks: self.disk.disks.clone(),
            barriers: self.parts.barriers.clone(),
            proposals: self.parts.proposals.clone(),
            replica: self.parts.replica.clone(),
            contact: self.view.contact.clone(),
            disputed: self.digests.disputed(),
            readiness,
            timing: self.timing,
        };
        self.spawn("readiness", |stop| watcher.run(stop));
        let warn = warn_of_low_level(self.parts.readiness.clone(), self.timing);
        self.spawn("low level", |stop| async move { _ = stop.run_until_cancelled(warn).await });
    }
}
