//! The composition root: builds the parts of a member, wires them top to bottom, and ends them in order.

use std::{net::SocketAddr, num::NonZeroU32, sync::Arc, time::Duration};

use quorate_proto::v1::{self as proto, admin_server::AdminServer, session_server::SessionServer};
use quorate_tree::{Limits, Tree};
use tokio::{sync::watch, task::JoinHandle};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tonic::transport::Server;
use tracing::{Instrument, info, warn};

use crate::{
    config::{self, Address, Config, Feed, Tls, limits},
    ensemble::{
        DiskOptions, Ensemble, EnsembleConfig, EnsembleDisk, EnsembleError, Faults, FeedDoor, Readiness,
        SNAPSHOT_LOG_BYTES_MIN,
    },
    front::{
        Access, Member, admin,
        grpc::{AdminService, SessionService},
        zookeeper::{self, ZookeeperService},
    },
    net::{self, BindError, Bounds, Door, Security, SecurityError, Shares},
    replica::{QueueLimits, Replica, WatchLimits},
    session::{Identifier, JwtKeys, KeysError, Rate, SessionLimits, Sessions, SuperDigest, Superusers, is_one_of},
    status::StatusSource,
    storage::{DataDir, FlushObserver, StoppedDir},
    telemetry::{
        audit::Audit,
        metrics::{EnsembleMetrics, Metrics},
    },
};

/// One member, before it is built.
#[derive(Debug)]
pub struct Sidecar;

/// Settings for which [`Config`] has no field.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct BuildOptions {
    reconfig: bool,
    zookeeper_request_bytes_max: Option<usize>,
    snapshot_log_bytes_min: Option<u64>,
    tls: Tls,
    audit: config::Audit,
    join: Vec<Address>,
    feed: Option<Feed>,
}

impl BuildOptions {
    /// Sets peer addresses of members of an ensemble that exists. The member asks there who the others are, so that it can join them
    /// although the list of its [`Config`] is old, or empty. For an [observer](Config::observer) these are feed addresses.
    pub fn join(mut self, addresses: impl IntoIterator<Item = Address>) -> Self {
        self.join = addresses.into_iter().collect();
        self
    }

    /// Sets where observers may follow this sidecar. Default: nowhere.
    pub fn feed(mut self, feed: impl Into<Option<Feed>>) -> Self {
        self.feed = feed.into();
        self
    }

    /// Sets what is written down of who did what. Default: see [`Audit`](crate::Audit).
    pub fn audit(mut self, audit: config::Audit) -> Self {
        self.audit = audit;
        self
    }

    /// Sets the certificates of the member, and what it asks of those who connect. Default: it speaks plain text.
    pub fn tls(mut self, tls: Tls) -> Self {
        self.tls = tls;
        self
    }

    /// Sets the longest request that ZooKeeper clients may send, in bytes, as `jute.maxbuffer` does. Default: 1 MiB.
    pub fn zookeeper_request_bytes_max(mut self, bytes: impl Into<Option<usize>>) -> Self {
        self.zookeeper_request_bytes_max = bytes.into();
        self
    }

    /// Sets whether ZooKeeper clients may change the members with `reconfig`. Default: no.
    pub fn reconfig(mut self, enabled: bool) -> Self {
        self.reconfig = enabled;
        self
    }

    /// For tests: so many bytes of log make a snapshot due.
    #[doc(hidden)]
    pub fn snapshot_log_bytes(mut self, bytes: u64) -> Self {
        self.snapshot_log_bytes_min = Some(bytes);
        self
    }
}

/// A member that runs. Dropping it without [`Running::shutdown`] leaves its tasks to the runtime.
#[derive(Debug)]
pub struct Running {
    addresses: Addresses,
    feed_address: Option<SocketAddr>,
    member: Arc<Member>,
    ensemble: Ensemble,
    sessions: Arc<Sessions>,
    /// Ends the sessions' streams and the clients' door.
    stop_clients: CancellationToken,
    /// Ends the operators' door, which stays open longest.
    stop_admin: CancellationToken,
    tracker: TaskTracker,
    client_server: Option<JoinHandle<()>>,
    admin_server: Option<JoinHandle<()>>,
    zookeeper_server: Option<JoinHandle<()>>,
}

