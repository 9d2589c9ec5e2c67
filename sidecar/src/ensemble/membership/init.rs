//! Creates a new ensemble at an operator's request.
//!
//! Only the member with the lowest id creates one, so concurrent requests cannot create two. It starts as the only
//! voter, and admits the others like replaced disks. Writes are rejected until a majority can vote.
//!
//! The ensemble exists once that member's log has its registration. After an earlier crash, the request can be repeated.

use std::{collections::BTreeMap, sync::Arc};

use futures_util::future::{join, join_all};
use openraft::{BasicNode, errors::RaftError};
use quorate_proto::peer::{EnsembleId, Greeting};
use quorate_tree::MemberId;
use tokio_util::task::TaskTracker;
use tracing::{debug, info};

use crate::ensemble::{
    backup::old_members::is_listening,
    config::Timing,
    error::{IsObserver, Stopped},
    identity::MemberIdentity,
    peers::{direct::ask_at, link::LinkError, links::Links, socket::PeerSockets},
    raft::state_machine::Raft,
};

/// Why no ensemble can be created now.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InitError {
    #[error(transparent)]
    Peer(#[from] LinkError),
    #[error(
        "member {0} waits for an existing ensemble, because it is not in its --ensemble, has learned of other members, \
         or replaces damaged data; check its log"
    )]
    Awaits(MemberId),
    #[error("member {member} does not support feature level {level}; upgrade it, or lower --initial-feature-level")]
    Older { member: MemberId, level: u32 },
    #[error("a server at a --join address may have data, but does not respond: {0}")]
    Silent(String),
    #[error("a member of an existing ensemble has just been in contact; check --ensemble and --join")]
    Contacted,
    #[error(transparent)]
    Observer(#[from] IsObserver),
    #[error(transparent)]
    Stopped(#[from] Stopped),
}

impl InitError {
    /// Whether a retry can succeed without a change of the settings.
    pub(crate) fn is_temporary(&self) -> bool {
        match self {
            Self::Peer(error) => !matches!(error, LinkError::Refused { .. }),
            Self::Silent(_) | Self::Contacted => true,
            Self::Awaits(_) | Self::Older { .. } | Self::Observer(_) | Self::Stopped(_) => false,
        }
    }
}

/// Handles the requests to create an ensemble.
#[derive(Debug)]
pub(crate) struct Initializer {
    pub(crate) raft: Raft,
    pub(crate) identity: Arc<MemberIdentity>,
    pub(crate) links: Links,
    pub(crate) sockets: PeerSockets,
    pub(crate) join: Vec<String>,
    /// The feature level of a new ensemble.
    pub(crate) level: u32,
    pub(crate) timing: Timing,
    pub(crate) tasks: TaskTracker,
}

impl Initializer {
    /// Creates the ensemble `id`, unless a member belongs to one. Returns the id of the ensemble that exists afterwards.
    ///
    /// # Cancel safety
    /// Cancel safe: the ensemble may still be created.
    pub(crate) async fn run(&self, id: u64) -> Result<u64, InitError> {
        if let Some(existing) = self.find_existing().await? {
            return Ok(existing);
        }
        let Some(link) = self.links.get(self.first_member()) else { return Ok(self.create(id).await?) };
        let request = link.request(EnsembleId { id }, link.disk_id().await?);
        let response = link.prompt().initialize(request).await;
        Ok(response.map_err(|status| link.failed("initialize", status))?.into_inner().id)
    }

    pub(super) fn first_member(&self) -> MemberId {
        self.identity.known().now().members.keys().next().copied().unwrap_or(self.identity.member())
    }

    /// Returns the ensemble of any member that has data, or `None` if all listed members respond and are empty.
    async fn find_existing(&self) -> Result<Option<u64>, InitError> {
        if self.identity.ensemble_id() != 0 {
            return Ok(Some(self.identity.ensemble_id()));
        }
        let links = self.links.all();
        let listed = join_all(links.values().map(|link| link.handshake(None)));
        let others = join_all(self.join.iter().map(|address| self.ask_seed(address)));
        let (listed, others) = join(listed, others).await;
        let responses = listed.iter().flatten().chain(others.iter().flatten().flatten());
        if let Some(existing) = responses.map(|response| response.ensemble_id).find(|id| *id != 0) {
            return Ok(Some(existing));
        }
        if !self.identity.may_bootstrap() {
            return Err(InitError::Awaits(self.identity.member()));
        }
        for (member, response) in links.keys().zip(listed) {
            let response = response?;
            if response.awaits_members {
                return Err(InitError::Awaits(*member));
            }
            if response.level_max < self.level {
                return Err(InitError::Older { member: *member, level: self.level });
            }
        }
        others.into_iter().try_for_each(|responses| responses.map(drop))?;
        if self.identity.sightings().has_seen_joined() { Err(InitError::Contacted) } else { Ok(None) }
    }

    /// Returns the handshakes of the servers at a `--join` address. There may be none, because they are added only later.
    async fn ask_seed(&self, address: &String) -> Result<Vec<Greeting>, InitError> {
        let responses = ask_at([address], &self.identity, &self.sockets, self.timing.give_up()).await;
        if let Some(Err(reason)) = responses.first()
            && responses.iter().all(Result::is_err)
            && is_listening(address).await
        {
            return Err(InitError::Silent(reason.clone()));
        }
        Ok(responses.into_iter().flatten().collect())
    }

    /// Makes this member the only voter of the ensemble `id`, unless a leader or another request has claimed its disk.
    pub(crate) async fn create(&self, id: u64) -> Result<u64, Stopped> {
        let identity = self.identity.clone();
        let raft = self.raft.clone();
        let member = identity.member();
        let address = identity.known().now().members.get(&member).cloned().unwrap_or_default();
        // A task, because a request that is canceled after the claim must still start Raft.
        let creation = self.tasks.spawn(async move {
            if identity.claim(id) {
                info!(%member, ensemble = format_args!("{id:016x}"), "creating a new ensemble");
                match raft.initialize(BTreeMap::from([(member.0.into(), BasicNode::new(address))])).await {
                    Ok(()) => {}
                    Err(RaftError::APIError(error)) => {
                        debug!(%error, "continuing an earlier attempt to create the ensemble")
                    }
                    // The member logs the cause, and exits.
                    Err(RaftError::Fatal(_)) => return Err(Stopped),
                }
                identity.let_vote();
            }
            Ok(identity.ensemble_id())
        });
        creation.await.map_err(|_aborted| Stopped)?
    }
}
