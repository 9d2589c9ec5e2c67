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

#[quorate_testkit::test]
async fn member_is_dismissed_only_by_a_successor_that_dns_leads_to() {
    static RECORD: Mutex<Option<SocketAddr>> = Mutex::new(None);
    let mut original = Cluster::started(1).await;
    let (_dir, file) = back_up(&original).await;
    let mut copy = Cluster::new(1);
    original.kill(1).await;
    restore(&copy, &file).await.unwrap();
    original.start_all().await;
    copy.start_all().await;
    let address: SocketAddr = copy.peers[&MemberId(1)].parse().unwrap();
    let name = format!("member.test:{}", address.port());
    let parts = original.member(1).ensemble.voter().unwrap();
    let timing = parts.view.timing;
    let sockets = PeerSockets::new(CancellationToken::new(), None, timing, None);
    sockets.names.set_resolver(&name, |_| look_up(&RECORD));
    *RECORD.lock() = Some(address);
    sockets.names.get(&name).look_up().await.unwrap();
    *RECORD.lock() = None;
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

/// Starts an observer of an ensemble that has been recovered, and lets `mislead` give it the successor's address
/// while the name in its `--join` does not resolve.
async fn check_observer(
    record: &Mutex<Option<SocketAddr>>,
    resolver: fn(&str) -> io::Result<Vec<SocketAddr>>,
    mislead: impl AsyncFnOnce(&Ensemble, &str, SocketAddr),
) {
    let mut kit = TestEnsemble::builder().members(1).observers(1).start().await.unwrap();
    let original = kit.parts(1).0.replica().read(Lineage::of);
    kit.kill(1);
    kit.recover(1).await.unwrap();
    let address: SocketAddr = kit.parts(1).1.feed.as_ref().unwrap().address.to_string().parse().unwrap();
    let name = format!("member.test:{}", address.port());
    let settings = Cluster { join: vec![name.clone()], ..Cluster::new(1) };
    let config = EnsembleConfig { member: MemberId::OBSERVER, ..settings.config(MemberId(1), BTreeMap::new()) };
    let dir = tempfile::tempdir().unwrap();
    let observer = Ensemble::observe(config, dir.path(), Arc::new(replica(MemberId::OBSERVER)), None).await.unwrap();
    // The observer's tasks have not run yet, because the runtime has one thread.
    let Kind::Observer(view) = &observer.parts.kind else { panic!("this is an observer") };
    view.follow(original).unwrap();
    observer.parts.sockets.names.set_resolver(&name, resolver);

    mislead(&observer, &name, address).await;

    let upstream = || observer.status().upstream.unwrap();
    let advice = "--join must resolve to a member of the new ensemble";
    let has_decided = || upstream().map_or_else(|reason| reason.contains(advice), |_| true);
    settings.eventually("a decision", || has_decided().then_some(())).await;
    assert_eq!(observer.status().ensemble_id, original.ensemble_id);

    *record.lock() = Some(address);
    settings.eventually("an upstream", || upstream().ok()).await;
    assert_ne!(observer.status().ensemble_id, original.ensemble_id);
    observer.stop().await;
    kit.shutdown().await;
}

#[quorate_testkit::test]
async fn observer_ignores_a_successor_at_the_last_known_address_of_a_name() {
    static RECORD: Mutex<Option<SocketAddr>> = Mutex::new(None);
    // The record is deleted after the first lookup, whose result is there before the observer's first search.
    static FIRST: Mutex<Option<SocketAddr>> = Mutex::new(None);
    let resolver = |_: &str| FIRST.lock().take().map_or_else(|| look_up(&RECORD), |first| Ok(vec![first]));

    check_observer(&RECORD, resolver, async |observer, name, address| {
        *FIRST.lock() = Some(address);
        let name = observer.parts.sockets.names.get(name);
        name.refresh();
        while name.known().is_empty() {
            std::thread::yield_now();
        }
    })
    .await;
}

#[quorate_testkit::test]
async fn observer_ignores_a_successor_at_a_learned_ip_address() {
    static RECORD: Mutex<Option<SocketAddr>> = Mutex::new(None);
    let learn =
        async |observer: &Ensemble, _: &str, address| observer.parts.member_feeds.adopt(&format!("1={address}"));

    check_observer(&RECORD, |_| look_up(&RECORD), learn).await;
}
