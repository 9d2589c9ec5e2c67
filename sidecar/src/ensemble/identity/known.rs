//! The members and their addresses, as far as this member knows them.
//!
//! They come from the initial member list until an operator changes the membership, and from the replicated desired
//! membership afterwards. A member that was down may be behind, so it accepts a newer list from a peer that responded
//! to its own request. An address in the settings is only one more candidate to try.
//!
//! During a change, the member keeps connections to the members of both the desired membership and Raft's
//! configuration.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use quorate_tree::{DesiredMembership, Limits, MemberId, Zxid};
use tokio::{sync::watch, time::Instant};

use super::list::{self, Addresses};
use crate::{
    ensemble::{codec::types::Membership, config::list_hash},
    injection::is_injected,
};

/// How long a peer's report of a leaving member stays valid. Members poll each other every two seconds.
const LEAVING_REPORT_TTL: Duration = Duration::from_secs(10);

/// This member's view of the membership, including itself.
#[derive(Debug)]
pub(crate) struct KnownMembers {
    me: MemberId,
    limits: Limits,
    sources: Mutex<Sources>,
    known: watch::Sender<Arc<Known>>,
}

/// The inputs from which [`Known`] is computed.
#[derive(Debug, Default)]
struct Sources {
    /// The members before anything was learned from others.
    initial: Addresses,
    /// The ensemble that `members` and `reported_leaving` describe; 0 if none is known yet.
    ensemble_id: u64,
    /// Whether this disk belongs to that ensemble, so that member lists of other ensembles are ignored.
    is_bound: bool,
    members: Addresses,
    version: Zxid,
    /// Raft's members as of the last entry that was applied, and as of the last one in the log.
    applied: Addresses,
    logged: Addresses,
    /// The members that peers report as leaving, and the time of the last report. One of them may be the leader.
    reported_leaving: BTreeMap<MemberId, (String, Instant)>,
}

/// An immutable view of the membership at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Known {
    /// The desired voters.
    pub(crate) members: Addresses,
    /// The zxid of the membership change that produced `members`; 0 before the first change.
    pub(crate) version: Zxid,
    /// The members that still take part in Raft but are being removed.
    pub(crate) others: Addresses,
    /// The members in Raft's configuration, each with the address at which a leader last reached it.
    pub(crate) in_raft: Addresses,
    /// The canonical text of `members`, and the hash of that text and the limits.
    pub(crate) text: String,
    pub(crate) hash: u64,
}

impl Sources {
    /// Discards what was learned from any other ensemble.
    fn switch_to(&mut self, ensemble_id: u64) {
        if ![0, ensemble_id].contains(&std::mem::replace(&mut self.ensemble_id, ensemble_id))
            && !is_injected("trust-foreign-members")
        {
            self.members = self.initial.clone();
            self.version = Zxid(0);
            self.reported_leaving.clear();
        }
    }
}

impl Known {
    fn of(sources: &Sources, limits: Limits) -> Self {
        let members = sources.members.clone();
        let version = sources.version;
        let mut in_raft = sources.applied.clone();
        in_raft.extend(sources.logged.clone());
        let heard_of = sources.reported_leaving.iter().map(|(member, (address, _))| (*member, address.clone()));
        let others = heard_of.chain(in_raft.clone()).filter(|(member, _)| !members.contains_key(member)).collect();
        let text = list::text(&members);
        let hash = list_hash(&text, limits);
        Self { members, version, others, in_raft, text, hash }
    }

    /// The leaving members according to this member's own log. Peers' reports are not repeated, so that they expire.
    pub(crate) fn leaving(&self) -> Addresses {
        let mut leaving = self.others.clone();
        leaving.retain(|member, _| self.in_raft.contains_key(member));
        leaving
    }

    /// The members whose desired address differs from the one in Raft's configuration, with the desired address.
    pub(crate) fn moving(&self, membership: &Membership) -> Addresses {
        let mut moving = self.members.clone();
        moving.retain(|member, address| {
            self.is_agreed() && membership.get_node(&member.0.into()).is_some_and(|node| node.addr != *address)
        });
        moving
    }

    /// The peer address of a desired or leaving member.
    pub(crate) fn address(&self, member: MemberId) -> Option<&String> {
        self.members.get(&member).or_else(|| self.others.get(&member))
    }

