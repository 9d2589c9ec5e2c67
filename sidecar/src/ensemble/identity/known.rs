//! The members and their addresses, as far as this member knows them.
//!
//! They come from the initial member list until an operator changes the membership, and from the replicated desired
//! membership afterwards. A member that was down may be behind, so it accepts a newer list from a peer that responded
//! to its own request. An address in the settings is only one more candidate to try.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use quorate_tree::{Limits, MemberId, Roster, Zxid};
use tokio::{sync::watch, time::Instant};

use super::list::{self, Addresses};
use crate::{
    ensemble::{codec::types::Membership, config::list_hash},
    injection::is_injected,
};

/// How long a member counts as taking part because another one said so. Members ask each other every two seconds.
const HEARSAY_LASTS: Duration = Duration::from_secs(10);

/// What a member knows of all, itself included.
#[derive(Debug)]
pub(crate) struct KnownMembers {
    me: MemberId,
    limits: Limits,
    sources: Mutex<Sources>,
    known: watch::Sender<Arc<Known>>,
}

/// What [`Known`] is made of.
#[derive(Debug, Default)]
struct Sources {
    /// The members before anything was learned from others.
    initial: Addresses,
    /// The ensemble that `members` and `hearsay` describe; 0 if none is known yet.
    ensemble_id: u64,
    /// Whether this disk belongs to that ensemble, so that no other ensemble is believed.
    is_bound: bool,
    members: Addresses,
    version: Zxid,
    /// Raft's members as of the last entry that was applied, and as of the last one in the log.
    applied: Addresses,
    logged: Addresses,
    /// Those that others say are about to go, and when they last said it. A new member may have to be fed by one of them.
    hearsay: BTreeMap<MemberId, (String, Instant)>,
}

/// The same at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Known {
    /// Who should have a vote.
    pub(crate) members: Addresses,
    /// The change that made it so; 0 before the first one.
    pub(crate) version: Zxid,
    /// Those that take part besides: they are about to go.
    pub(crate) others: Addresses,
    /// The members that Raft works with here, each at the address where a leader last found it.
    pub(crate) in_raft: Addresses,
    /// The members as a text that is equal on members that agree, and its hash with the limits.
    pub(crate) text: String,
    pub(crate) hash: u64,
}

impl Sources {
    /// Discards what was learned from any other ensemble.
    fn switch_to(&mut self, ensemble_id: u64) {
        if ![0, ensemble_id].contains(&std::mem::replace(&mut self.ensemble_id, ensemble_id))
            && !is_injected("trust-foreign-members")
        {
            (self.members, self.version) = (self.initial.clone(), Zxid(0));
            self.hearsay.clear();
        }
    }
}

impl Known {
    fn of(sources: &Sources, limits: Limits) -> Self {
        let (members, version) = (sources.members.clone(), sources.version);
        let mut in_raft = sources.applied.clone();
        in_raft.extend(sources.logged.clone());
        let heard_of = sources.hearsay.iter().map(|(member, (address, _))| (*member, address.clone()));
        let others = heard_of.chain(in_raft.clone()).filter(|(member, _)| !members.contains_key(member)).collect();
        let text = list::text(&members);
        let hash = list_hash(&text, limits);
        Self { members, version, others, in_raft, text, hash }
    }

    /// Those that are about to go by this member's own log. Hearsay is not passed on, or it would never end.
    pub(crate) fn leaving(&self) -> Addresses {
        let mut leaving = self.others.clone();
        leaving.retain(|member, _| self.in_raft.contains_key(member));
        leaving
    }

    /// The members that Raft has at another address than the desired membership, with the desired membership's.
    pub(crate) fn moving(&self, membership: &Membership) -> Addresses {
        let mut moving = self.members.clone();
        moving.retain(|member, address| {
            self.is_agreed() && membership.get_node(&member.0.into()).is_some_and(|node| node.addr != *address)
        });
        moving
    }

    /// Where a member is, if it takes part.
    pub(crate) fn address(&self, member: MemberId) -> Option<&String> {
        self.members.get(&member).or_else(|| self.others.get(&member))
    }

    /// Whether an operator has changed the members: what they are is agreed on then.
    pub(crate) fn is_agreed(&self) -> bool {
        self.version > Zxid(0)
    }
}

impl KnownMembers {
    pub(crate) fn new(me: MemberId, members: Addresses, limits: Limits) -> Self {
        let sources = Sources { initial: members.clone(), members, ..Sources::default() };
        let known = watch::Sender::new(Arc::new(Known::of(&sources, limits)));
        Self { me, limits, sources: Mutex::new(sources), known }
    }