/// Where the doors of a member are open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Addresses {
    /// For clients, over gRPC, if it is open.
    pub client: Option<SocketAddr>,
    /// For the other members. An observer has none, and says `0.0.0.0:0`.
    pub peer: SocketAddr,
    /// For operators, over HTTP, if it is open.
    pub admin: Option<SocketAddr>,
    /// For clients of ZooKeeper, if it is open.
    pub zookeeper: Option<SocketAddr>,
}

/// Why a member could not be started, or had to stop.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SidecarError {
    /// A door could not be opened.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The ensemble, its data or its disk.
    #[error("{0}")]
    Ensemble(String),
    /// What is on the disk is not what was written there, or not what the other members have.
    #[error("{0}")]
    Damaged(String),
    /// The member was removed from the ensemble.
    #[error("{0}")]
    Removed(String),
    /// The certificates of the member cannot be used.
    #[error("{0}")]
    Tls(String),
}

impl From<SecurityError> for SidecarError {
    fn from(error: SecurityError) -> Self {
        Self::Tls(error.to_string())
    }
}

impl From<KeysError> for SidecarError {
    fn from(error: KeysError) -> Self {
        Self::Tls(error.to_string())
    }
}

impl From<&EnsembleError> for SidecarError {
    fn from(error: &EnsembleError) -> Self {
        let sentence = error.sentence();
        if matches!(error, EnsembleError::Removed { .. }) {
            return Self::Removed(sentence);
        }
        if error.is_damage() { Self::Damaged(sentence) } else { Self::Ensemble(sentence) }
    }
}

impl From<EnsembleError> for SidecarError {
    fn from(error: EnsembleError) -> Self {
        Self::from(&error)
    }
}

/// The doors of a member, open before anything else runs, so that their addresses are known.
#[derive(Debug)]
pub(crate) struct Doors {
    client: Option<Door>,
    /// An observer has none.
    peer: Option<Door>,
    feed: Option<Door>,
    admin: Option<Door>,
    zookeeper: Option<Door>,
    /// Where all clients of ZooKeeper speak TLS.
    zookeeper_tls: Option<Door>,
    metrics: Metrics,
}

/// What a member is told besides its settings: by tests, and by the file of a ZooKeeper server.
#[derive(Clone, Debug, Default)]
pub(crate) struct Hooks {
    /// What a test does to the sockets of peers.
    pub(crate) faults: Option<Arc<Faults>>,
    /// Data need not survive the machine: nothing is synced.
    pub(crate) unsynced: bool,
    /// So many bytes of log make a snapshot due, instead of those of a member in production.
    pub(crate) snapshot_log_bytes_min: Option<u64>,
    /// The longest request of a client of ZooKeeper, instead of ZooKeeper's own.
    pub(crate) zookeeper_request_bytes_max: Option<usize>,
    /// Whether clients of ZooKeeper may change the members.
    pub(crate) reconfig: bool,
    pub(crate) tls: Tls,
    pub(crate) audit: config::Audit,
    /// Where members of an ensemble that exists may be.
    pub(crate) join: Vec<Address>,
    pub(crate) feed: Option<Feed>,
}

impl Sidecar {
    /// Starts a member. Returns when its doors are open and its data is read; [`Running::ready`] tells when it serves.
    ///
    /// # Errors
    /// A door cannot be opened, or the data directory is not this member's, or cannot be read.
    ///
    /// # Cancel safety
    /// Not cancel safe: parts that run already would go on.
    pub async fn build(config: Config) -> Result<Running, SidecarError> {
        Self::build_with(config, BuildOptions::default()).await
    }

    /// The same with further options.
    ///
    /// # Errors
    /// As [`Sidecar::build`].
    ///
    /// # Cancel safety
    /// Not cancel safe, as [`Sidecar::build`].
    pub async fn build_with(config: Config, options: BuildOptions) -> Result<Running, SidecarError> {
        let BuildOptions { reconfig, zookeeper_request_bytes_max, snapshot_log_bytes_min, tls, audit, join, feed } =
            options;
        let doors = Doors::bind(&config, &tls, feed.as_ref()).await?;
        doors
            .build(
                config,
                Hooks {
                    reconfig,
                    zookeeper_request_bytes_max,
                    snapshot_log_bytes_min,
                    tls,
                    audit,
                    join,
                    feed,
                    ..Hooks::default()
                },
            )
            .await
    }
}

