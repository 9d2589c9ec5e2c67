//! Decides whether an empty disk may bootstrap a new ensemble.
//!
//! A disk that has joined may vote immediately. An empty disk sends a handshake to every listed member, and waits for
//! the leader if any of them holds data. Otherwise the lowest id bootstraps, once enough members have responded:
//!
//! - all of them, if `--join` is set or this disk has ever met a member with data: a silent one may hold the only copy;
//! - a majority in all other cases. Members that are still starting, and unlisted members, get some time to show up.
//!
//! A disk that replaces a lost one, or whose member waits to be added, never bootstraps.
//!
//! Until it may bootstrap or has joined, an empty disk neither votes nor campaigns. It has joined when it applies its
//! own registration, which the leader proposes (`reconciler.rs`).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use openraft::BasicNode;
use quorate_tree::MemberId;
use tokio::{sync::watch, time::Instant};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use crate::{
    blocking::spawn_blocking,
    ensemble::{
        config::Timing,
        identity::MemberIdentity,
        leadership::Leadership,
        peers::{
            link::{LinkError, PeerLink},
            links::Links,
        },
        raft::state_machine::Raft,
    },
    injection::is_injected,
    storage::DataDir,
};

/// How long after its own start a member waits for a peer that accepts connections but does not respond. That peer may
/// be loading its data, or may crash doing so. The wait is limited, because proxies also accept for stopped members.
const STARTING_MAX: Duration = Duration::from_secs(30);

/// Every running member contacts every other one within this time.
const ALL_CALL_WITHIN: Duration = Duration::from_millis(2_500);

/// The pause after the identity file could not be written.
const WRITE_RETRY_DELAY: Duration = Duration::from_secs(5);

/// The task that decides when this member may vote, and bootstraps a new ensemble if appropriate.
pub(crate) struct Bootstrap {
    pub(crate) raft: Raft,
    pub(crate) identity: Arc<MemberIdentity>,
    pub(crate) links: Links,
    pub(crate) leadership: watch::Receiver<Leadership>,
    pub(crate) timing: Timing,
    pub(crate) dir: Arc<DataDir>,
    /// The ensemble in which the initial snapshot has this disk registered. That registration is not applied again.
    pub(crate) registered_in: Option<u64>,
}

/// The evidence that other members may hold data, which stays valid if they become unreachable.
#[derive(Debug, Default)]
struct Evidence {
    /// The members that had joined an ensemble when they last responded.
    joined: BTreeSet<MemberId>,
    /// The members that accepted a connection but have not responded yet.
    starting: BTreeSet<MemberId>,
    /// Whether this disk has ever met a member with data, even before a restart.
    has_met_ensemble: bool,
    /// The silent members that were last logged as delaying the bootstrap.
    logged_missing: Vec<MemberId>,
}

impl Evidence {
    fn answered(&mut self, member: MemberId, has_joined: bool) {
        self.starting.remove(&member);
        self.joined.remove(&member);
        if has_joined {
            self.joined.insert(member);
        }
    }
}

/// The result of one round of handshakes with the other members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Others {
    /// At least one member has joined an ensemble.
    HaveJoined,
    /// Too few members responded to decide.
    Unknown,
    /// No member has joined an ensemble, so one may be bootstrapped.
    NoneHasJoined,
}

impl Bootstrap {
    /// Runs until this member has joined, or is stopped.
    pub(crate) async fn run(self, stop: CancellationToken) {
        let mut may_vote = self.identity.may_vote();
        let begin = async {
            let mut warned = false;
            let mut known = Evidence { has_met_ensemble: self.dir.has_met_ensemble(), ..Evidence::default() };
            let began = Instant::now();
            while !self.identity.joined() {
                if self.poll_members(&mut known, began).await == Others::HaveJoined
                    && self.identity.known().now().members.len() == 2
                    && !self.identity.known().now().is_agreed()
                    && self.identity.may_bootstrap()
                    && !warned
                {
                    // Replacing a voter's disk needs a majority, and with two members that includes the lost disk.
                    warn!(
                        member = %self.identity.member(),
                        "cannot join with an empty data directory: a two-member ensemble has no quorum to replace a \
                         disk; restore this member's data, or run `quorate recover` on the other member"
                    );
                    warned = true;
                }
                if let Err(error) = self.join_by_snapshot().await {
                    warn!(
                        %error,
                        "failed to record in the data directory that this member has joined; retrying (if this \
                         repeats, check the disk and its free space)"
                    );
                    tokio::time::sleep(WRITE_RETRY_DELAY).await;
                }
                // Poll less often while waiting to be added, which may take days.
                let pause = if self.identity.may_bootstrap() { self.timing.retry() } else { self.timing.lease() };
                tokio::time::sleep(pause).await;
            }
        };
        let allow = async {
            // The sender lives as long as the identity, which this holds.
            let _ = may_vote.wait_for(|may_vote| *may_vote).await;
            self.raft.runtime_config().elect(true);
        };
        tokio::select! {
            biased;
            () = stop.cancelled() => {}
            _ = futures_util::future::join(begin, allow) => {}
        }
    }

