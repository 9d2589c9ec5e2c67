//! Who the members are and where each is found, as far as this one knows.
//!
//! At first those are the members of the list that founded the ensemble; once an operator has changed them, those of the roster,
//! which is replicated. Who was away may be behind: what another member says is newer is believed if it answered this one's own
//! question. What settings say of a member is one more place to look for it.

use std::sync::Arc;

use quorate_tree::{Limits, MemberId, Roster, Zxid};
use tokio::sync::watch;

use super::list::{self, Addresses};
use crate::ensemble::{config::list_hash, raft::types::Membership};

/// What a member knows of all, itself included.
#[derive(Debug)]
pub(crate) struct KnownMembers {
    me: MemberId,
    limits: Limits,
    known: watch::Sender<Arc<Known>>,
}

/// The same at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Known {
    /// Who should have a vote.
    pub(crate) members: Addresses,
    /// The change that made it so; 0 before the first one.
    pub(crate) version: Zxid,
    /// Those with which Raft works besides: they are about to go.
    pub(crate) others: Addresses,
    /// The members as a text that is equal on members that agree, and its hash with the limits.
    pub(crate) text: String,
    pub(crate) hash: u64,
}

impl Known {
    fn new(members: Addresses, version: Zxid, limits: Limits) -> Self {
        let text = list::text(&members);
        let hash = list_hash(&text, limits);
        Self { members, version, others: Addresses::new(), text, hash }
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
        Self { me, limits, known: watch::Sender::new(Arc::new(Known::new(members, Zxid(0), limits))) }
    }

    pub(crate) fn now(&self) -> Arc<Known> {
        self.known.borrow().clone()
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Arc<Known>> {
        self.known.subscribe()
    }

    /// The ensemble has agreed on this.
    pub(crate) fn agreed(&self, roster: &Roster) {
        self.replace(true, |known| (known.version < roster.zxid).then(|| (roster.members.clone(), roster.zxid)));
    }

    /// A member that has joined has said this when it was asked. A disk that has not joined takes it all over but for what it calls
    /// itself, by which the others find out that it was started for another ensemble.
    pub(crate) fn heard(&self, text: &str, version: Zxid, has_joined: bool) {
        let Some(mut members) = list::parse(text) else { return };
        self.replace(has_joined, |known| {
            let is_news = known.version < version || !has_joined && known.version == version;
            if !has_joined && let Some(own) = known.members.get(&self.me) {
                members.insert(self.me, own.clone());
            }
            is_news.then_some((members, version))
        });
    }

    /// These are the members with which Raft works.
    pub(crate) fn raft_has(&self, membership: &Membership) {
        let address =
            |(id, node): (&u64, &openraft::BasicNode)| Some((MemberId(u8::try_from(*id).ok()?), node.addr.clone()));
        let nodes: Addresses = membership.nodes().filter_map(address).collect();
        self.known.send_if_modified(|known| {
            let mut others = nodes.clone();
            others.retain(|member, _| !known.members.contains_key(member));
            let changed = known.others != others;
            if changed {
                *known = Arc::new(Known { others, ..(**known).clone() });
            }
            changed
        });
    }

    /// Those that are taken out may still have a say in what was agreed before.
    fn replace(&self, keeps_others: bool, change: impl FnOnce(&Known) -> Option<(Addresses, Zxid)>) {
        self.known.send_if_modified(|known| {
            let Some((members, version)) = change(known) else { return false };
            let mut new = Known::new(members, version, self.limits);
            if keeps_others {
                new.others =
                    known.others.iter().chain(&known.members).map(|(id, address)| (*id, address.clone())).collect();
                new.others.retain(|member, _| !new.members.contains_key(member));
            }
            let changed = **known != new;
            *known = Arc::new(new);
            changed
        });
    }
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

        known.heard("1=a:1", Zxid(0), true);
        assert_eq!(known.now().text, "1=a:1,2=b:1,3=c:1", "the same version says nothing new to a member");
        known.heard("1=a:1,3=c:1", Zxid(5), true);
        known.agreed(&Roster { members: list::parse("1=x:1").unwrap(), zxid: Zxid(4) });
        assert_eq!((&*known.now().text, known.now().version), ("1=a:1,3=c:1", Zxid(5)));
        known.heard("no list", Zxid(9), true);
        assert_eq!(known.now().version, Zxid(5));
    }

    #[test]
    fn an_empty_disk_believes_all_but_what_it_is_called_itself() {
        let known = known("1=old:1,3=c:1");

        known.heard("1=a:1,2=b:1,3=other:1", Zxid(0), false);

        assert_eq!(known.now().text, "1=a:1,2=b:1,3=c:1");
    }
}