impl Sidecar {
    /// Whether a member would start with these settings: its doors can be opened, its certificates fit, its data directory is its
    /// own. Starts nothing, and changes nothing.
    ///
    /// # Errors
    /// As [`Sidecar::build`]; also while the member runs, for its doors are its own then.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn check(config: &Config, options: &BuildOptions) -> Result<(), SidecarError> {
        let doors = Doors::bind(config, &options.tls, options.feed.as_ref()).await?;
        drop(doors);
        Security::load(config, &options.tls)?;
        JwtKeys::load(&options.tls)?;
        let (dir, id) = (config.data_dir.clone(), config.id);
        let look = move || {
            if DataDir::check(&dir, id)? {
                StoppedDir::open(&dir)?.look_at_log()?;
            }
            Ok::<_, EnsembleError>(())
        };
        let looked = tokio::task::spawn_blocking(look).await;
        let looked = looked.map_err(|error| SidecarError::Ensemble(error.to_string()))?;
        looked.map_err(Into::into)
    }

    /// Makes room for a new disk after [`SidecarError::Damaged`], whose text is `reason`. The member must not run. Waits until a
    /// majority of the members serves without it, and moves what its data directory holds to `set-aside` in it. When it is built
    /// again, the others fill it.
    ///
    /// Returns `false` at once, and changes nothing, where an operator has to decide: there are fewer than three members, the member
    /// was removed and has no [`BuildOptions::join`], a backup was put back, or the directory may be somebody else's.
    ///
    /// # Errors
    /// The certificates cannot be used, or the files cannot be moved.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn replace_disk(config: &Config, options: &BuildOptions, reason: &str) -> Result<bool, SidecarError> {
        if config.from_backup.is_some() || config.is_observer() {
            return Ok(false);
        }
        let hooks = Hooks { join: options.join.clone(), ..Hooks::default() };
        let closed = Addresses { client: None, peer: ([0; 4], 0).into(), admin: None, zookeeper: None };
        let mut ensemble = ensemble_config(config, &closed, &hooks, Metrics::new(config.id).ensemble);
        ensemble.security = Security::load(config, &options.tls)?.map(|security| security.between_peers());
        Ok(crate::ensemble::replace_disk(&ensemble, &config.data_dir, reason).await?)
    }
}

impl Doors {
    pub(crate) async fn bind(config: &Config, tls: &Tls, feed: Option<&Feed>) -> Result<Self, BindError> {
        let metrics = Metrics::new(config.id);
        let door = |name, address, connections_max, connections_per_address_max| {
            let metrics = metrics.doors.of(name);
            async move { Door::bind(name, address, Bounds { connections_max, connections_per_address_max }, metrics).await }
        };
        let per_address = config.connections_per_address;
        // Both doors of clients share what there is.
        let zookeeper_doors = [&config.zookeeper_addr, &tls.zookeeper_addr];
        let client_doors = 1 + zookeeper_doors.into_iter().flatten().count();
        let wanted = Shares {
            clients: limits::CLIENT_CONNECTIONS_MAX * client_doors,
            guests: limits::GUESTS_MAX,
            peers: limits::PEER_CONNECTIONS_MAX,
            admin: limits::ADMIN_CONNECTIONS_MAX,
        };
        let shares = wanted.within(net::open_files_max());
        let clients_max = shares.clients / client_doors;
        let feed_max = feed.map_or(0, |_| shares.peers / 2);
        Ok(Self {
            client: match &config.client_addr {
                Some(address) => {
                    Some(door("client", address, clients_max, per_address).await?.with_guests(shares.guests))
                }
                None => None,
            },
            peer: if config.is_observer() {
                None
            } else {
                Some(door("peer", &config.peer_addr, shares.peers - feed_max, 0).await?.with_proof())
            },
            feed: match feed {
                Some(feed) => Some(door("feed", &feed.address, feed_max, 0).await?.with_proof()),
                None => None,
            },
            admin: match &config.admin_addr {
                Some(address) => {
                    // One address cannot keep the others out.
                    let per_address = limits::ADMIN_CONNECTIONS_PER_ADDRESS_MAX.min(shares.admin.div_ceil(2));
                    Some(door("admin", address, shares.admin, per_address).await?)
                }
                None => None,
            },
            zookeeper: match &config.zookeeper_addr {
                Some(address) => Some(door("zookeeper", address, clients_max, per_address).await?),
                None => None,
            },
            zookeeper_tls: match &tls.zookeeper_addr {
                Some(address) => Some(door("zookeeper-tls", address, clients_max, per_address).await?),
                None => None,
            },
            metrics,
        })
    }

