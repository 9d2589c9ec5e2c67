//! Assembles an observer, and starts its tasks.

use std::{path::Path, sync::Arc};

use quorate_proto::peer;
use quorate_tree::{LEVEL_MAX, Zxid};
use tokio::sync::{mpsc, watch};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{
    follower::{Follower, Inbox},
    health::check_health,
    replica::ObserverReplica,
    search::Search,
    uplink::Uplink,
};
use crate::{
    ensemble::{
        config::EnsembleConfig,
        error::EnsembleError,
        handle::{Ensemble, Kind, Parts},
        health::status::{NotReady, Readiness},
        identity::lineage::Lineage,
        peers::{faults::Faults, socket::PeerSockets},
        pending::{barriers::PendingBarriers, proposal_stream::ProposalStream},
        store::applied_log::AppliedLog,
        topology::upstream::UpstreamView,
    },
    net::host_name,
    opaque_arc::OpaqueArc,
    replica::Replica,
    storage::SavedAddresses,
    telemetry,
};

impl Ensemble {
    /// Starts an observer, which looks for an upstream at the addresses in `config.join`.
    pub(crate) async fn observe(
        config: EnsembleConfig,
        data_dir: &Path,
        replica: Arc<Replica>,
        faults: Option<Arc<Faults>>,
    ) -> Result<Self, EnsembleError> {
        config.check()?;
        if config.join.is_empty() {
            return Err(EnsembleError::NoJoin);
        }
        let timing = config.timing();
        let metrics = config.metrics;
        let proposals = Arc::new(ProposalStream::for_observer().measured(metrics.clone()));
        let view = Arc::<UpstreamView>::default();
        let local = ObserverReplica::open(data_dir, replica.clone(), proposals.clone(), view.clone()).await?;
        let readiness = watch::Sender::new(Readiness { missing: vec![NotReady::NoLeader, NotReady::NotJoined] });
        // When one of these channels is full, its sender waits for the follower task.
        let streams = mpsc::channel(1);
        let snapshots = mpsc::channel(1);
        let probes = mpsc::channel(1);
        let hangup = CancellationToken::new();
        let parts = OpaqueArc::new(Parts {
            kind: Kind::Observer(view.clone()),
            process: rand::random(),
            timing,
            replica,
            proposals,
            relayed: Arc::default(),
            keepalives: Arc::default(),
            barriers: Arc::new(PendingBarriers::pipelined()),
            source: Arc::new(AppliedLog::new(local.cache.log.clone(), local.cache.snapshots.clone())),
            slots: Default::default(),
            space: local.cache.space.clone(),
            sockets: PeerSockets::new(hangup.clone(), faults, timing, config.security),
            readiness: readiness.subscribe(),
            liveness: Arc::default(),
            stall: Default::default(),
            slowness: Default::default(),
            member_feeds: Arc::default(),
            snapshot_requests: snapshots.0,
            failure: Arc::default(),
            tasks: TaskTracker::new(),
            stop: CancellationToken::new(),
            hangup,
        });

        // Prefer the saved lineage, because the replica may have been quarantined. Version 0.2.0 did not save it.
        let saved = SavedAddresses::read_upstreams(data_dir).map(|saved| {
            parts.member_feeds.adopt(&saved.list);
            Lineage { ensemble_id: saved.ensemble_id, first_zxid: Zxid(saved.version) }
        });
        *view.lineage.lock() = saved.unwrap_or_else(|| parts.replica.read(Lineage::of));

        let follower =
            Follower::new(parts.clone(), view.clone(), metrics.clone(), local, config.snapshot_log_bytes_min);
        let inbox = Inbox { streams: streams.1, snapshot_requests: snapshots.1, liveness_probes: probes.1 };
        let failure = parts.failure.clone();
        parts.spawn("follower", async move { follower.run(inbox).await.unwrap_or_else(|error| failure.fail(error)) });

        let me = peer::Observer {
            process: parts.process,
            level_max: LEVEL_MAX,
            feed_address: config.feed_address.unwrap_or_default(),
            state_every_ms: u32::try_from(timing.upstream_heartbeat_every().as_millis()).unwrap_or(u32::MAX),
            name: host_name().unwrap_or_default(),
            version: telemetry::VERSION.into(),
            client_port: config
                .client_address
                .and_then(|address| address.rsplit_once(':')?.1.parse().ok())
                .unwrap_or_default(),
            only_free_slot: false,
            memory_limit_bytes: parts.replica.budget().limit(),
        };
        let search = Search {
            parts: parts.clone(),
            view: view.clone(),
            join: config.join,
            me,
            depth_max: None,
            previous: None,
            in_flight: Arc::default(),
        };
        parts.spawn(
            "uplink",
            Uplink { parts: parts.clone(), view: view.clone(), search, follower: streams.0, metrics }.run(),
        );
        parts.spawn("health", check_health(parts.clone(), view, readiness, probes.0));
        Ok(Ensemble { parts })
    }
}
