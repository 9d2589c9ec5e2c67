//! Collects a member's status, health checks and metrics for the frontends to report.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use quorate_tree::{MemberId, SessionId, SessionView, Tree};
use tokio_util::sync::CancellationToken;

use crate::{
    advice::Diagnostic,
    clock::Clock,
    ensemble::{self, Ensemble, NotReady, Part, STALLED_AFTER},
    net::{Occupancy, Security},
    replica::Replica,
    session::{Authenticator, Sessions},
    status::{Check, HIDDEN_WARNINGS, ListenerStatus, SessionStatus, Status, StatusSource},
    telemetry::{
        audit::name_of,
        metrics::{Levels, QuorumLevels, StorageMetrics},
    },
};

/// A member's components, for the frontends that report on them.
#[derive(Debug)]
pub(crate) struct Member {
    id: MemberId,
    ensemble: Ensemble,
    replica: Arc<Replica>,
    /// Cancelled when the member starts to shut down.
    leaving: CancellationToken,
    authenticator: Arc<Authenticator>,
    since: Instant,
    listeners: Vec<Occupancy>,
    security: Option<Arc<Security>>,
    storage: StorageMetrics,
    pub(crate) gateway: GatewayStatus,
}

/// What the gateway reports about itself.
#[derive(Debug, Default)]
pub(crate) struct GatewayStatus {
    /// The current warnings, by the key under which they were set.
    pub(crate) warnings: Mutex<BTreeMap<String, String>>,
    pub(crate) listeners: Mutex<Vec<(&'static str, SocketAddr)>>,
}

impl Member {
    pub(crate) fn new(
        id: MemberId,
        ensemble: Ensemble,
        replica: Arc<Replica>,
        sessions: &Sessions,
        listeners: Vec<Occupancy>,
        security: Option<Arc<Security>>,
        storage: StorageMetrics,
    ) -> Self {
        Self {
            id,
            ensemble,
            replica,
            leaving: sessions.leaving().clone(),
            authenticator: sessions.authenticator().clone(),
            since: Instant::now(),
            listeners,
            security,
            storage,
            gateway: GatewayStatus::default(),
        }
    }

    pub(crate) fn id(&self) -> MemberId {
        self.id
    }

    pub(crate) fn ensemble(&self) -> &Ensemble {
        &self.ensemble
    }

    pub(crate) fn replica(&self) -> &Arc<Replica> {
        &self.replica
    }

    /// The member's certificates, if TLS is enabled.
    pub(crate) fn security(&self) -> Option<&Arc<Security>> {
        self.security.as_ref()
    }

    /// Whether a client's certificate is that of a listed member.
    pub(crate) fn is_member_certificate(&self, certificate: &quorate_tls::Certificate) -> bool {
        let own = self.security.as_ref().map(|security| security.certificates().current());
        self.ensemble.lists_member_with(certificate, own.as_ref().and_then(|own| own.certificate()))
    }

    /// The time since the member started.
    pub(crate) fn uptime(&self) -> Duration {
        self.since.elapsed()
    }

    /// Conditions that do not stop this member from serving, but that an operator may want to act on. The conditions of
    /// the members are not among them.
    fn other_warnings(&self, ensemble: &ensemble::Status, names_clients: bool) -> Vec<String> {
        let mut warnings = Vec::new();
        for (_, texts) in self.warnings_by_kind(ensemble, names_clients) {
            warnings.extend(texts);
        }
        warnings.dedup_by(|next, previous| next == HIDDEN_WARNINGS && previous == HIDDEN_WARNINGS);
        warnings
    }

