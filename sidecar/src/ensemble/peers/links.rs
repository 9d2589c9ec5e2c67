//! The links to all with whom this member speaks. There is one for each of them, which stays the same when its address changes.
//!
//! Tasks: [`Links::follow`], [`Links::prove_callers`].

use std::{collections::BTreeMap, sync::Arc};

use futures_util::{StreamExt, stream::FuturesUnordered};
use quorate_tree::MemberId;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::{identity::MemberIdentity, link::PeerLink, socket::PeerSockets};
use crate::ensemble::{
    config::Timing,
    membership::{
        list::{self, Addresses},
        registered_disks::RegisteredDisks,
    },
};

type All = Arc<BTreeMap<MemberId, Arc<PeerLink>>>;

/// The links to all peers. Clones are handles to the same ones.
#[derive(Clone, Debug)]
pub(crate) struct Links(Arc<Parts>);

#[derive(Debug)]
struct Parts {
    identity: Arc<MemberIdentity>,
    disks: Arc<RegisteredDisks>,
    sockets: PeerSockets,
    timing: Timing,
    /// Where the settings say that members are.
    listed: Addresses,
    all: watch::Sender<All>,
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
        let links = Self(Arc::new(Parts { identity, disks, sockets, timing, listed, all: watch::Sender::default() }));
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
        let Parts { identity, disks, sockets, timing, .. } = &*self.0;
        Arc::new(PeerLink::new(member, addresses, identity.clone(), disks.clone(), sockets, *timing))
    }

    /// Makes the links those to the members that are known now.
    fn update(&self) {
        let known = self.0.identity.known().now();
        let others = known.members.iter().chain(&known.others).filter(|(id, _)| **id != self.0.identity.member());
        self.0.all.send_modify(|all| {
            let link = |(member, address): (&MemberId, &String)| {
                let listed = self.0.listed.get(member).filter(|listed| !list::may_be(listed, address));
                let addresses: Vec<String> = [address].into_iter().chain(listed).cloned().collect();
                let link = match all.get(member) {
                    Some(link) => {
                        link.look_at(&addresses);
                        link.clone()
                    }
                    None => self.link(*member, &addresses),
                };
                (*member, link)
            };
            *all = Arc::new(others.map(link).collect());
        });
    }

    /// Keeps them so, until stopped.
    pub(crate) async fn follow(self, stop: CancellationToken) {
        let mut known = self.0.identity.known().subscribe();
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
