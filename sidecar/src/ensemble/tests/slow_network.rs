//! Members whose connections are slow, or pass only small messages.

use std::io;

use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{
        TcpListener, TcpStream,
        tcp::{ReadHalf, WriteHalf},
    },
    sync::mpsc,
    time::{sleep, sleep_until},
};

use super::*;

/// What the proxies in front of all members do to the traffic.
#[derive(Clone, Copy, Default)]
struct Conditions {
    opening: Duration,
    round_trip: Duration,
    /// The pause before each part of a value, which limits the bandwidth.
    pause: Duration,
    /// Whether a connection hangs when it carries a value that [`set`] has written.
    hangs_at_values: bool,
}

type Network = Arc<Mutex<Conditions>>;

async fn behind_proxies(mut cluster: Cluster, conditions: Conditions) -> (Cluster, Network) {
    let network = Arc::new(Mutex::new(conditions));
    for (member, address) in &cluster.peers {
        let behind = format!("127.0.0.1:{}", free_port());
        cluster.behind_proxy.insert(*member, behind.clone());
        tokio::spawn(proxy(TcpListener::bind(address).await.unwrap(), behind, network.clone()));
    }
    cluster.start_all().await;
    (cluster, network)
}

async fn proxy(listener: TcpListener, behind: String, network: Network) {
    loop {
        let (mut near, _) = listener.accept().await.unwrap();
        let behind = behind.clone();
        let network = network.clone();
        let opening = network.lock().opening;
        tokio::spawn(async move {
            sleep(opening).await;
            let mut far = TcpStream::connect(behind).await?;
            near.set_nodelay(true)?;
            far.set_nodelay(true)?;
            let (from_near, to_near) = near.split();
            let (from_far, to_far) = far.split();
            tokio::try_join!(copy(from_near, to_far, &network), copy(from_far, to_near, &network))
        });
    }
}

async fn copy(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>, network: &Network) -> io::Result<()> {
    let (sender, mut in_flight) = mpsc::channel(1024);
    let read = async move {
        let mut buffer = [0; 4096];
        while let Ok(count @ 1..) = from.read(&mut buffer).await {
            let due = Instant::now() + network.lock().round_trip / 2;
            sender.send((due, buffer[..count].to_vec())).await.map_err(io::Error::other)?;
        }
        Ok(())
    };
    let write = async {
        while let Some((due, bytes)) = in_flight.recv().await {
            let Conditions { pause, hangs_at_values, .. } = *network.lock();
            if bytes.windows(64).any(|window| window == [7; 64]) {
                sleep(if hangs_at_values { Duration::MAX } else { pause }).await;
            }
            sleep_until(due).await;
            to.write_all(&bytes).await?;
        }
        to.shutdown().await
    };
    tokio::try_join!(read, write).map(drop)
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

#[tokio::test]
async fn ensemble_starts_and_fails_over_if_connecting_takes_longer_than_the_election_timeout() {
    let conditions = Conditions { opening: Duration::from_millis(700), ..Conditions::default() };
    survives_the_leader(behind_proxies(Cluster::new(3), conditions).await.0).await;
}

#[tokio::test]
async fn long_round_trip_is_reported_and_allows_a_failover() {
    let cluster = Cluster { election_timeout_ms: 1_200, ..Cluster::new(3) };
    let conditions = Conditions { round_trip: Duration::from_millis(350), ..Conditions::default() };
    let (cluster, _) = behind_proxies(cluster, conditions).await;

    let peers = &cluster.member(1).ensemble.voter().unwrap().view.peers;
    cluster.eventually("a warning", || peers.slow_round_trip()).await;
    survives_the_leader(cluster).await;
}

#[tokio::test]
async fn leader_that_cannot_replicate_is_replaced() {
    let (cluster, network) = behind_proxies(Cluster::new(3), Conditions::default()).await;
    let leader = cluster.leader().await;
    let session = cluster.member(leader).open_session(60_000).await;
    network.lock().hangs_at_values = true;

    let _stuck = cluster.member(leader).propose(session, set("/", 3_000));

    let successor = cluster.successor(leader).await;
    cluster.member(successor).open_session(60_000).await;
    cluster.stop().await;
}

#[tokio::test]
#[ignore = "second tier: long"]
async fn leader_whose_round_trips_outlast_its_lease_is_replaced() {
    let cluster = Cluster { election_timeout_ms: 1_200, ..Cluster::new(3) };
    let (cluster, network) = behind_proxies(cluster, Conditions::default()).await;
    let leader = cluster.leader().await;

    network.lock().round_trip = Duration::from_millis(700);

    cluster.successor(leader).await;
    cluster.stop().await;
}

#[tokio::test]
async fn entry_that_takes_longer_than_a_rescue_to_transfer_is_committed() {
    let conditions = Conditions { pause: Duration::from_millis(100), ..Conditions::default() };
    let (cluster, _) = behind_proxies(Cluster::new(3), conditions).await;
    let leader = cluster.member(cluster.leader().await);
    let session = leader.open_session(60_000).await;
    leader.write(session, create("/large")).await;

    leader.write(session, set("/large", 30 * 4096)).await;

    cluster.stop().await;
}