    pub(crate) fn addresses(&self) -> Addresses {
        Addresses {
            client: self.client.as_ref().map(Door::address),
            peer: self.peer.as_ref().map_or(([0; 4], 0).into(), Door::address),
            admin: self.admin.as_ref().map(Door::address),
            zookeeper: self.zookeeper.as_ref().map(Door::address),
        }
    }

    /// With TLS at each of them.
    fn secured(self, security: &Security) -> Self {
        Self {
            client: self.client.map(|door| door.secured(security.client_door())),
            peer: self.peer.map(|door| door.secured(security.peer_door())),
            feed: self.feed.map(|door| door.secured(security.peer_door())),
            admin: self.admin.map(|door| door.secured(security.admin_door())),
            zookeeper: self.zookeeper.map(|door| door.secured(security.zookeeper_door(false))),
            zookeeper_tls: self.zookeeper_tls.map(|door| door.secured(security.zookeeper_door(true))),
            metrics: self.metrics,
        }
    }

    pub(crate) async fn build(mut self, config: Config, hooks: Hooks) -> Result<Running, SidecarError> {
        let security = Security::load(&config, &hooks.tls)?.map(Arc::new);
        if let Some(security) = &security {
            self = self.secured(security);
        }
        let addresses = self.addresses();
        let request_bytes_max = hooks.zookeeper_request_bytes_max.unwrap_or(quorate_wire::FRAME_BYTES_MAX);
        let zookeeper = [self.zookeeper.as_ref(), self.zookeeper_tls.as_ref()];
        let doors = [self.client.as_ref(), self.peer.as_ref(), self.admin.as_ref(), self.feed.as_ref()]
            .into_iter()
            .chain(zookeeper);
        let doors = doors.flatten().map(Door::occupancy).collect();
        let queue_limits = QueueLimits {
            outbox_events_max: limits::OUTBOX_EVENTS_MAX,
            outbox_bytes_max: limits::OUTBOX_BYTES_MAX,
            reply_bytes_max: limits::REPLY_BYTES_MAX,
            run_work_max: limits::RUN_WORK_MAX,
            waiting_bytes_max: limits::WAITING_BYTES_MAX,
        };
        let watch_limits = WatchLimits {
            watches_max: limits::WATCHES_MAX,
            watches_per_session_max: limits::WATCHES_PER_SESSION_MAX,
            path_bytes_max: limits::WATCHED_PATH_BYTES_MAX,
            path_bytes_per_session_max: limits::WATCHED_PATH_BYTES_PER_SESSION_MAX,
        };
        let replica = Arc::new(Replica::new(
            config.id,
            Tree::new(Limits::DEFAULT),
            0,
            queue_limits,
            watch_limits,
            self.metrics.sessions.clone(),
        ));
        let audit = Audit::start(config.id, &hooks.audit, security.is_some(), self.metrics.audit.clone());
        let audit =
            audit.map_err(|error| SidecarError::Ensemble(format!("the audit log cannot be written: {error}")))?;
        replica.audit(audit.clone());
        let storage_metrics = self.metrics.storage.clone();
        let on_flush: FlushObserver = Arc::new(move |flush| storage_metrics.flushed(flush));
        let disk_options =
            DiskOptions { unsynced: hooks.unsynced, from_backup: config.from_backup.clone(), on_flush: Some(on_flush) };
        let mut ensemble_config = ensemble_config(&config, &addresses, &hooks, self.metrics.ensemble.clone());
        ensemble_config.security = security.as_ref().map(|security| security.between_peers());
        let feed_address = self.feed.as_ref().map(Door::address);
        let ensemble = if let Some(door) = self.peer {
            let disk = EnsembleDisk::open(&config.data_dir, config.id, disk_options).await?;
            Ensemble::start(ensemble_config, disk, replica.clone(), door, hooks.faults).await?
        } else {
            let relays_at = told_address(hooks.feed.as_ref().map(|feed| &feed.address), feed_address);
            Ensemble::observe(ensemble_config, &config.data_dir, relays_at, replica.clone(), hooks.faults).await?
        };
        if let Some((door, Feed { observers_max, admitted, .. })) = self.feed.zip(hooks.feed) {
            let admits = move |shown: &quorate_tls::Certificate| shown.has_member_id() || is_one_of(shown, &admitted);
            ensemble.feed(FeedDoor { door, places_max: observers_max, admits: Box::new(admits) });
        }

        let session_limits = SessionLimits {
            timeout_ms_min: millis(*config.session_timeouts().start()),
            timeout_ms_max: millis(*config.session_timeouts().end()),
            session_inflight_max: limits::SESSION_INFLIGHT_MAX,
            zookeeper_reply_bytes_max: limits::ZOOKEEPER_REPLY_BYTES_MAX,
            member_inflight_max: limits::MEMBER_INFLIGHT_MAX,
            rate: session_rate(&config),
        };
        let superuser = config.super_digest.as_ref().map(|digest| SuperDigest(digest.as_str().into()));
        let tracker = TaskTracker::new();
        let stop_clients = CancellationToken::new();
        let jwt = JwtKeys::load(&hooks.tls)?;
        let superusers = Superusers { digest: superuser, operators: hooks.tls.operators() };
        let identifier = Arc::new(Identifier::new(superusers, jwt.clone(), replica.clone()));
        let sessions = Sessions::new(
            ensemble.clone(),
            replica.clone(),
            session_limits,
            identifier.clone(),
            audit.clone(),
            self.metrics.sessions.clone(),
            stop_clients.clone(),
        );
        let (stop_sweeping, swept) = (stop_clients.clone(), replica.clone());
        tracker.spawn(async move { stop_sweeping.run_until_cancelled(swept.sweep()).await });
        let leaving = sessions.leaving().clone();
        let access = Access::new(identifier, replica.clone(), audit);
        let access = if config.is_observer() && security.is_some() { access.beside_applications() } else { access };
        let member = Arc::new(Member::new(
            config.id,
            ensemble.clone(),
            replica,
            leaving,
            doors,
            security.clone(),
            self.metrics.storage.clone(),
        ));

        let stop_admin = CancellationToken::new();
        if let Some(jwt) = jwt {
            let stop = stop_admin.clone();
            tokio::spawn(async move { stop.run_until_cancelled(jwt.keep_fresh()).await }.in_current_span());
        }
        if let Some(security) = security {
            let (stop, metrics) = (stop_admin.clone(), self.metrics.tls.clone());
            tokio::spawn(async move { stop.run_until_cancelled(security.keep_fresh(metrics)).await }.in_current_span());
        }
        let zookeeper_doors: Vec<Door> = self.zookeeper.into_iter().chain(self.zookeeper_tls).collect();
        let zookeeper_server = (!zookeeper_doors.is_empty()).then(|| {
            let door = &zookeeper_doors[0];
            let settings = zookeeper::Settings {
                words: config.four_letter_words.clone(),
                address: door.address(),
                connections_per_address: config.connections_per_address,
                data_dir: config.data_dir.clone(),
                tick_ms: millis(config.tick),
                request_bytes_max,
                reconfig: hooks.reconfig,
            };
            let (metrics, of_door) = (self.metrics.clone(), door.metrics().clone());
            let service =
                ZookeeperService::new(sessions.clone(), member.clone(), access.clone(), settings, metrics, of_door);
            tokio::spawn(
                zookeeper::serve(zookeeper_doors, service, tracker.clone(), stop_clients.clone()).in_current_span(),
            )
        });
        let leaving = sessions.leaving().clone();
        let client_server = self.client.map(|door| {
            let stop = stop_clients.clone();
            let (id, frame_bytes_max) = (config.id.0, limits::FRAME_BYTES_MAX);
            let service = SessionService::new(sessions.clone(), access.clone(), id, frame_bytes_max, tracker.clone());
            let admin = AdminService::new(member.clone(), access.clone());
            let health = Health { readiness: ensemble.readiness(), leaving: leaving.clone() };
            tokio::spawn(serve_clients(door, service, admin, health, stop).in_current_span())
        });
        let source: Arc<dyn StatusSource> = member.clone();
        let metrics = self.metrics;
        let admin_server = self.admin.map(|door| {
            tokio::spawn(admin::serve(door, source, access.clone(), metrics, stop_admin.clone()).in_current_span())
        });
        Ok(Running {
            addresses,
            feed_address,
            member,
            ensemble,
            sessions,
            stop_clients,
            stop_admin,
            tracker,
            client_server,
            admin_server,
            zookeeper_server,
        })
    }
}

