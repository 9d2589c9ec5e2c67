//! Members behind proxies that acknowledge data but forward nothing, and slow links that look similar.

use quorate_testkit::proxy::{Link, Proxy};

use super::{slow_network::VALUE, *};
use crate::ensemble::leadership::{Contact, Stuck};

/// Three members, each behind a proxy that carries the connections which the others open to it.
struct Proxied {
    cluster: Cluster,
    links: BTreeMap<u8, Link>,
    leader: u8,
    follower: u8,
    /// A session of the follower, which has created `/node`.
    session: SessionId,
    _proxies: Vec<Proxy>,
}

impl Proxied {
    async fn start() -> Self {
        let mut cluster = Cluster::new(3);
        let mut links = BTreeMap::new();
        let mut proxies = Vec::new();
        for (member, address) in &cluster.peers {
            let link = Link::with_buffers(1024, 4096);
            let behind = format!("127.0.0.1:{}", free_port());
            proxies.push(Proxy::start(address, &behind, link.clone()).await.unwrap());
            cluster.behind_proxy.insert(*member, behind);
            links.insert(member.0, link);
        }
        cluster.start_all().await;
        // An election would replace every stream.
        cluster.disable_election_timeouts();
        let leader = cluster.leader().await;
        let follower = cluster.followers(leader)[0];
        let session = cluster.member(follower).open_session(60_000).await;
        cluster.member(follower).write(session, create("/node")).await;
        Self { cluster, links, leader, follower, session, _proxies: proxies }
    }

    async fn write(&self, bytes: usize) {
        self.cluster.member(self.follower).write(self.session, set("/node", bytes)).await;
    }

    /// Resolves when the follower's contact with the leader has a property. Keepalives are in flight meanwhile.
    async fn contact(&self, holds: fn(&Contact) -> bool) {
        let ensemble = &self.cluster.member(self.follower).ensemble;
        let check = || {
            drop(ensemble.touch(self.session));
            holds(&ensemble.voter().unwrap().view.contact.borrow()).then_some(())
        };
        self.cluster.eventually("a change of the contact", check).await;
    }
}

#[quorate_testkit::test]
async fn hung_connections_to_a_follower_are_replaced() {
    let proxied = Proxied::start().await;
    let term = proxied.cluster.member(proxied.leader).status().term;

    proxied.links[&proxied.follower].hang();

    proxied.write(1).await;
    assert_eq!(proxied.cluster.member(proxied.leader).status().term, term);
    proxied.cluster.stop().await;
}

#[quorate_testkit::test]
async fn hung_replication_to_the_last_follower_is_replaced() {
    let mut proxied = Proxied::start().await;
    proxied.cluster.kill(proxied.cluster.followers(proxied.leader)[1]).await;
    let link = &proxied.links[&proxied.follower];
    link.change(|faults| faults.pause_at = Some((VALUE, Duration::MAX)));

    tokio::join!(proxied.write(3_000), async {
        proxied.contact(|contact| contact.stuck == Some(Stuck::Replication)).await;
        link.change(|faults| faults.pause_at = None);
    });

    proxied.cluster.stop().await;
}

#[quorate_testkit::test]
async fn hung_forwarding_is_replaced() {
    let proxied = Proxied::start().await;

    proxied.links[&proxied.leader].hang();

    proxied.write(1).await;
    proxied.cluster.stop().await;
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn forwarding_whose_responses_hang_is_replaced_although_writes_get_through() {
    let proxied = Proxied::start().await;
    let follower = &proxied.cluster.member(proxied.follower).ensemble;
    // Only the response to a keepalive has this field, which lists the unknown session.
    const LAPSED: &[u8] = &[0x22, 1, 1];
    proxied.links[&proxied.leader].change(|faults| faults.pause_at = Some((LAPSED, Duration::MAX)));
    let keep_writing = async {
        loop {
            proxied.write(3 * 4096).await;
        }
    };

    drop(follower.touch(SessionId(1)));

    tokio::select! {
        () = keep_writing => {}
        () = proxied.contact(|contact| contact.unreachable_since.is_some()) => {}
    }
    proxied.cluster.stop().await;
}

#[quorate_testkit::test]
async fn follower_is_stuck_if_each_forwarding_stream_is_closed_at_a_large_frame() {
    let proxied = Proxied::start().await;
    let follower = proxied.cluster.member(proxied.follower);
    proxied.links[&proxied.leader].change(|faults| faults.close_at = Some(VALUE));

    let _pending = follower.propose(proxied.session, set("/node", 3_000));

    proxied.contact(|contact| contact.stuck == Some(Stuck::Forwarding)).await;
    proxied.cluster.stop().await;
}

#[quorate_testkit::test]
async fn forwarding_that_takes_longer_than_the_limit_is_not_replaced() {
    let proxied = Proxied::start().await;
    proxied.links[&proxied.leader].change(|faults| faults.pause_at = Some((VALUE, Duration::from_millis(100))));

    tokio::select! {
        () = proxied.write(30 * 4096) => {}
        () = proxied.contact(|contact| contact.unreachable_since.is_some()) => panic!("the stream was replaced"),
    }

    proxied.cluster.stop().await;
}
