//! The links to all peers. There is one link per peer, and it survives changes of the peer's address.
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

use super::{direct::handshake_with_any, link::PeerLink, socket::PeerSockets};
use crate::{
    ensemble::{
        config::Timing,
        identity::{
            MemberIdentity, handshake,
            list::{self, Addresses},
            registered_disks::RegisteredDisks,
        },
    },
    opaque_arc::OpaqueArc,
};

type All = Arc<BTreeMap<MemberId, Arc<PeerLink>>>;

/// The links to all peers. Clones share the same links.
#[derive(Clone, Debug)]
pub(crate) struct Links(OpaqueArc<Shared>);

#[derive(Debug)]
struct Shared {
    identity: Arc<MemberIdentity>,
    disks: Arc<RegisteredDisks>,
    sockets: PeerSockets,
    timing: Timing,
    /// The peer addresses from the settings.
    listed: Addresses,
    all: watch::Sender<All>,
    /// Every link that is still referenced. Raft may hold the link to a member that was briefly removed, and it must be
    /// reused: a second link would have another call key, and the peer accepts only one.
    made: Mutex<BTreeMap<MemberId, Weak<PeerLink>>>,
}

impl Links {
    /// Creates links to all currently known members.
    pub(crate) fn new(
        identity: Arc<MemberIdentity>,
        disks: Arc<RegisteredDisks>,
        sockets: PeerSockets,
        timing: Timing,
        listed: Addresses,
    ) -> Self {
        let links = Self(OpaqueArc::new(Shared {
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

    /// The current links, by member id.
    pub(crate) fn all(&self) -> All {
        self.0.all.borrow().clone()
    }

    pub(crate) fn get(&self, member: MemberId) -> Option<Arc<PeerLink>> {
        self.0.all.borrow().get(&member).cloned()
    }

    /// Returns the link to a member in Raft's configuration, creating it if the member is not known yet.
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

    /// Replaces this member's own wildcard or loopback address in `members` with the address that a peer lists for it.
    pub(crate) fn resolve_own_address(&self, me: MemberId, members: &mut Addresses) {
        if let Some(own) = members.get_mut(&me).filter(|own| list::is_unroutable(own))
            && let Some(found) = self.all().values().find_map(|link| list::parse(&link.known()?.list)?.remove(&me))
        {
            *own = found;
        }
    }

    /// Checks that a member responds at `address` with its registered disk. The error describes what was found instead.
    pub(crate) async fn find_at(&self, member: MemberId, address: &str) -> Result<(), String> {
        let Shared { identity, disks, sockets, timing, .. } = &*self.0;
        let connector = sockets.connector(member, &[address.to_owned()]);
        let answer = handshake_with_any(connector, identity.handshake(None, 0), timing.give_up()).await;
        match answer.map_err(|status| handshake::truncate(status.message()).to_owned())? {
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

    /// Adds, removes and readdresses links to match the currently known members.
    fn update(&self) {
        let known = self.0.identity.known().now();
        let others = known.members.iter().chain(&known.others).filter(|(id, _)| **id != self.0.identity.member());
        self.0.all.send_modify(|all| {
            let link = |(member, address): (&MemberId, &String)| {
                let mut addresses = vec![address.clone()];
                for further in [known.in_raft.get(member), self.0.listed.get(member)].into_iter().flatten() {
                    // An initial member may list itself with a wildcard or loopback address, which would lead here.
                    let misleads =
                        list::is_wildcard(further) || list::is_unroutable(further) && !list::is_unroutable(address);
                    if !misleads && !addresses.contains(further) {
                        addresses.push(further.clone());
                    }
                }
                let link = self.link(*member, &addresses);
                link.set_addresses(&addresses);
                (*member, link)
            };
            *all = Arc::new(others.map(link).collect());
        });
    }

    /// Updates the links whenever the known members change, until stopped.
    pub(crate) async fn follow(self, stop: CancellationToken) {
        let mut known = self.0.identity.known().subscribe();
        known.mark_changed();
        while let Some(Ok(())) = stop.run_until_cancelled(known.changed()).await {
            self.update();
        }
    }

    /// Fetches a peer's key hash whenever a caller presents an unknown key for it, until stopped.
    pub(crate) async fn prove_callers(self, stop: CancellationToken) {
        let spacing = self.0.timing.retry();
        let ask =
            |link: Arc<PeerLink>| async move { link.proof().run_lookups(spacing, || link.fetch_key_hash()).await };
        stop.run_until_cancelled(self.for_each(ask)).await;
    }

    /// Runs `work` for each link, for as long as that link exists. Never returns.
    pub(crate) async fn for_each<Working: Future<Output = ()>>(&self, work: impl Fn(Arc<PeerLink>) -> Working) {
        let mut changes = self.0.all.subscribe();
        let mut running = BTreeMap::new();
        let mut all = FuturesUnordered::new();
        loop {
            let now = changes.borrow_and_update().clone();
            // Dropping a guard cancels the work for its link.
            running.retain(|member, (link, _)| now.get(member).is_some_and(|there| Arc::ptr_eq(there, link)));
            for (member, link) in &*now {
                running.entry(*member).or_insert_with(|| {
                    let end = CancellationToken::new();
                    all.push(end.clone().run_until_cancelled_owned(work(link.clone())));
                    (link.clone(), end.drop_guard())
                });
            }
            tokio::select! {
                // This cannot fail, because `self` owns the sender.
                _ = changes.changed() => {}
                _ = all.next(), if !all.is_empty() => {}
            }
        }
    }
}