    pub(crate) fn now(&self) -> Arc<Known> {
        self.known.borrow().clone()
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Arc<Known>> {
        self.known.subscribe()
    }

    /// The ensemble has agreed on this.
    pub(crate) fn agreed(&self, desired: &Roster) {
        self.change(|sources| {
            if sources.version <= desired.zxid {
                (sources.members, sources.version) = (desired.members.clone(), desired.zxid);
            }
        });
    }

    /// Ties this disk to an ensemble: from now on, only its members are believed.
    pub(crate) fn bind(&self, ensemble_id: u64) {
        self.change(|sources| {
            sources.switch_to(ensemble_id);
            sources.is_bound = true;
        });
    }

    /// Records the member list with which a member of `ensemble_id` responded. A disk that has not joined also adopts the initial list,
    /// except for its own address, by which the others detect that it was configured for another ensemble.
    pub(crate) fn heard(&self, ensemble_id: u64, text: &str, version: Zxid, has_joined: bool) {
        let Some(mut members) = list::parse(text) else { return };
        self.change(|sources| {
            if sources.is_bound && sources.ensemble_id != ensemble_id {
                return;
            }
            sources.switch_to(ensemble_id);
            if sources.version < version {
                (sources.members, sources.version) = (members, version);
            } else if !has_joined && sources.version == Zxid(0) {
                if let Some((theirs, own)) = members.get_mut(&self.me).zip(sources.members.get(&self.me)) {
                    theirs.clone_from(own);
                }
                sources.members = members;
            }
        });
    }

    /// A member that is not behind has said that these are about to go.
    pub(crate) fn heard_of_leaving(&self, text: &str) {
        let Some(leaving) = list::parse(text) else { return };
        let leaving = leaving.into_iter().map(|(member, address)| (member, (address, Instant::now())));
        self.change(|sources| sources.hearsay.extend(leaving));
    }

    /// These are Raft's members as of the last entry that was applied.
    pub(crate) fn raft_has(&self, membership: &Membership) {
        self.change(|sources| sources.applied = addresses_of(membership));
    }

    /// These are Raft's members as of the last entry in the log. After a start they must elect a leader before anything is applied.
    pub(crate) fn log_has(&self, membership: &Membership) {
        self.change(|sources| sources.logged = addresses_of(membership));
    }

    fn change(&self, change: impl FnOnce(&mut Sources)) {
        let mut sources = self.sources.lock();
        change(&mut sources);
        let Sources { hearsay, logged, .. } = &mut *sources;
        hearsay.retain(|member, (_, at)| at.elapsed() < HEARSAY_LASTS && !logged.contains_key(member));
        let new = Known::of(&sources, self.limits);
        self.known.send_if_modified(|known| {
            let changed = **known != new;
            *known = Arc::new(new);
            changed
        });
    }
}

/// Voters and learners.
pub(crate) fn addresses_of(membership: &Membership) -> Addresses {
    membership.nodes().filter_map(|(id, node)| Some((MemberId(u8::try_from(*id).ok()?), node.addr.clone()))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn known(text: &str) -> KnownMembers {
        KnownMembers::new(MemberId(3), list::parse(text).unwrap(), Limits::DEFAULT)
    }

    #[test]
    fn what_is_newer_counts_whoever_says_it() {
        let known = known("1=a:1,2=b:1,3=c:1");

        known.heard(7, "1=a:1", Zxid(0), true);
        assert_eq!(known.now().text, "1=a:1,2=b:1,3=c:1", "the same version says nothing new to a member");
        known.heard(7, "1=a:1,3=c:1", Zxid(5), true);
        known.agreed(&Roster { members: list::parse("1=x:1").unwrap(), zxid: Zxid(4) });
        assert_eq!((&*known.now().text, known.now().version), ("1=a:1,3=c:1", Zxid(5)));
        known.heard(7, "no list", Zxid(9), true);
        assert_eq!(known.now().version, Zxid(5));
    }

    #[tokio::test(start_paused = true)]
    async fn hearsay_is_not_passed_on_and_ends() {
        let known = known("2=b:1,3=c:1");

        known.heard_of_leaving("1=a:1");
        assert!(known.now().address(MemberId(1)).is_some() && known.now().leaving().is_empty());

        tokio::time::advance(HEARSAY_LASTS).await;
        known.log_has(&Membership::default());
        assert_eq!(known.now().address(MemberId(1)), None);
    }

    #[test]
    fn member_list_of_another_ensemble_is_discarded_when_the_disk_is_bound() {
        let known = known("1=a:1,2=b:1,3=c:1");
        known.heard(7, "3=c:1,4=d:1", Zxid(5), false);

        known.bind(8);
        known.heard(7, "3=c:1,4=d:1", Zxid(6), false);

        assert_eq!((&*known.now().text, known.now().version), ("1=a:1,2=b:1,3=c:1", Zxid(0)));
    }

    #[test]
    fn an_empty_disk_believes_all_but_what_it_is_called_itself() {
        let known = known("1=old:1,3=c:1");

        known.heard(7, "1=a:1,2=b:1,3=other:1", Zxid(0), false);

        assert_eq!(known.now().text, "1=a:1,2=b:1,3=c:1");
    }
}
