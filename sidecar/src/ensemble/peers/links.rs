//! The links to all with whom this member speaks. There is one for each of them, which stays the same when its address changes.
//!
//! Tasks: [`Links::follow`], [`Links::prove_callers`].

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use parking_lot::Mutex;
use quorate_tree::MemberId;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::{
    link::{self, PeerLink},
    socket::PeerSockets,
};
use crate::ensemble::{
    config::Timing,
    identity::{
        MemberIdentity, handshake,
        list::{self, Addresses},
        registered_disks::RegisteredDisks,
    },
};

type All = Arc<BTreeMap<MemberId, Arc<PeerLink>>>;

/// The links to all peers. Clones are handles to the same ones.
#[derive(Clone, Debug)]
pub(crate) struct Links(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    identity: Arc<MemberIdentity>,
    disks: Arc<RegisteredDisks>,
    sockets: PeerSockets,
    timing: Timing,
    /// Where the settings say that members are.
    listed: Addresses,
    all: watch::Sender<All>,
    /// Raft may still hold the link to a member that was gone for a moment. A second one would have another key, and the peer
    /// believes only one.
    made: Mutex<BTreeMap<MemberId, Weak<PeerLink>>>,
}

impl Links {
    /// To all that are known now.
    pub(crate) fn new(
        identity: Arc<MemberIdentity>,
        disks: Arc<RegisteredDisks>,
        sockets: PeerSockets,
        timing: Timing,
        listed: Addresses,
    ) -> Self {
        let links = Self(Arc::new(Shared {
            identity,
            disks,
            sockets,
            timing,
            listed,
            all: watch::Sender::default(),
            made: Mutex::default(),
        }));
        links.update();
        links
    }

    /// All of them now.
    pub(crate) fn all(&self) -> All {
        self.0.all.borrow().clone()
    }

    pub(crate) fn get(&self, member: MemberId) -> Option<Arc<PeerLink>> {
        self.0.all.borrow().get(&member).cloned()
    }

    /// The link to a member that the log names: nothing else may be known of it yet.
    pub(crate) fn to(&self, member: MemberId, address: &str) -> Option<Arc<PeerLink>> {
        if member == self.0.identity.member() {
            return None;
        }
        if let Some(link) = self.get(member) {
            return Some(link);
        }
        let link = self.link(member, &[address.to_owned()]);
        self.0.all.send_modify(|all| {
            Arc::make_mut(all).entry(member).or_insert(link);
        });
        self.get(member)
    }

    fn link(&self, member: MemberId, addresses: &[String]) -> Arc<PeerLink> {
        let Shared { identity, disks, sockets, timing, .. } = &*self.0;
        let mut made = self.0.made.lock();
        made.get(&member).and_then(Weak::upgrade).unwrap_or_else(|| {
            let link = Arc::new(PeerLink::new(member, addresses, identity.clone(), disks.clone(), sockets, *timing));
            made.insert(member, Arc::downgrade(&link));
            link
        })
    }

    /// Replaces what this member calls itself in a list by what others call it, if it says nothing of where it is.
    pub(crate) fn name_as_others_do(&self, me: MemberId, members: &mut Addresses) {
        if let Some(own) = members.get_mut(&me).filter(|own| list::is_unroutable(own))
            && let Some(found) = self.all().values().find_map(|link| list::parse(&link.known()?.list)?.remove(&me))
        {
            *own = found;
        }
    }

    /// Whether the registered disk of a member answers at an address; says what is there otherwise.
    pub(crate) async fn find_at(&self, member: MemberId, address: &str) -> Result<(), String> {
        let Shared { identity, disks, sockets, timing, .. } = &*self.0;
        let connector = sockets.connector(member, &[address.to_owned()]);
        let answer = link::greet_anybody(connector, identity.greeting(None, 0), *timing).await;
        match answer.map_err(|status| handshake::cut(status.message()).to_owned())? {
            found if found.member_id != u32::from(member.0) => {
                Err(format!("the address belongs to member {}; check the new address", found.member_id))
            }
            found if disks.registered(member) != Some(found.disk_id) => {
                Err("the process at that address has this member id but a different data directory; start it \
                     there with the member's own data directory"
                    .into())
            }
            _ => Ok(()),
        }
    }

    /// Makes the links those to the members that are known now.
    fn update(&self) {
        let known = self.0.identity.known().now();
        let others = known.members.iter().chain(&known.others).filter(|(id, _)| **id != self.0.identity.member());
        self.0.all.send_modify(|all| {
            let link = |(member, address): (&MemberId, &String)| {
                let mut addresses = vec![address.clone()];
                for further in [known.in_raft.get(member), self.0.listed.get(member)].into_iter().flatten() {
                    // What a founder calls itself may lead to this machine.
                    let misleads =
                        list::is_wildcard(further) || list::is_unroutable(further) && !list::is_unroutable(address);
                    if !misleads && !addresses.contains(further) {
                        addresses.push(further.clone());
                    }
                }
                let link = self.link(*member, &addresses);
                link.look_at(&addresses);
                (*member, link)
            };
            *all = Arc::new(others.map(link).collect());
        });
    }

    /// Keeps them so, until stopped.
    pub(crate) async fn follow(self, stop: CancellationToken) {
        let mut known = self.0.identity.known().subscribe();
        known.mark_changed();
        while let Some(Ok(())) = stop.run_until_cancelled(known.changed()).await {
            self.update();
        }
    }

    /// Asks the peers in whose names unknown callers speak, until stopped.
    pub(crate) async fn prove_callers(self, stop: CancellationToken) {
        let spacing = self.0.timing.retry();
        let ask =
            |link: Arc<PeerLink>| async move { link.proof().ask_when_wanted(spacing, || link.ask_for_key()).await };
        stop.run_until_cancelled(self.for_each(ask)).await;
    }

    /// Does some work with each link as long as there is one. Ends only when it is dropped.
    pub(crate) async fn for_each<Working: Future<Output = ()>>(&self, work: impl Fn(Arc<PeerLink>) -> Working) {
        let mut changes = self.0.all.subscribe();
        let mut running = BTreeMap::new();
        let mut all = FuturesUnordered::new();
        loop {
            let now = changes.borrow_and_update().clone();
            // Whose guard is dropped ends.
            running.retain(|member, (link, _)| now.get(member).is_some_and(|there| Arc::ptr_eq(there, link)));
            for (member, link) in &*now {
                running.entry(*member).or_insert_with(|| {
                    let end = CancellationToken::new();
                    all.push(end.clone().run_until_cancelled_owned(work(link.clone())));
                    (link.clone(), end.drop_guard())
                });
            }
            tokio::select! {
                // The sender is this.
                _ = changes.changed() => {}
                _ = all.next(), if !all.is_empty() => {}
            }
        }
    }
}
