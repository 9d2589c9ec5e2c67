//! Tests that run several members in this process, with real sockets and real data directories.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use quorate_tree::{
    Acl, Author, Create, CreateMode, LEVEL_MAX, Limits, MemberId, Op, Reply, SessionId, SetData, Tree, WriteNumber,
};
use tempfile::TempDir;
use tokio::{
    sync::oneshot,
    time::{Instant, timeout},
};

use super::{
    config::EnsembleConfig,
    error::EnsembleError,
    handle::Ensemble,
    health::status::{NotReady, Readiness, Status},
    peers::{faults::Faults, link::PeerLink},
    raft::compaction::SNAPSHOT_LOG_BYTES_MIN,
    store::disk::{DiskOptions, EnsembleDisk},
};
use crate::{
    config::Address,
    net::{Listener, ListenerLimits},
    replica::{Completion, QueueLimits, Replica, Settled, WatchLimits},
    status::Role,
    storage::DataDirError,
    telemetry::metrics::Metrics,
    testing::free_port,
};

mod backups;
mod cold_start;
mod conformance;
mod disk_space;
mod divergence;
mod failing_disk;
mod failover;
mod forged;
mod forming;
mod held_disk;
mod hung_connections;
mod init;
mod joining;
mod last_known_addresses;
mod links;
mod members;
mod observers;
mod old_copies;
mod on_behalf;
mod peer_health;
mod proposal_streams;
mod sessions;
mod slow_disks;
mod slow_network;
mod snapshots;

/// The timeout for every wait, which is far longer than any of them should take.
const PATIENCE: Duration = Duration::from_secs(60);

/// Creates an empty replica for a member.
fn replica(member: MemberId) -> Replica {
    let queue_limits = QueueLimits {
        outbox_events_max: 1000,
        outbox_bytes_max: 1 << 20,
        reply_bytes_max: 1 << 20,
        run_work_max: 1000,
        waiting_bytes_max: 1 << 30,
    };
    let watch_limits = WatchLimits {
        watches_max: 1000,
        watches_per_session_max: 1000,
        path_bytes_max: 1 << 20,
        path_bytes_per_session_max: 1 << 20,
    };
    let metrics = Metrics::new(member).sessions;
    Replica::new(member, Tree::new(Limits::DEFAULT), 0, queue_limits, watch_limits, metrics)
}

/// The running and stopped members of one ensemble.
struct Cluster {
    hosts: BTreeMap<u8, Host>,
    peers: BTreeMap<MemberId, String>,
    /// The listen addresses of the members whose peer addresses lead to a proxy.
    behind_proxy: BTreeMap<MemberId, String>,
    snapshot_log_bytes_min: u64,
    /// Whether members start with their disks reported as below the reserve.
    disks_low: bool,
    from_backup: Option<String>,
    election_timeout_ms: u64,
    initial_level: u32,
    join: Vec<String>,
}

/// A member's data directory, which survives restarts, and its running instance.
struct Host {
    data_dir: TempDir,
    running: Option<Running>,
}

struct Running {
    ensemble: Ensemble,
    replica: Arc<Replica>,
    faults: Arc<Faults>,
}

impl Cluster {
    /// Creates the hosts of an ensemble without starting any member.
    fn new(members: u8) -> Self {
        crate::net::raise_open_files();
        // `RUST_LOG=quorate_sidecar=debug` shows what the members do.
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        let _ = tracing_subscriber::fmt().with_env_filter(filter).with_test_writer().try_init();
        let mut peers = BTreeMap::new();
        let mut hosts = BTreeMap::new();
        for member in 1..=members {
            peers.insert(MemberId(member), format!("127.0.0.1:{}", free_port()));
            hosts.insert(member, Host { data_dir: tempfile::tempdir().unwrap(), running: None });
        }
        Self {
            hosts,
            peers,
            behind_proxy: BTreeMap::new(),
            snapshot_log_bytes_min: SNAPSHOT_LOG_BYTES_MIN,
            disks_low: false,
            from_backup: None,
            election_timeout_ms: 600,
            initial_level: LEVEL_MAX,
            join: Vec::new(),
        }
    }

    /// Starts an ensemble, and waits until all members are ready.
    async fn started(members: u8) -> Self {
        let mut cluster = Self::new(members);
        cluster.start_all().await;
        cluster
    }

    async fn start_all(&mut self) {
        let members: Vec<u8> = self.hosts.keys().copied().collect();
        for member in members {
            self.start(member).await;
        }
        self.initialize(1).await;
        self.ready().await;
    }

    /// Returns whether this has created the ensemble.
    async fn initialize(&self, member: u8) -> bool {
        timeout(PATIENCE, self.member(member).ensemble.initialize_when_possible()).await.unwrap().unwrap()
    }