    /// The same warnings, by their label in `quorate_warning`. Without `names_clients`, the cost does not grow with the
    /// clients. `QuorateServerWarning` fires for every kind that its rule does not exclude.
    fn warnings_by_kind(&self, ensemble: &ensemble::Status, names_clients: bool) -> Vec<(&'static str, Vec<String>)> {
        let full = ensemble.members.iter().filter(|member| ensemble.disks_low.contains(&member.id)).map(|member| {
            let free_mib = member.disk_free_bytes.unwrap_or_default() >> 20;
            format!("the disk of member {} is nearly full: {free_mib} MiB are free; free up space", member.id)
        });
        let crowded = self.listeners.iter().filter(|listener| listener.is_full()).map(|listener| {
            let name = listener.listener();
            let connections = listener.connections_max();
            let turned_away = listener.turned_away();
            format!(
                "the {name} port is at its limit of {connections} connections and has rejected {turned_away}; close \
                 unused connections, or raise the open file limit if it is low"
            )
        });
        let security = self.security.as_deref();
        let private = |texts: &mut dyn Iterator<Item = &String>| {
            if names_clients {
                texts.cloned().collect()
            } else {
                Vec::from_iter(texts.next().map(|_| HIDDEN_WARNINGS.to_owned()))
            }
        };
        let of_clients = private(&mut security.map(Security::client_warnings).iter().flatten());
        let of_observers = private(&mut security.map(Security::observer_warnings).iter().flatten());
        let of_gateway = private(&mut self.gateway.warnings.lock().values());
        let kept = self.ensemble.quarantine_dir().map(|kept| {
            let kept = kept.display();
            format!(
                "this member rejoined with an empty data directory; its old data is quarantined in {kept} and can be \
                 deleted"
            )
        });
        let alone = ensemble.upstream.as_ref().and_then(|upstream| upstream.as_ref().err());
        let alone =
            alone.map(|reasons| format!("no upstream is available for this observer, which keeps retrying: {reasons}"));
        let scarce = ensemble.disk_free_bytes.filter(|_| ensemble.observer_disk_scarce);
        let scarce = scarce.map(|free| {
            format!(
                "only {} MiB of disk space are free; this observer will exit when its disk is full, so free up space",
                free >> 20
            )
        });
        let unapplied = (ensemble.leader.is_none() && ensemble.applied_index < ensemble.last_log_index).then(|| {
            let id = self.id;
            let index = ensemble.last_log_index;
            format!(
                "member {id} has a log up to index {index} on disk; its zxid and nodes lag behind it until a leader \
                 is elected, so keep its data directory and start the other members"
            )
        });
        let lease_wait = self.replica.read(Tree::lease_wait).map(|_| {
            "locks and other ephemeral nodes are delayed until the leases from before the restore or recovery have \
             run out; no action is needed"
                .into()
        });
        let change = self.ensemble.unfinished_change(ensemble);
        vec![
            ("upstream", Vec::from_iter(alone)),
            ("slowness", self.ensemble.slowness()),
            ("disk_space", scarce.into_iter().chain(full).collect()),
            ("memory", Vec::from_iter(self.ensemble.memory().warning().map(|warning| warning.to_string()))),
            ("connection_limit", crowded.collect()),
            ("server_certificate", Vec::from_iter(security.and_then(Security::warning))),
            ("revocation_list", security.map(Security::crl_warnings).unwrap_or_default()),
            ("signing_keys", Vec::from_iter(self.authenticator.warning())),
            ("quarantined_data", Vec::from_iter(kept)),
            ("unapplied_log", Vec::from_iter(unapplied)),
            ("lease_wait", Vec::from_iter(lease_wait)),
            ("client_certificate", of_clients),
            ("observer_certificate", of_observers),
            ("gateway", of_gateway),
            ("membership_change", Vec::from_iter(change)),
            ("redundancy", Vec::from_iter(self.ensemble.lost_redundancy(ensemble))),
        ]
    }

    /// The reasons why this member cannot serve clients.
    pub(super) fn not_ready(&self) -> Vec<String> {
        self.readiness().into_iter().filter(|check| !check.ok).map(|check| check.detail.cause).collect()
    }
}

impl StatusSource for Member {
    fn status(&self, names_clients: bool) -> Status {
        // Read these values under one lock, so that they describe the same zxid.
        let (zxid, digest, sessions, znodes, level) = self
            .replica
            .read(|tree| (tree.zxid(), tree.digest(), client_sessions(tree), tree.node_count(), tree.level()));
        let ensemble = self.ensemble.status();
        let other_warnings = self.other_warnings(&ensemble, names_clients);
        let warnings = condition_warnings(&ensemble).chain(other_warnings.clone()).collect();
        let memory = self.ensemble.memory();
        Status {
            id: self.id,
            role: ensemble.role,
            leader: ensemble.leader,
            term: ensemble.term,
            zxid,
            digest,
            sessions: sessions as u64,
            znodes: znodes as u64,
            watches: self.replica.watch_count() as u64,
            members: ensemble.members,
            log_index: ensemble.last_log_index,
            snapshot_index: ensemble.snapshot_index,
            connections: self.replica.attached_sessions().len() as u64,
            may_fail: ensemble.may_fail,
            warnings,
            other_warnings,
            level,
            clock_ms: Clock::wall_ms(),
            slowest_flush_us: self.storage.slowest_flush().as_micros() as u64,
            upstream: ensemble.upstream.and_then(Result::ok).map(|at| at.to_string()),
            hops: ensemble.hops as u32,
            fed: ensemble.fed as u32,
            ensemble_id: self.replica.reported_id(ensemble.ensemble_id),
            tree_bytes: Some(memory.tree_bytes),
            tree_budget_bytes: memory.tree_budget_bytes(),
            memory_limit_bytes: memory.limit_bytes(),
            leader_changes: ensemble.leader_changes,
            doors: self.listeners.iter().map(listener_status).collect(),
        }
    }