    /// Joins if this member crashed between storing a snapshot and recording that it has joined. It first waits for a
    /// joined peer's response, which has the current member list; the configured one may differ.
    async fn join_by_snapshot(&self) -> std::io::Result<()> {
        let has_the_list = self.links.all().values().any(|link| link.known().is_some_and(|handshake| handshake.joined));
        match self.registered_in {
            Some(ensemble_id) if has_the_list && !self.identity.joined() => {
                self.identity.join(self.dir.clone(), ensemble_id).await
            }
            _ => Ok(()),
        }
    }

    async fn poll_members(&self, known: &mut Evidence, began: Instant) -> Others {
        let leader = self.leadership.borrow().leader;
        let links = self.links.all();
        let answers = join_all(links.values().map(|link| link.poll_handshake(leader))).await;
        let mut present = vec![self.identity.member()];
        let mut silent = Vec::new();
        for ((member, link), answer) in links.iter().zip(answers) {
            match answer {
                Ok(handshake) => {
                    // A disk that replaces a lost one, or is bound to an ensemble, also proves that one exists.
                    let has_joined = handshake.joined || handshake.awaits_members || handshake.ensemble_id != 0;
                    known.answered(*member, has_joined);
                    present.push(*member);
                }
                Err(LinkError::Unreachable { .. } | LinkError::Failed { .. }) => silent.push(link),
                Err(LinkError::Refused { .. } | LinkError::Unregistered { .. }) => {}
            }
        }
        if !known.joined.is_empty() || self.identity.ensemble_id() != 0 {
            if !std::mem::replace(&mut known.has_met_ensemble, true) {
                self.record_meeting().await;
            }
            debug!(members = ?known.joined, "ensemble is already bootstrapped; waiting for the leader");
            return Others::HaveJoined;
        }
        let members = &self.identity.known().now().members;
        if !self.identity.may_bootstrap() || present.len() <= members.len() / 2 {
            return Others::Unknown;
        }
        if self.identity.sightings().has_seen_joined() {
            debug!("not bootstrapping: a member outside the configured list has already joined");
            return Others::Unknown;
        }
        let needs_all = known.has_met_ensemble || self.identity.only_list().is_none();
        let missing: Vec<MemberId> = members.keys().copied().filter(|member| !present.contains(member)).collect();
        if needs_all && !missing.is_empty() && !is_injected("bootstrap-despite-data") {
            if began.elapsed() >= ALL_CALL_WITHIN && known.logged_missing != missing {
                let ids: Vec<u8> = missing.iter().map(|member| member.0).collect();
                warn!(
                    missing = ?ids,
                    "not bootstrapping a new ensemble while members that may hold data are unreachable; start them, \
                     or if their data is lost too, start them with empty data directories (if no member has data, the \
                     new ensemble is empty)"
                );
                known.logged_missing = missing;
            }
            return Others::Unknown;
        }
        // Wait for calls from silent members and from `--join` addresses, which may have joined an ensemble.
        let may_hear_more = !silent.is_empty() || self.identity.only_list().is_none();
        if may_hear_more && began.elapsed() < ALL_CALL_WITHIN {
            return Others::Unknown;
        }
        if began.elapsed() < STARTING_MAX {
            let accepts_connections = join_all(silent.iter().map(|link| link.accepts_connections())).await;
            let starting = silent.iter().zip(accepts_connections).filter(|(_, takes_them)| *takes_them);
            known.starting.extend(starting.map(|(link, _)| PeerLink::peer(link)));
            if !known.starting.is_empty() {
                return Others::Unknown;
            }
        }
        self.identity.let_vote();
        if present.iter().min() == Some(&self.identity.member()) {
            self.bootstrap().await;
        }
        Others::NoneHasJoined
    }

    async fn record_meeting(&self) {
        let dir = self.dir.clone();
        if let Ok(Err(error)) = spawn_blocking(move || dir.mark_met_ensemble()).await {
            warn!(
                %error,
                "failed to record in the data directory that an ensemble already exists; restart only with --join"
            );
        }
    }

    /// Writes the first log entry, with the configured voters. It is identical on every member that writes it.
    async fn bootstrap(&self) {
        let members = &self.identity.known().now().members;
        let voters: BTreeMap<u64, BasicNode> =
            members.iter().map(|(member, address)| (member.0.into(), BasicNode::new(address))).collect();
        match self.raft.initialize(voters).await {
            Ok(()) => info!(member = %self.identity.member(), "bootstrapping a new ensemble"),
            // This member already has a log or has voted, so a bootstrap is in progress.
            Err(error) => debug!(%error, "skipping bootstrap: Raft is already initialized"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_counts_as_joined_until_it_reports_otherwise() {
        let mut known = Evidence::default();
        known.starting.insert(MemberId(1));

        known.answered(MemberId(1), true);
        known.answered(MemberId(2), false);
        assert_eq!((&known.joined, &known.starting), (&BTreeSet::from([MemberId(1)]), &BTreeSet::new()));

        // The member's disk was replaced by an empty one.
        known.answered(MemberId(1), false);
        assert!(known.joined.is_empty());
    }
}