impl Running {
    /// Whether the member still works, as `/livez` says it: to be asked again and again.
    #[must_use]
    pub fn is_live(&self) -> bool {
        self.member.liveness().iter().all(|check| check.ok)
    }

    /// Where the doors are.
    #[must_use]
    pub fn addresses(&self) -> Addresses {
        self.addresses
    }

    /// Where observers may follow this sidecar, if they may.
    #[must_use]
    pub fn feed_address(&self) -> Option<SocketAddr> {
        self.feed_address
    }

    /// Waits until this member serves clients: joined, caught up, leader known.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn ready(&self) {
        // The sender lives as long as the ensemble, which this holds.
        let _ = self.ensemble.readiness().wait_for(Readiness::is_ready).await;
    }

    /// Resolves when this member must not go on: its disk failed, or its state is not that of the others.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn failed(&self) -> SidecarError {
        SidecarError::from(&*self.ensemble.failed().await)
    }

    /// Ends the member in order: leadership is handed over, clients are sent elsewhere, those that know no other member are
    /// served for up to ten seconds until they have deleted their nodes and closed their sessions, the log is flushed. What
    /// takes longer than ten seconds besides is cut off.
    ///
    /// # Cancel safety
    /// Not cancel safe: the parts that were not ended go on.
    pub async fn shutdown(self) {
        self.shutdown_within(limits::LEAVE_WITHIN).await;
    }

    /// The same, with another bound for those clients.
    ///
    /// # Cancel safety
    /// Not cancel safe, as [`Running::shutdown`].
    pub async fn shutdown_within(self, leave_within: Duration) {
        info!(?leave_within, "leaving");
        tokio::join!(self.hand_over(), self.sessions.part(leave_within));
        self.end(Heir::Wanted).await;
    }

    /// The same for a member whose whole ensemble ends with it: nobody is left to take over leadership, or clients.
    ///
    /// # Cancel safety
    /// Not cancel safe, as [`Running::shutdown`].
    pub async fn shutdown_with_all(self) {
        self.end(Heir::NotWanted).await;
    }

    /// The same after [`SidecarError::Removed`]: no client can be served any more. Operators are answered for a moment longer, because
    /// the one who removed the member may be waiting here for the end of that.
    ///
    /// # Cancel safety
    /// Not cancel safe, as [`Running::shutdown`].
    pub async fn shutdown_removed(self) {
        const LAST_ANSWERS: Duration = Duration::from_secs(1);
        tokio::join!(self.sessions.part(LAST_ANSWERS), tokio::time::sleep(LAST_ANSWERS));
        self.end(Heir::NotWanted).await;
    }

    async fn hand_over(&self) {
        if let Err(error) = self.ensemble.hand_over(None).await {
            warn!(%error, "leadership could not be handed over; the others elect a leader after their timeout");
        }
    }

    async fn end(self, heir: Heir) {
        if tokio::time::timeout(limits::DRAIN_MAX, self.drain(heir)).await.is_err() {
            warn!("the graceful end took too long; what was open is cut off");
        }
    }

    async fn drain(self, heir: Heir) {
        info!("shutting down");
        self.stop_clients.cancel();
        self.tracker.close();
        if tokio::time::timeout(limits::CLIENTS_DRAIN_MAX, self.tracker.wait()).await.is_err() {
            // Those who take nothing must not cost the others an election.
            warn!("some clients do not let go; leadership is handed over all the same");
        }
        if heir == Heir::Wanted {
            // It may have come back meanwhile.
            self.hand_over().await;
        }
        join(self.client_server, "client").await;
        join(self.zookeeper_server, "zookeeper").await;
        self.ensemble.stop().await;
        self.stop_admin.cancel();
        join(self.admin_server, "admin").await;
    }

    pub(crate) fn member(&self) -> &Arc<Member> {
        &self.member
    }
}