    fn readiness(&self) -> Vec<Check> {
        let missing = self.ensemble.readiness().borrow().missing.clone();
        let applies = |what| {
            self.id != MemberId::OBSERVER
                || matches!(what, NotReady::NoLeader | NotReady::CatchingUp | NotReady::LowLevel)
        };
        let needed = READINESS_CHECKS.iter().filter(|(what, ..)| applies(*what)).map(|(blocker, name, passing)| {
            let ok = !missing.contains(blocker);
            Check { name, ok, detail: if ok { Diagnostic::new(passing) } else { blocker.into() } }
        });
        // Warnings are listed as passing checks, so that they are visible without affecting readiness.
        let ensemble = self.ensemble.status();
        let warnings = condition_warnings(&ensemble).chain(self.other_warnings(&ensemble, false));
        let warnings = warnings.map(Diagnostic::new).map(|detail| Check { name: "warning", ok: true, detail });
        let leaving = self.leaving.is_cancelled().then(|| {
            let detail = Diagnostic::new("this member is shutting down and accepts no new clients")
                .with_hint("use another member");
            Check { name: "stays", ok: false, detail }
        });
        let expired = self.security.as_ref().filter(|security| security.has_expired()).map(|_| {
            let detail = Diagnostic::new("the certificate of this member has expired")
                .with_hint("renew it (no restart is needed)");
            Check { name: "certificate", ok: false, detail }
        });
        needed.chain(leaving).chain(expired).chain(warnings).collect()
    }

    fn liveness(&self) -> Vec<Check> {
        // A component that fails exits the process, so these checks only need to detect hangs.
        LIVENESS_CHECKS
            .iter()
            .filter(|(part, ..)| self.id != MemberId::OBSERVER || *part == Part::Applier)
            .map(|(part, name, passing, failing)| {
                if self.ensemble.beats(*part) {
                    return Check { name, ok: true, detail: Diagnostic::new(passing) };
                }
                // Restarting a quorum with stalled disks would not repair them, and would lose every session.
                let status = self.ensemble.status();
                let ok = !status.has_healthy_quorum() && status.pending_write_age >= STALLED_AFTER;
                let hint = if ok { "check the disks, and restart no member" } else { "check the disk, then restart" };
                Check { name, ok, detail: Diagnostic::new(failing).with_hint(hint) }
            })
            .collect()
    }

    fn sessions(&self, after: SessionId, limit: usize) -> Vec<SessionStatus> {
        let views: Vec<_> =
            self.replica.read(|tree| tree.sessions().filter(|view| view.session > after).take(limit).collect());
        let here = self.replica.attached_clients();
        let status = |view: SessionView| {
            let (identities, crash_delay) = here.get(&view.session).map(|(all, delay)| (all, *delay)).unzip();
            let address = identities.and_then(|all| all.iter().find(|identity| identity.scheme == "ip"));
            SessionStatus {
                id: view.session,
                timeout_ms: view.timeout_ms,
                member: view.member,
                attachment: view.attachment,
                ephemerals: view.ephemerals as u64,
                client_name: view.client_name,
                connected_here: identities.is_some(),
                identity: identities.map(|all| name_of(all).unwrap_or_else(|| "anyone".into())),
                address: address.map(|address| address.id.clone()),
                crash_detection: crash_delay.map(|delay| delay.is_some()),
                crash_delay_ms: crash_delay.flatten().map(crate::clock::millis),
            }
        };
        views.into_iter().map(status).collect()
    }