    /// Creates an ensemble from these members, as if the others had failed directly after `quorate init`.
    async fn start_only(&mut self, members: &[u8]) {
        for member in members {
            self.start(*member).await;
        }
        self.member(members[0]).ensemble.voter().unwrap().initializer.create(rand::random()).await.unwrap();
        self.ready().await;
    }

    async fn start(&mut self, member: u8) {
        self.try_start(member, self.peers.clone()).await.unwrap();
    }

    /// Starts a member with the given member list, which may differ from that of the others.
    async fn try_start(&mut self, member: u8, peers: BTreeMap<MemberId, String>) -> Result<(), EnsembleError> {
        let id = MemberId(member);
        let config = self.config(id, peers);
        let host = self.hosts.get_mut(&member).unwrap();
        assert!(host.running.is_none());
        let faults = Arc::<Faults>::default();
        let address = self.behind_proxy.get(&id).unwrap_or(&self.peers[&id]).parse::<Address>().unwrap();
        let replica = Arc::new(replica(id));
        let bounds = ListenerLimits { connections_max: 100, connections_per_address_max: 0 };
        let listener = Listener::bind("peer", &address, bounds, Metrics::new(id).connections.of("peer"))
            .await
            .unwrap()
            .with_authentication();
        let options = DiskOptions { unsynced: true, from_backup: self.from_backup.clone(), ..DiskOptions::default() };
        let disk = EnsembleDisk::open(host.data_dir.path(), id, options).await.unwrap();
        if self.disks_low {
            disk.space.set_nearly_full(true).unwrap();
        }
        let ensemble = Ensemble::start(config, disk, replica.clone(), listener, Some(faults.clone())).await?;
        host.running = Some(Running { ensemble, replica, faults });
        Ok(())
    }

    fn config(&self, id: MemberId, peers: BTreeMap<MemberId, String>) -> EnsembleConfig {
        EnsembleConfig {
            member: id,
            peers,
            zookeeper_address: Some(format!("zk{}:2181", id.0)),
            client_address: None,
            election_timeout_ms: self.election_timeout_ms,
            limits: Limits::DEFAULT,
            reap_period: Duration::from_millis(100),
            initial_level: self.initial_level,
            snapshot_log_bytes_min: self.snapshot_log_bytes_min,
            metrics: Metrics::new(id).ensemble,
            join: self.join.clone(),
            peer_address: self.peers[&id].clone(),
            security: None,
            feed_address: None,
            session_timeout_max: Duration::from_secs(2),
        }
    }

    /// Simulates a crash: stops a member and resets its connections.
    async fn kill(&mut self, member: u8) {
        let running = self.hosts.get_mut(&member).unwrap().running.take().unwrap();
        running.faults.kill();
        running.ensemble.stop().await;
    }

    /// Gives a stopped member an empty data directory.
    fn wipe(&mut self, member: u8) {
        drop(self.replace(member, tempfile::tempdir().unwrap()));
    }

    /// Swaps the data directory of a stopped member, and returns the previous one.
    fn replace(&mut self, member: u8, disk: TempDir) -> TempDir {
        let host = self.hosts.get_mut(&member).unwrap();
        assert!(host.running.is_none());
        std::mem::replace(&mut host.data_dir, disk)
    }

    fn running(&self) -> impl Iterator<Item = (u8, &Running)> {
        self.hosts.iter().filter_map(|(member, host)| Some((*member, host.running.as_ref()?)))
    }

    fn member(&self, member: u8) -> &Running {
        self.hosts[&member].running.as_ref().unwrap()
    }

    /// Holds all traffic between a member and the others.
    fn cut_off(&self, member: u8) {
        let others = self.peers.keys().copied().filter(|other| other.0 != member);
        self.member(member).faults.cut_off(others);
    }

    /// Resets and refuses the connections between `member` and `others`, like a firewall's reject rule.
    fn refuse(&self, member: u8, others: &[u8]) {
        let ids = |members: &[u8]| members.iter().copied().map(MemberId).collect::<Vec<_>>();
        self.member(member).faults.refuse(ids(others));
        for other in others {
            self.member(*other).faults.refuse(ids(&[member]));
        }
    }

    /// Disables election timeouts, so that only the failure detector can start an election.
    fn disable_election_timeouts(&self) {
        for (_, running) in self.running() {
            running.ensemble.voter().unwrap().raft.runtime_config().elect(false);
        }
    }

    fn heal(&self, member: u8) {
        self.member(member).faults.heal();
    }

    /// Waits until all running members are ready.
    async fn ready(&self) {
        for (member, running) in self.running() {
            let mut readiness = running.ensemble.readiness();
            let ready = timeout(PATIENCE, readiness.wait_for(Readiness::is_ready)).await;
            assert!(ready.is_ok(), "member {member} is not ready: {:?}", running.ensemble.status());
        }
    }