/// Whether somebody is to take over leadership from a member that ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Heir {
    Wanted,
    NotWanted,
}

fn ensemble_config(config: &Config, addresses: &Addresses, hooks: &Hooks, metrics: EnsembleMetrics) -> EnsembleConfig {
    let log_bytes_min = if config.is_observer() { limits::OBSERVER_LOG_BYTES_MIN } else { SNAPSHOT_LOG_BYTES_MIN };
    EnsembleConfig {
        member: config.id,
        peers: config.ensemble.iter().map(|(id, address)| (id, address.to_string())).collect(),
        join: hooks.join.iter().map(ToString::to_string).collect(),
        peer_address: config.peer_addr.to_string(),
        zookeeper_address: told_address(config.zookeeper_addr.as_ref(), addresses.zookeeper),
        election_timeout_ms: u64::try_from(config.election_timeout.as_millis()).unwrap_or(u64::MAX),
        limits: Limits::DEFAULT,
        reap_period: config.reap_period,
        snapshot_log_bytes_min: hooks.snapshot_log_bytes_min.unwrap_or(log_bytes_min),
        metrics,
        security: None,
    }
}

/// As it is configured, for a name may mean more than an address; a port that the system chose as it was chosen.
fn told_address(configured: Option<&Address>, bound: Option<SocketAddr>) -> Option<String> {
    let (configured, bound) = configured.zip(bound)?;
    Some(if configured.port() == 0 { bound.to_string() } else { configured.to_string() })
}