    fn levels(&self) -> Levels {
        let ensemble = self.ensemble.status();
        let (zxid, sessions, znodes, node_bytes, ephemerals) = self.replica.read(|tree| {
            let ephemerals = tree.sessions().map(|session| session.ephemerals as u64).sum();
            (tree.zxid().0, client_sessions(tree) as u64, tree.node_count() as u64, tree.node_bytes(), ephemerals)
        });
        let memory = self.ensemble.memory();
        let warnings = self.warnings_by_kind(&ensemble, false);
        Levels {
            warnings: warnings.into_iter().map(|(kind, texts)| (kind, !texts.is_empty())).collect(),
            quorum: (self.id != MemberId::OBSERVER).then(|| QuorumLevels {
                voters: ensemble.voters as u64,
                tolerated_failures: ensemble.may_fail.unwrap_or_default() as u64,
                change_pending: self.ensemble.unfinished_change(&ensemble).is_some(),
            }),
            ready: self.ensemble.readiness().borrow().is_ready() && !self.leaving.is_cancelled(),
            has_leader: ensemble.can_commit(),
            is_leader: ensemble.leader == Some(self.id),
            term: ensemble.term,
            zxid,
            commit_index: ensemble.commit_index,
            applied_index: ensemble.applied_index,
            snapshot_index: ensemble.snapshot_index,
            log_bytes: ensemble.log_bytes,
            upstream_hops: ensemble.hops as u64,
            fed: ensemble.fed as u64,
            disk_free_bytes: ensemble.disk_free_bytes,
            pending_write_age: ensemble.pending_write_age,
            data_dir: self.ensemble.disk_space().dir().display().to_string(),
            sessions,
            sessions_here: self.replica.attached_sessions().len() as u64,
            znodes,
            node_bytes,
            tree_bytes: memory.tree_bytes,
            tree_budget_bytes: memory.tree_budget_bytes(),
            memory_limit_bytes: memory.limit_bytes(),
            watches: self.replica.watch_count() as u64,
            events_queued: self.replica.events_queued() as u64,
            ephemerals,
        }
    }
}

/// The number of sessions, without the placeholder for those of a previous ensemble.
fn client_sessions(tree: &Tree) -> usize {
    tree.session_count() - usize::from(tree.lease_wait().is_some())
}

/// A warning for each member that is unreachable or whose disk is stalled.
fn condition_warnings(ensemble: &ensemble::Status) -> impl Iterator<Item = String> {
    let left = match ensemble.may_fail {
        Some(0) => "; one more failure will lose quorum",
        Some(_) | None => "",
    };
    // The `trouble` text already names the member.
    ensemble.members.iter().filter_map(move |member| Some(format!("{}{left}", member.trouble.as_ref()?)))
}

fn listener_status(listener: &Occupancy) -> ListenerStatus {
    ListenerStatus {
        name: listener.listener().into(),
        connections: listener.connections() as u64,
        connections_max: listener.connections_max() as u64,
        turned_away: listener.turned_away(),
    }
}

/// The readiness checks: the condition that fails each, its name, and its message when it passes.
const READINESS_CHECKS: [(NotReady, &str, &str); 8] = [
    (NotReady::NotJoined, "joined", "this member has joined the ensemble"),
    (NotReady::NoLeader, "leader", "a leader is known"),
    (NotReady::CatchingUp, "caught_up", "this member has caught up with the leader"),
    (NotReady::NoVote, "vote", "this member is a voter"),
    (NotReady::TooFewDisks, "disks", "a majority of members have registered their disks"),
    (NotReady::Diverged, "state", "this member's state matches the other members"),
    (NotReady::NotHeard, "proposals", "this member's proposals are being applied"),
    (NotReady::LowLevel, "level", "the feature level is supported"),
];

/// The liveness checks: the component, the check's name, and its messages for progress and for a stall.
const LIVENESS_CHECKS: [(Part, &str, &str, &str); 3] = [
    (Part::Raft, "agreement", "Raft is making progress", "Raft is stalled on this member"),
    (Part::Applier, "applier", "committed entries are being applied", "applying committed entries is stalled"),
    (Part::Log, "log", "log writes are completing", "log writes are stalled"),
];
