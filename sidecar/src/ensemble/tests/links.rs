//! How a link finds its peer when an address changes its destination.

use quorate_testkit::proxy::{Link, Proxy};
use tokio_util::sync::CancellationToken;

use super::*;
use crate::ensemble::{
    identity::registered_disks::RegisteredDisks,
    peers::{
        link::{LinkError, PeerLink},
        socket::PeerSockets,
    },
};

#[quorate_testkit::test(worker_threads = 2)]
async fn link_reconnects_after_reaching_the_wrong_member() {
    let cluster = Cluster::started(3).await;
    let proxy = Proxy::start("127.0.0.1:0", &cluster.peers[&MemberId(2)], Link::default()).await.unwrap();
    let address = proxy.address().to_string();
    let parts = cluster.member(1).ensemble.voter().unwrap();
    let timing = parts.hand_over.timing;
    let sockets = PeerSockets::new(CancellationToken::new(), None, timing, None);
    let identity = parts.view.identity.clone();
    let disks = Arc::new(RegisteredDisks::new(identity.known().clone()));
    let link = PeerLink::new(MemberId(3), &[address], identity, disks, &sockets, timing);
    // Retry, because a handshake can time out on a slow machine.
    let contacted = async |expected: fn(&Result<u32, LinkError>) -> bool| {
        while !expected(&link.handshake(None).await.map(|handshake| handshake.member_id)) {}
    };
    timeout(PATIENCE, contacted(|told| matches!(told, Err(LinkError::Refused { .. })))).await.unwrap();

    proxy.redirect(&cluster.peers[&MemberId(3)]);

    timeout(PATIENCE, contacted(|told| matches!(told, Ok(3)))).await.expect("the address now leads to member 3");
    drop(proxy);
    cluster.stop().await;
}
