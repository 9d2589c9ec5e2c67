//! A successor at the last known address of a name counts only if DNS confirms that address.

use std::{io, net::SocketAddr};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::{
    backups::{back_up, restore},
    *,
};
use crate::{
    ensemble::{
        handle::Kind,
        identity::{lineage::Lineage, registered_disks::RegisteredDisks},
        peers::{link::LinkError, socket::PeerSockets},
    },
    testing::TestEnsemble,
};

fn look_up(record: &Mutex<Option<SocketAddr>>) -> io::Result<Vec<SocketAddr>> {
    Ok(vec![record.lock().ok_or(io::ErrorKind::NotFound)?])
}

/// Makes `name` resolve to `address` once, and then deletes its record.
async fn remember(sockets: &PeerSockets, name: &str, record: &Mutex<Option<SocketAddr>>, address: SocketAddr) {
    *record.lock() = Some(address);
    sockets.names.get(name).look_up().await.unwrap();
    *record.lock() = None;
}

#[tokio::test]
async fn member_is_dismissed_only_by_a_successor_that_dns_leads_to() {
    static RECORD: Mutex<Option<SocketAddr>> = Mutex::new(None);
    let original = Cluster::started(1).await;
    let (_dir, file) = back_up(&original).await;
    let mut copy = Cluster::new(1);
    restore(&copy, &file).await.unwrap();
    copy.start_all().await;
    let address: SocketAddr = copy.peers[&MemberId(1)].parse().unwrap();
    let name = format!("member.test:{}", address.port());
    let parts = original.member(1).ensemble.voter().unwrap();
    let timing = parts.view.timing;
    let sockets = PeerSockets::new(CancellationToken::new(), None, timing, None);
    sockets.names.set_resolver(&name, |_| look_up(&RECORD));
    remember(&sockets, &name, &RECORD, address).await;
    let identity = parts.view.identity.clone();
    let disks = Arc::new(RegisteredDisks::new(identity.known().clone()));
    let link = PeerLink::new(MemberId(2), &[name], identity.clone(), disks, &sockets, timing);

    let error = link.handshake(None).await.unwrap_err();
    assert!(matches!(error, LinkError::Refused { .. }), "{error}");
    assert_eq!(*identity.dismissal().borrow(), None);

    *RECORD.lock() = Some(address);
    link.handshake(None).await.unwrap_err();
    assert!(identity.dismissal().borrow().is_some());
    original.stop().await;
    copy.stop().await;
}

#[tokio::test]
async fn observer_follows_only_a_successor_that_dns_leads_to() {
    static RECORD: Mutex<Option<SocketAddr>> = Mutex::new(None);
    let mut kit = TestEnsemble::builder().members(1).observers(1).start().await.unwrap();
    let original = kit.parts(1).0.replica().read(Lineage::of);
    kit.kill(1);
    kit.recover(1).await.unwrap();
    let address: SocketAddr = kit.parts(1).1.feed.as_ref().unwrap().address.to_string().parse().unwrap();
    let name = format!("member.test:{}", address.port());
    // The name must resolve before the observer's first search, so it starts with an address that refuses connections.
    let settings = Cluster { join: vec![format!("127.0.0.1:{}", free_port())], ..Cluster::new(1) };
    let config = EnsembleConfig { member: MemberId::OBSERVER, ..settings.config(MemberId(1), BTreeMap::new()) };
    let dir = tempfile::tempdir().unwrap();
    let observer = Ensemble::observe(config, dir.path(), Arc::new(replica(MemberId::OBSERVER)), None).await.unwrap();
    let Kind::Observer(view) = &observer.parts.kind else { panic!("this is an observer") };
    view.follow(original).unwrap();
    observer.parts.sockets.names.set_resolver(&name, |_| look_up(&RECORD));
    remember(&observer.parts.sockets, &name, &RECORD, address).await;

    observer.parts.member_feeds.adopt(&format!("1={name}"));

    let upstream = || observer.status().upstream.unwrap();
    let has_decided = || upstream().map_or_else(|reason| reason.contains("DNS does not confirm"), |_| true);
    settings.eventually("a decision", || has_decided().then_some(())).await;
    assert_eq!(observer.status().ensemble_id, original.ensemble_id);

    *RECORD.lock() = Some(address);
    settings.eventually("an upstream", || upstream().ok()).await;
    assert_ne!(observer.status().ensemble_id, original.ensemble_id);
    observer.stop().await;
    kit.shutdown().await;
}
