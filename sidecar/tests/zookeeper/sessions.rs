//! Sessions that outlive connections and members.

use std::time::Duration;

use quorate_sidecar::testing::TestEnsemble;
use quorate_wire::{AddWatchMode, ConnectRequest, ErrorCode, EventType, Request, Response, SetWatches, create_flags};

use super::client::{Client, PATIENCE, delete, ensemble, eventually, exists, get_data, member, new_session, set};

#[quorate_testkit::test]
async fn a_session_that_is_silent_expires_with_its_ephemerals() {
    let ensemble = TestEnsemble::builder().members(1).tick(Duration::from_millis(100)).start().await.unwrap();
    let address = ensemble.zookeeper_endpoint(1);
    let request = ConnectRequest { timeout_ms: 200, ..new_session() };
    let mut silent = Client::connect(&address, &request).await.unwrap();
    silent.create("/e", "", create_flags::EPHEMERAL).await.unwrap();

    silent.ended().await;

    eventually("the end of the session", async || {
        let mut other = Client::open(&address).await;
        other.stat("/e").await == Err(ErrorCode::NO_NODE)
    })
    .await;
    let dead = Client::connect(&address, &silent.resumption()).await.unwrap();
    assert_eq!((dead.granted.timeout_ms, dead.granted.session_id), (0, 0));
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn requests_alone_keep_a_session_alive() {
    let ensemble = TestEnsemble::builder().members(1).tick(Duration::from_secs(1)).start().await.unwrap();
    let address = ensemble.zookeeper_endpoint(1);
    let request = ConnectRequest { timeout_ms: 2_000, ..new_session() };
    let mut client = Client::connect(&address, &request).await.unwrap();
    client.create("/e", "", create_flags::EPHEMERAL).await.unwrap();

    let until = tokio::time::Instant::now() + Duration::from_millis(5_000);
    while tokio::time::Instant::now() < until {
        client.ask(exists("/e", false)).await.unwrap();
        tokio::task::yield_now().await;
    }

    assert!(client.stat("/e").await.is_ok());
}

#[quorate_testkit::test]
async fn a_session_moves_between_members_with_its_ephemerals_and_its_watches() {
    let ensemble = ensemble(3).await;
    let mut old = Client::open(&ensemble.zookeeper_endpoint(1)).await;
    let mut other = Client::open(&ensemble.zookeeper_endpoint(3)).await;
    old.create("/e", "", create_flags::EPHEMERAL).await.unwrap();
    old.create_empty("/w").await;
    old.ask(get_data("/w", true)).await.unwrap();

    let mut new = Client::connect(&ensemble.zookeeper_endpoint(2), &old.resumption()).await.unwrap();
    let watches = SetWatches { relative_zxid: old.zxid, data: vec!["/w".into()], ..SetWatches::default() };
    new.ask(Request::SetWatches(watches)).await.unwrap();

    assert_eq!(new.granted.session_id, old.granted.session_id);
    assert_eq!(new.stat("/e").await.unwrap().ephemeral_owner, new.granted.session_id);
    assert_eq!(new.take_events(), []);
    other.ask(Request::Sync { path: None }).await.unwrap();
    other.ask(set("/w", "x", -1)).await.unwrap();
    assert_eq!(new.event().await, (EventType::NodeDataChanged, "/w".into()));
    old.ended().await;
}

#[quorate_testkit::test]
async fn write_on_a_superseded_connection_is_neither_applied_nor_answered() {
    let ensemble = ensemble(3).await;
    let mut old = Client::open(&ensemble.zookeeper_endpoint(1)).await;
    let mut new = Client::connect(&ensemble.zookeeper_endpoint(2), &old.resumption()).await.unwrap();
    new.create("/new", "", create_flags::EPHEMERAL).await.unwrap();

    // If the connection is already closed, the server never receives this write.
    let mut frame = bytes::BytesMut::new();
    super::client::create("/old", "", 0).encode(1, &mut frame);
    let _ = tokio::io::AsyncWriteExt::write_all(&mut old.raw.stream, &frame).await;
    assert_eq!(old.raw.rest().await, b"");

    new.ask(Request::Sync { path: None }).await.unwrap();
    assert_eq!(new.stat("/old").await, Err(ErrorCode::NO_NODE));
}

#[quorate_testkit::test]
async fn session_survives_leader_crash_and_gets_missed_events() {
    let mut ensemble = ensemble(3).await;
    let leader = ensemble.leader().await.unwrap();
    let follower = (1..=3).find(|member| *member != leader).unwrap();
    let mut writer = Client::open(&ensemble.zookeeper_endpoint(follower)).await;

    let mut watcher = Client::open(&ensemble.zookeeper_endpoint(leader)).await;
    watcher.create("/e", "", create_flags::EPHEMERAL).await.unwrap();
    watcher.create_empty("/w").await;
    watcher.ask(get_data("/w", true)).await.unwrap();
    watcher.ask(Request::AddWatch { path: "/r".into(), mode: AddWatchMode::Recursive }).await.unwrap();
    let acknowledged = watcher.zxid;
    ensemble.kill(leader);
    watcher.ended().await;
    // This write waits until a new leader is elected.
    writer.ask(set("/w", "missed", -1)).await.unwrap();

    let last = (1..=3).find(|member| *member != leader && *member != follower).unwrap();
    let mut watcher = reconnect(&ensemble.zookeeper_endpoint(last), &watcher.resumption()).await;
    watcher
        .ask(Request::SetWatches2(SetWatches {
            relative_zxid: acknowledged,
            data: vec!["/w".into()],
            exist: vec!["/x".into()],
            recursive: vec!["/r".into()],
            ..SetWatches::default()
        }))
        .await
        .unwrap();
    assert_eq!(watcher.take_events(), [(EventType::NodeDataChanged, "/w".into())]);
    assert_eq!(watcher.stat("/e").await.unwrap().ephemeral_owner, watcher.granted.session_id);

    writer.create_empty("/x").await;
    writer.create_empty("/r").await;
    assert_eq!(watcher.event().await, (EventType::NodeCreated, "/x".into()));
    assert_eq!(watcher.event().await, (EventType::NodeCreated, "/r".into()));
}

#[quorate_testkit::test]
async fn acknowledged_writes_survive_a_crash_of_all_members() {
    let mut ensemble = ensemble(3).await;
    let mut client = Client::open(&ensemble.zookeeper_endpoint(1)).await;
    client.create("/e", "kept", create_flags::EPHEMERAL).await.unwrap();
    for member in 1..=3 {
        ensemble.kill(member);
    }
    for member in 1..=3 {
        ensemble.restart(member).await.unwrap();
    }
    ensemble.ready().await.unwrap();

    let mut client = reconnect(&ensemble.zookeeper_endpoint(2), &client.resumption()).await;

    let Ok(Response::Data { data, stat }) = client.ask(get_data("/e", false)).await else { panic!() };
    assert_eq!((data.as_deref(), stat.ephemeral_owner), (Some(&b"kept"[..]), client.granted.session_id));
}

#[quorate_testkit::test]
async fn graceful_shutdown_disconnects_clients_and_keeps_their_sessions() {
    let mut ensemble = ensemble(3).await;
    let mut client = Client::open(&ensemble.zookeeper_endpoint(1)).await;
    client.create("/e", "", create_flags::EPHEMERAL).await.unwrap();

    let stopped = tokio::time::timeout(Duration::from_secs(9), ensemble.stop(1));
    stopped.await.expect("clients do not delay the shutdown").unwrap();

    client.ended().await;
    let mut client = reconnect(&ensemble.zookeeper_endpoint(2), &client.resumption()).await;
    assert!(client.stat("/e").await.is_ok());
}

/// Curator reports each disconnection as `SUSPENDED`, and ZooKeeper causes one.
#[quorate_testkit::test]
async fn only_member_disconnects_a_client_once_when_it_shuts_down() {
    let builder = TestEnsemble::builder().members(1).tick(Duration::from_secs(2));
    let mut ensemble = builder.leave_within(Duration::from_secs(4)).start().await.unwrap();
    let address = ensemble.zookeeper_endpoint(1);
    let mut client = Client::open(&address).await;
    client.create("/e", "", create_flags::EPHEMERAL).await.unwrap();
    let began = std::time::Instant::now();
    let disconnected = async {
        client.ended().await;
        began.elapsed()
    };

    let (stopped, after) = tokio::join!(ensemble.stop(1), disconnected);

    stopped.unwrap();
    assert!(after >= Duration::from_secs(4), "it could have reconnected after {after:?}");
}

#[quorate_testkit::test]
async fn stopping_member_serves_a_reconnected_client_until_it_owns_no_ephemerals() {
    let builder = TestEnsemble::builder().members(3).tick(Duration::from_secs(2));
    let mut ensemble = builder.leave_within(Duration::from_secs(3600)).start().await.unwrap();
    let address = ensemble.zookeeper_endpoint(1);
    let mut client = Client::open(&address).await;
    client.create("/e", "", create_flags::EPHEMERAL).await.unwrap();
    let ensemble = tokio::spawn(async move {
        ensemble.stop(1).await.unwrap();
        ensemble
    });

    client.ended().await;
    let mut client = reconnect(&address, &client.resumption()).await;
    assert!(Client::connect(&address, &new_session()).await.is_none(), "new sessions are rejected");
    client.ask(delete("/e", -1)).await.unwrap();

    let ensemble = tokio::time::timeout(PATIENCE, ensemble).await.expect("no client remains").unwrap();
    let mut other = Client::open(&ensemble.zookeeper_endpoint(2)).await;
    assert_eq!(other.stat("/e").await, Err(ErrorCode::NO_NODE));
}

/// Retries while the server closes the connection without a response, as a real client does.
async fn reconnect(address: &str, request: &ConnectRequest) -> Client {
    let connected = async {
        let mut poll = tokio::time::interval(Duration::from_millis(10));
        loop {
            if let Some(client) = Client::connect(address, request).await {
                return client;
            }
            poll.tick().await;
        }
    };
    tokio::time::timeout(PATIENCE, connected).await.expect("the session is served again")
}

#[quorate_testkit::test]
async fn zookeeper_and_grpc_clients_see_each_others_writes() {
    let ensemble = member().await;
    let mut zookeeper = Client::open(&ensemble.zookeeper_endpoint(1)).await;
    let native = quorate::Client::builder(ensemble.endpoint(1)).connect().await.unwrap();
    zookeeper.create("/z", "from zookeeper", 0).await.unwrap();
    zookeeper.ask(exists("/n", true)).await.unwrap_err();

    let node = native.get("/z").await.unwrap();
    native.create("/n").data("from the sdk").await.unwrap();

    assert_eq!(&node.data[..], b"from zookeeper");
    assert_eq!(zookeeper.event().await, (EventType::NodeCreated, "/n".into()));
}

#[quorate_testkit::test]
async fn sessions_over_the_rate_limit_are_rejected_and_can_retry() {
    let few = |settings: &mut quorate_sidecar::Settings| {
        settings.sessions.per_second = 2;
        settings.sessions.burst = Some(3);
    };
    let ensemble = TestEnsemble::builder().members(1).settings(few).start().await.unwrap();
    let address = ensemble.zookeeper_endpoint(1);
    let mut first = Client::open(&address).await;

    let request = new_session();
    let all = futures_util::future::join_all((0..60).map(|_| Client::connect(&address, &request))).await;

    // Any test machine opens these connections faster than the rate limit allows.
    let granted = all.iter().flatten().count();
    let refused = all.iter().filter(|client| client.is_none()).count();
    assert!(granted >= 2 && refused >= 1, "{granted} admitted, {refused} rejected");
    assert!(all.iter().flatten().all(|client| client.granted.session_id != 0), "no session is reported as expired");
    // Existing sessions are not affected.
    assert!(first.stat("/").await.is_ok());
    drop(first);
    eventually("a rejected session is admitted", async || Client::connect(&address, &request).await.is_some()).await;
}

#[quorate_testkit::test]
async fn silent_session_expires_even_while_it_receives_events() {
    let ensemble = member().await;
    let address = ensemble.zookeeper_endpoint(1);
    let mut silent = Client::connect(&address, &ConnectRequest { timeout_ms: 400, ..new_session() }).await.unwrap();
    silent.create("/lock", "", create_flags::EPHEMERAL).await.unwrap();
    let watch = Request::AddWatch { path: "/lock".into(), mode: AddWatchMode::Persistent };
    silent.ask(watch).await.unwrap();
    let mut other = Client::open(&address).await;

    // The events fit in the socket buffers, so the server never blocks on the silent client.
    eventually("the end of its session", async || other.ask(set("/lock", "", -1)).await == Err(ErrorCode::NO_NODE))
        .await;
}
