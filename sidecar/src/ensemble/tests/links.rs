//! How a link finds its peer when an address changes its destination.

use tokio::{
    net::{TcpListener, TcpStream},
    sync::watch,
};
use tokio_util::sync::CancellationToken;

use super::*;
use crate::ensemble::{
    identity::registered_disks::RegisteredDisks,
    peers::{
        link::{LinkError, PeerLink},
        socket::PeerSockets,
    },
};

/// A TCP proxy that forwards each new connection to the current value of `leads_to`.
async fn proxy(listener: TcpListener, leads_to: watch::Receiver<String>) {
    loop {
        let (mut near, _) = listener.accept().await.unwrap();
        let goal = leads_to.borrow().clone();
        tokio::spawn(async move {
            let mut far = TcpStream::connect(goal).await?;
            tokio::io::copy_bidirectional(&mut near, &mut far).await
        });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn link_reconnects_after_reaching_the_wrong_member() {
    let cluster = Cluster::started(3).await;
    let (lead, leads_to) = watch::channel(cluster.peers[&MemberId(2)].clone());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let proxying = tokio::spawn(proxy(listener, leads_to));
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

    lead.send_replace(cluster.peers[&MemberId(3)].clone());

    timeout(PATIENCE, contacted(|told| matches!(told, Ok(3)))).await.expect("the address now leads to member 3");
    proxying.abort();
    cluster.stop().await;
}