    /// Waits until a member reports that it has no leader.
    async fn without_leader(&self, member: u8) {
        let mut readiness = self.member(member).ensemble.readiness();
        let lost = readiness.wait_for(|readiness| readiness.missing.contains(&NotReady::NoLeader));
        timeout(PATIENCE, lost).await.unwrap().unwrap();
    }

    /// Waits until all running members agree on a leader, and returns it.
    async fn leader(&self) -> u8 {
        self.eventually("a leader", || {
            let mut known = self.running().map(|(_, running)| {
                let status = running.ensemble.status();
                (status.leader, status.term)
            });
            let first = known.next()?;
            known.all(|other| other == first).then_some(first.0?.0)
        })
        .await
    }

    /// Waits until all running members agree on a leader other than `before`, and returns it.
    async fn successor(&self, before: u8) -> u8 {
        self.eventually("a successor", || {
            let mut known = self.running().map(|(_, running)| running.status().leader);
            let first = known.next()?.filter(|leader| leader.0 != before)?;
            known.all(|other| other == Some(first)).then_some(first.0)
        })
        .await
    }

    fn followers(&self, leader: u8) -> Vec<u8> {
        self.running().map(|(member, _)| member).filter(|member| *member != leader).collect()
    }

    async fn eventually<T>(&self, what: &str, mut check: impl FnMut() -> Option<T>) -> T {
        let deadline = Instant::now() + PATIENCE;
        let mut poll = tokio::time::interval(Duration::from_millis(5));
        loop {
            if let Some(found) = check() {
                return found;
            }
            if Instant::now() > deadline {
                let states: Vec<_> = self.running().map(|(_, running)| running.ensemble.status()).collect();
                panic!("timed out waiting for {what}: {states:#?}");
            }
            poll.tick().await;
        }
    }

    /// Waits until all running members have identical replicas, and returns the children of `path`.
    async fn agreed(&self, path: &str) -> Vec<String> {
        self.eventually("identical replicas", || {
            let mut states =
                self.running().map(|(_, running)| running.replica.read(|tree| (tree.zxid(), tree.digest())));
            let first = states.next()?;
            states.all(|other| other == first).then_some(())
        })
        .await;
        let (_, running) = self.running().next().unwrap();
        running.replica.read(|tree| tree.children(path, &[]).unwrap().0)
    }

    async fn stop(mut self) {
        for host in self.hosts.values_mut() {
            if let Some(running) = host.running.take() {
                running.ensemble.stop().await;
            }
        }
    }
}

impl Running {
    /// This member's link to a peer.
    fn link(&self, peer: u8) -> Arc<PeerLink> {
        self.ensemble.voter().unwrap().links.get(MemberId(peer)).unwrap()
    }

    fn status(&self) -> Status {
        self.ensemble.status()
    }

    async fn open_session(&self, timeout_ms: u32) -> SessionId {
        let op = Op::OpenSession { timeout_ms, password: vec![7; 16].into(), client_name: "test".into() };
        match timeout(PATIENCE, self.ensemble.ask(op)).await.unwrap().unwrap().outcome {
            Ok(Reply::Opened { session, .. }) => session,
            other => panic!("{other:?}"),
        }
    }

    /// Proposes a command on behalf of a session, and returns a receiver for its outcome.
    fn propose(&self, session: SessionId, op: Op) -> oneshot::Receiver<Settled> {
        self.propose_numbered(session, None, op)
    }

    fn propose_numbered(&self, session: SessionId, write: Option<WriteNumber>, op: Op) -> oneshot::Receiver<Settled> {
        let (ticket, settled) = oneshot::channel();
        let author = Author { session, attachment: 1, write, identities: [].into() };
        self.ensemble.propose(vec![super::NewProposal::new(author, op, Completion::Ticket(ticket))]);
        settled
    }

    async fn write(&self, session: SessionId, op: Op) -> Reply {
        settled(self.propose(session, op)).await
    }

    fn has_session(&self, session: SessionId) -> bool {
        self.replica.read(|tree| tree.session(session).is_some())
    }
}

async fn settled(ticket: oneshot::Receiver<Settled>) -> Reply {
    timeout(PATIENCE, ticket).await.unwrap().unwrap().outcome.unwrap()
}

fn create(path: &str) -> Op {
    create_as(path, CreateMode::Persistent)
}

fn create_as(path: &str, mode: CreateMode) -> Op {
    Op::Create(Create { path: path.into(), data: Some(bytes::Bytes::new()), mode, acl: vec![Acl::open()] })
}

fn set(path: &str, bytes: usize) -> Op {
    Op::SetData(SetData { path: path.into(), data: Some(vec![7; bytes].into()), version: -1 })
}
