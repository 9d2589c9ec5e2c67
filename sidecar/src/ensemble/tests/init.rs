//! Creating an ensemble at an operator's request.

use futures_util::future::join_all;

use super::*;
use crate::ensemble::membership::init::InitError;

async fn waiting(members: u8) -> Cluster {
    let mut cluster = Cluster::new(members);
    for member in 1..=members {
        cluster.start(member).await;
    }
    cluster
}

#[track_caller]
fn assert_empty(cluster: &Cluster) {
    for (member, running) in cluster.running() {
        let Status { ensemble_id, term, .. } = running.status();
        assert_eq!((ensemble_id, term), (0, 0), "member {member}");
    }
}

#[quorate_testkit::test(worker_threads = 2)]
async fn empty_members_never_start_an_ensemble() {
    let clusters = [waiting(1).await, waiting(3).await];

    tokio::time::sleep(Duration::from_secs(10)).await;

    for cluster in clusters {
        assert_empty(&cluster);
        cluster.stop().await;
    }
}

#[quorate_testkit::test(worker_threads = 2)]
async fn concurrent_requests_create_one_ensemble_and_a_retry_has_the_same_result() {
    let cluster = waiting(3).await;
    let request = |member: u8| cluster.member(member).ensemble.initialize(member.into());

    let created: Vec<bool> = join_all([1, 2, 3].map(request)).await.into_iter().map(Result::unwrap).collect();

    cluster.ready().await;
    let id = cluster.member(1).status().ensemble_id;
    assert_eq!(created, [1, 2, 3].map(|requested| requested == id));
    for (member, running) in cluster.running() {
        assert_eq!(running.ensemble.initialize(id).await.ok(), Some(true), "member {member}");
        assert_eq!(running.ensemble.initialize(9).await.ok(), Some(false), "member {member}");
    }
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn request_changes_nothing_while_a_member_is_down_or_has_another_list() {
    let mut cluster = waiting(3).await;
    cluster.kill(3).await;

    let error = cluster.member(1).ensemble.initialize(7).await.unwrap_err();
    assert!(error.is_temporary() && error.to_string().contains("member 3"), "{error}");

    let mut fewer = cluster.peers.clone();
    fewer.remove(&MemberId(2));
    cluster.try_start(3, fewer).await.unwrap();
    let error = cluster.member(1).ensemble.initialize_when_possible().await.unwrap_err();
    assert!(error.to_string().contains("use the same --ensemble"), "{error}");

    assert_empty(&cluster);
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn request_changes_nothing_if_a_member_does_not_support_the_level() {
    let mut cluster = Cluster::new(2);
    cluster.start(2).await;
    cluster.initial_level = LEVEL_MAX + 1;
    cluster.start(1).await;

    let result = cluster.member(1).ensemble.initialize_when_possible().await;

    assert!(matches!(result, Err(InitError::Older { member: MemberId(2), .. })), "{result:?}");
    assert_empty(&cluster);
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn one_surviving_disk_prevents_a_new_ensemble() {
    let mut cluster = Cluster::started(3).await;
    for member in [1, 2] {
        cluster.kill(member).await;
        cluster.wipe(member);
    }
    cluster.kill(3).await;
    for member in 1..=3 {
        cluster.start(member).await;
    }

    for member in 1..=3 {
        assert!(!cluster.initialize(member).await, "member {member}");
    }
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn join_address_prevents_a_new_ensemble_only_while_a_server_listens_there() {
    let address = format!("127.0.0.1:{}", free_port());
    let paused = std::net::TcpListener::bind(&address).unwrap();
    let mut cluster = Cluster { join: vec![address], ..Cluster::new(1) };
    cluster.start(1).await;

    let result = cluster.member(1).ensemble.initialize(7).await;
    assert!(matches!(result, Err(InitError::Silent(_))), "{result:?}");

    drop(paused);
    assert!(cluster.initialize(1).await);
    cluster.stop().await;
}

/// A new connection with TLS takes several round trips, each of which may take almost as long as the leader's lease.
#[quorate_testkit::test(worker_threads = 2)]
async fn slow_server_at_a_join_address_does_not_prevent_a_new_ensemble() {
    let proxy = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut cluster = Cluster { join: vec![proxy.local_addr().unwrap().to_string()], ..Cluster::new(1) };
    cluster.start(1).await;
    let member = cluster.peers.values().next().unwrap().clone();
    let delay = cluster.member(1).ensemble.parts.timing.lease() * 3;
    let forwarding = tokio::spawn(async move {
        loop {
            let (mut caller, _) = proxy.accept().await.unwrap();
            let member = member.clone();
            tokio::spawn(async move {
                tokio::time::sleep(delay).await;
                let mut server = tokio::net::TcpStream::connect(member).await?;
                tokio::io::copy_bidirectional(&mut caller, &mut server).await
            });
        }
    });

    let result = cluster.member(1).ensemble.initialize(7).await;

    assert!(matches!(result, Ok(true)), "{result:?}");
    forwarding.abort();
    cluster.stop().await;
}

/// The first member of a grown ensemble still lists only itself.
#[quorate_testkit::test(worker_threads = 2)]
async fn members_outside_the_list_prevent_a_new_ensemble() {
    let mut cluster = Cluster::started(3).await;
    let mut alone = cluster.peers.clone();
    alone.retain(|member, _| member.0 == 1);
    cluster.kill(1).await;
    cluster.wipe(1);

    cluster.try_start(1, alone.clone()).await.unwrap();
    let identity = cluster.member(1).ensemble.voter().unwrap().view.identity.clone();
    cluster.eventually("a call from a member", || identity.sightings().has_seen_joined().then_some(())).await;
    let result = cluster.member(1).ensemble.initialize(7).await;
    assert!(matches!(result, Err(InitError::Contacted)), "{result:?}");

    cluster.kill(1).await;
    cluster.join = cluster.peers.values().cloned().collect();
    cluster.try_start(1, alone).await.unwrap();
    assert!(!cluster.initialize(1).await);
    cluster.ready().await;
    cluster.stop().await;
}
