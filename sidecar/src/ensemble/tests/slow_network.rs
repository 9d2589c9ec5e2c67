//! Members whose connections are slow, or pass only small messages.

use quorate_testkit::proxy::{Faults, Link, Proxy};

use super::*;

/// A part of every value that [`set`] writes.
pub(super) const VALUE: &[u8] = &[7; 64];

/// The proxies in front of all members, which share one link.
struct Network {
    link: Link,
    _proxies: Vec<Proxy>,
}

async fn behind_proxies(mut cluster: Cluster, initial: Faults) -> (Cluster, Network) {
    let link = Link::with_buffers(1024, 4096);
    link.change(|faults| *faults = initial);
    let mut proxies = Vec::new();
    for (member, address) in &cluster.peers {
        let behind = format!("127.0.0.1:{}", free_port());
        proxies.push(Proxy::start(address, &behind, link.clone()).await.unwrap());
        cluster.behind_proxy.insert(*member, behind);
    }
    cluster.start_all().await;
    (cluster, Network { link, _proxies: proxies })
}

/// Opens a session on a follower, kills the leader, and writes with that session.
async fn survives_the_leader(mut cluster: Cluster) {
    let leader = cluster.leader().await;
    let follower = cluster.followers(leader)[0];
    let session = cluster.member(follower).open_session(60_000).await;

    cluster.kill(leader).await;

    cluster.member(follower).write(session, create("/after")).await;
    timeout(PATIENCE, cluster.member(follower).ensemble.touch(session)).await.unwrap().unwrap();
    cluster.stop().await;
}

#[quorate_testkit::test]
async fn ensemble_starts_and_fails_over_if_connecting_takes_longer_than_the_election_timeout() {
    let faults = Faults { connect_delay: Duration::from_millis(700), ..Faults::default() };
    let (cluster, _network) = behind_proxies(Cluster::new(3), faults).await;
    survives_the_leader(cluster).await;
}

#[quorate_testkit::test]
async fn long_round_trip_is_reported_and_allows_a_failover() {
    let cluster = Cluster { election_timeout_ms: 1_200, ..Cluster::new(3) };
    let faults = Faults { delay: Duration::from_millis(175), ..Faults::default() };
    let (cluster, _network) = behind_proxies(cluster, faults).await;

    let peers = &cluster.member(1).ensemble.voter().unwrap().view.peers;
    cluster.eventually("a warning", || peers.slow_round_trip()).await;
    survives_the_leader(cluster).await;
}

#[quorate_testkit::test]
async fn leader_that_cannot_replicate_is_replaced() {
    let (cluster, network) = behind_proxies(Cluster::new(3), Faults::default()).await;
    let leader = cluster.leader().await;
    let session = cluster.member(leader).open_session(60_000).await;
    network.link.change(|faults| faults.pause_at = Some((VALUE, Duration::MAX)));

    let _stuck = cluster.member(leader).propose(session, set("/", 3_000));

    let successor = cluster.successor(leader).await;
    cluster.member(successor).open_session(60_000).await;
    cluster.stop().await;
}

const LATE: Duration = Duration::from_millis(350);

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn leader_whose_round_trips_outlast_its_lease_is_replaced_each_time() {
    let mut cluster = Cluster { election_timeout_ms: 1_200, ..Cluster::new(3) };
    let link = Link::with_buffers(1024, 4096);
    let mut proxies = BTreeMap::new();
    for (member, address) in &cluster.peers {
        let behind = format!("127.0.0.1:{}", free_port());
        let direct = Proxy::start(address, &behind, Link::with_buffers(1024, 4096)).await.unwrap();
        let slow = Proxy::start("127.0.0.1:0", &behind, link.clone()).await.unwrap();
        proxies.insert(member.0, (direct, slow));
        cluster.behind_proxy.insert(*member, behind);
    }
    cluster.start_all().await;

    for _ in 0..2 {
        link.change(|faults| faults.delay = Duration::ZERO);
        while cluster.leader().await != 1 {
            _ = cluster.member(cluster.leader().await).ensemble.hand_over(Some(MemberId(1))).await;
        }
        // Only the connections that member 1 reopens now pass the slow link.
        proxies.values().for_each(|(direct, slow)| direct.redirect(&slow.address().to_string()));
        cluster.member(1).faults.reset();
        cluster.member(2).open_session(60_000).await;
        cluster.disable_election_timeouts();

        link.change(|faults| faults.delay = LATE);

        let has_successor = || cluster.member(2).status().leader.filter(|leader| leader.0 != 1);
        cluster.eventually("a successor", has_successor).await;
    }
    cluster.stop().await;
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn leader_stays_if_all_round_trips_outlast_the_lease() {
    let cluster = Cluster { election_timeout_ms: 1_200, ..Cluster::new(3) };
    let (cluster, network) = behind_proxies(cluster, Faults::default()).await;
    let leader = cluster.member(cluster.leader().await);
    cluster.disable_election_timeouts();
    let term = leader.status().term;

    network.link.change(|faults| faults.delay = LATE);
    tokio::time::sleep(Duration::from_secs(15)).await;

    // The leader may step down once before its followers have measured their own round trips.
    assert!(leader.status().term <= term + 1, "{:?}", leader.status());
    cluster.stop().await;
}

#[quorate_testkit::test]
async fn entry_that_takes_longer_than_a_rescue_to_transfer_is_committed() {
    let faults = Faults { pause_at: Some((VALUE, Duration::from_millis(100))), ..Faults::default() };
    let (cluster, _network) = behind_proxies(Cluster::new(3), faults).await;
    let leader = cluster.member(cluster.leader().await);
    let session = leader.open_session(60_000).await;
    leader.write(session, create("/large")).await;

    leader.write(session, set("/large", 30 * 4096)).await;

    cluster.stop().await;
}