/// Serves the clients' door until `stop`.
async fn serve_clients(
    door: Door,
    sessions: SessionService,
    admin: AdminService,
    health: Health,
    stop: CancellationToken,
) {
    let (reporter, health_service) = tonic_health::server::health_reporter();
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(proto::FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .build_v1()
        .expect("the descriptors were generated by the build");
    let session_server = SessionServer::new(sessions)
        .max_decoding_message_size(limits::FRAME_BYTES_MAX)
        .max_encoding_message_size(2 * limits::REPLY_BYTES_MAX);
    let server = Server::builder()
        .initial_stream_window_size(limits::STREAM_WINDOW_BYTES)
        .initial_connection_window_size(limits::CONNECTION_WINDOW_BYTES)
        .max_frame_size(Some(limits::TRANSPORT_FRAME_BYTES_MAX))
        .max_concurrent_streams(limits::STREAMS_PER_CONNECTION_MAX)
        .http2_keepalive_interval(Some(limits::KEEPALIVE_IDLE))
        .http2_keepalive_timeout(Some(limits::KEEPALIVE_INTERVAL))
        .add_service(health_service)
        .add_service(reflection)
        .add_service(session_server)
        .add_service(AdminServer::new(admin))
        .serve_with_incoming_shutdown(door.into_incoming(), stop.clone().cancelled_owned());
    let reporting = health.report(reporter);
    let (served, ()) = tokio::join!(server, reporting);
    if let Err(error) = served {
        warn!(%error, "the client door ended");
    }
}

/// What gRPC's standard health tells clients: whether this member takes them.
struct Health {
    readiness: watch::Receiver<Readiness>,
    leaving: CancellationToken,
}

impl Health {
    /// Until this member begins to leave.
    async fn report(mut self, reporter: tonic_health::server::HealthReporter) {
        use tonic_health::ServingStatus;

        let services = ["", proto::session_server::SERVICE_NAME, proto::admin_server::SERVICE_NAME];
        loop {
            let ready = self.readiness.borrow_and_update().is_ready() && !self.leaving.is_cancelled();
            let status = if ready { ServingStatus::Serving } else { ServingStatus::NotServing };
            for service in services {
                reporter.set_service_status(service, status).await;
            }
            if self.leaving.is_cancelled() {
                return;
            }
            tokio::select! {
                biased;
                () = self.leaving.cancelled() => {}
                changed = self.readiness.changed() => if changed.is_err() { return },
            }
        }
    }
}

/// How fast sessions may come, if that is bounded.
fn session_rate(config: &Config) -> Option<Rate> {
    let per_second = NonZeroU32::new(config.sessions_per_second)?;
    let burst = config.sessions_burst.and_then(NonZeroU32::new).unwrap_or(per_second);
    Some(Rate { per_second, burst })
}

fn millis(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}

/// Waits for a door to end. It waits for its connections, and some clients close them when they like.
async fn join(task: Option<JoinHandle<()>>, door: &'static str) {
    let Some(mut task) = task else { return };
    match tokio::time::timeout(limits::CLIENTS_DRAIN_MAX, &mut task).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => warn!(%error, door, "the door's task failed"),
        Err(_elapsed) => task.abort(),
    }
}
