//! What operators ask about the members, and want of them.

use std::collections::{BTreeMap, BTreeSet};

use quorate_tree::{MemberId, Op, Refusal, Roster, VOTERS_MAX, Zxid};

use super::{Ensemble, NotReady, Stopped, UpgradeError, health::status::StatusView};
use crate::status::MemberStatus;

/// The level of the rules from which on members can be changed.
const LEVEL: u32 = 3;

/// Who should have a vote, who has one, and who would like to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Seats {
    /// The change that made it so; 0 before the first one.
    pub(crate) version: Zxid,
    pub(crate) seats: Vec<Seat>,
}

/// The place of one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Seat {
    pub(crate) member: MemberId,
    pub(crate) address: String,
    /// Whether it should have a vote.
    pub(crate) wanted: bool,
    /// Whether it has one.
    pub(crate) voter: bool,
    /// What has to happen until both are the same, as a clause.
    pub(crate) waits_for: Option<String>,
}

/// Why the members stay as they are.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MembersError {
    #[error("an ensemble has 1 to {VOTERS_MAX} members with ids from 1 to 254, each at an address of its own")]
    Impossible,
    #[error("the members were changed meanwhile: look again")]
    Outdated,
    #[error("too few members have a vote yet: start those that the ensemble has before others are added")]
    Unfinished,
    #[error(transparent)]
    Upgrade(#[from] UpgradeError),
    #[error(transparent)]
    Stopped(#[from] Stopped),
}

impl Ensemble {
    /// Says who should have a vote, if that is still as in version `replaces`. The leader gives and takes votes then, step by step.
    /// Gives the new version.
    ///
    /// # Cancel safety
    /// Cancel safe: the change takes effect all the same once it was proposed.
    pub(crate) async fn change_members(
        &self,
        members: BTreeMap<MemberId, String>,
        replaces: Zxid,
    ) -> Result<Zxid, MembersError> {
        if !Roster::is_possible(&members) {
            return Err(MembersError::Impossible);
        }
        if self.parts.readiness.borrow().missing.contains(&NotReady::TooFewDisks) {
            return Err(MembersError::Unfinished);
        }
        if self.parts.view.replica.read(quorate_tree::Tree::level) < LEVEL {
            // Who goes, comes or moves need not answer: one that is dead must be replaceable, and one that moves may be off.
            let known = self.parts.view.identity.known().now();
            let staying = known.members.iter().filter(|(member, address)| members.get(member) == Some(address));
            self.raise_level(LEVEL, staying.map(|(member, _)| *member).collect()).await?;
        }
        let settled = self.ask(Op::ChangeMembers { members, replaces }).await?;
        match settled.outcome {
            Ok(_done) => Ok(settled.zxid),
            Err(refused) if refused.reason == Refusal::BadVersion => Err(MembersError::Outdated),
            Err(_refused) => Err(MembersError::Impossible),
        }
    }

    /// How far the members are from what they should be, as this one knows.
    pub(crate) fn seats(&self) -> Seats {
        self.parts.view.seats()
    }
}

impl StatusView {
    fn seats(&self) -> Seats {
        let (known, status) = (self.identity.known().now(), self.status());
        let by_raft: BTreeMap<MemberId, &MemberStatus> =
            status.members.iter().map(|member| (member.id, member)).collect();
        let knocking = self.identity.knocking();
        let all: BTreeSet<MemberId> =
            known.members.keys().chain(by_raft.keys()).chain(knocking.keys()).copied().collect();
        let seat = |member: MemberId| {
            let (wanted, at) = (known.members.get(&member), by_raft.get(&member));
            let (up, trouble, _) = self.peers.of(member);
            let voter = at.is_some_and(|at| at.voter);
            let waits_for = match (wanted.is_some(), at) {
                (true, Some(at)) if at.voter => None,
                (false, None) => Some("it waits to be added".to_owned()),
                (false, Some(_)) => Some("it goes as soon as the others can do without it".to_owned()),
                (true, _) if up == Some(false) => trouble,
                (true, Some(_)) => Some("it is sent what it lacks".to_owned()),
                (true, None) => Some("it is about to be taken in".to_owned()),
            };
            let address = wanted.or(at.map(|at| &at.peer_address)).or(knocking.get(&member));
            Seat { member, address: address.cloned().unwrap_or_default(), wanted: wanted.is_some(), voter, waits_for }
        };
        Seats { version: known.version, seats: all.into_iter().map(seat).collect() }
    }
}