    /// Whether the member list comes from a replicated membership change rather than from the initial settings.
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

    /// Adopts a committed desired membership, unless a newer one is already known.
    pub(crate) fn agreed(&self, desired: &DesiredMembership) {
        self.change(|sources| {
            if sources.version <= desired.zxid {
                sources.members = desired.members.clone();
                sources.version = desired.zxid;
            }
        });
    }

    /// Binds this disk to an ensemble. From now on, member lists of other ensembles are ignored.
    pub(crate) fn bind(&self, ensemble_id: u64) {
        self.change(|sources| {
            sources.switch_to(ensemble_id);
            sources.is_bound = true;
        });
    }

    /// Records the member list with which a member of `ensemble_id` responded. A disk that has not joined also adopts
    /// the initial list, except for its own address, by which the others detect that it is meant for another ensemble.
    pub(crate) fn heard(&self, ensemble_id: u64, text: &str, version: Zxid, has_joined: bool) {
        let Some(mut members) = list::parse(text) else { return };
        self.change(|sources| {
            if sources.is_bound && sources.ensemble_id != ensemble_id {
                return;
            }
            sources.switch_to(ensemble_id);
            if sources.version < version {
                sources.members = members;
                sources.version = version;
            } else if !has_joined && sources.version == Zxid(0) {
                if let Some((theirs, own)) = members.get_mut(&self.me).zip(sources.members.get(&self.me)) {
                    theirs.clone_from(own);
                }
                sources.members = members;
            }
        });
    }

    /// Records the members that an up-to-date peer reports as leaving.
    pub(crate) fn record_leaving(&self, text: &str) {
        let Some(leaving) = list::parse(text) else { return };
        let leaving = leaving.into_iter().map(|(member, address)| (member, (address, Instant::now())));
        self.change(|sources| sources.reported_leaving.extend(leaving));
    }

    /// Records Raft's configuration as of the last applied entry.
    pub(crate) fn set_applied_membership(&self, membership: &Membership) {
        self.change(|sources| sources.applied = addresses_of(membership));
    }

    /// Records Raft's configuration as of the last log entry. After a restart, an election must precede any applying.
    pub(crate) fn set_logged_membership(&self, membership: &Membership) {
        self.change(|sources| sources.logged = addresses_of(membership));
    }

    fn change(&self, change: impl FnOnce(&mut Sources)) {
        let mut sources = self.sources.lock();
        change(&mut sources);
        let Sources { reported_leaving, logged, .. } = &mut *sources;
        reported_leaving.retain(|member, (_, at)| at.elapsed() < LEAVING_REPORT_TTL && !logged.contains_key(member));
        let new = Known::of(&sources, self.limits);
        self.known.send_if_modified(|known| {
            let changed = **known != new;
            *known = Arc::new(new);
            changed
        });
    }
}

/// The addresses of all voters and learners in a Raft configuration.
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
    fn newest_member_list_wins_regardless_of_its_source() {
        let known = known("1=a:1,2=b:1,3=c:1");

        known.heard(7, "1=a:1", Zxid(0), true);
        assert_eq!(known.now().text, "1=a:1,2=b:1,3=c:1", "a joined member ignores a list of the same version");
        known.heard(7, "1=a:1,3=c:1", Zxid(5), true);
        known.agreed(&DesiredMembership { members: list::parse("1=x:1").unwrap(), zxid: Zxid(4) });
        assert_eq!((&*known.now().text, known.now().version), ("1=a:1,3=c:1", Zxid(5)));
        known.heard(7, "no list", Zxid(9), true);
        assert_eq!(known.now().version, Zxid(5));
    }

    #[tokio::test(start_paused = true)]
    async fn report_of_a_leaving_member_expires_and_is_not_repeated() {
        let known = known("2=b:1,3=c:1");

        known.record_leaving("1=a:1");
        assert!(known.now().address(MemberId(1)).is_some() && known.now().leaving().is_empty());

        tokio::time::advance(LEAVING_REPORT_TTL).await;
        known.set_logged_membership(&Membership::default());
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
    fn empty_disk_adopts_a_peers_list_except_its_own_address() {
        let known = known("1=old:1,3=c:1");

        known.heard(7, "1=a:1,2=b:1,3=other:1", Zxid(0), false);

        assert_eq!(known.now().text, "1=a:1,2=b:1,3=c:1");
    }
}
