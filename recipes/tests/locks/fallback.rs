//! A client that prefers member 1 fails over to the other members and back, and keeps its locks and watches.

use std::time::Duration;

use futures_util::StreamExt as _;
use quorate::{Admin, Client, DataEvent, Error};
use quorate_recipes::Mutex;
use quorate_sidecar::testing::TestEnsemble;
use quorate_testkit::{timeouts, wait::PATIENCE};
use tokio::time::timeout;

/// Starts members that, at shutdown, wait practically forever for clients without another endpoint.
async fn ensemble(members: u8) -> TestEnsemble {
    let builder = TestEnsemble::builder().members(members).tick(timeouts::TICK);
    builder.leave_within(Duration::from_secs(3600)).start().await.unwrap()
}

/// Connects with a fallback list that also contains the preferred member, under another host name.
async fn connect(ensemble: &TestEnsemble) -> Client {
    let near = Client::builder(ensemble.endpoint(1).replace("127.0.0.1", "localhost"));
    near.fallback(ensemble.endpoints()).session_timeout(Duration::from_secs(20)).await.unwrap()
}

async fn connect_apart(ensemble: &TestEnsemble) -> Client {
    let builder = Client::builder(ensemble.endpoint(1)).fallback(&ensemble.endpoints()[1..]);
    builder.session_timeout(Duration::from_secs(15)).await.unwrap()
}

async fn served_by(members: &[u32], client: &Client, ensemble: &TestEnsemble) {
    let admin = Admin::new(ensemble.endpoint(2)).unwrap();
    let id = client.session().unwrap().id();
    let served = async {
        while !admin.sessions().await.unwrap().iter().any(|found| found.id == id && members.contains(&found.member)) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(PATIENCE, served).await.unwrap_or_else(|_| panic!("the client did not connect to {members:?}"));
}

async fn fail_over_and_back(client: Client, mut ensemble: TestEnsemble, fault: impl AsyncFnOnce(&mut TestEnsemble)) {
    served_by(&[1], &client, &ensemble).await;
    let guard = Mutex::new(&client, "/lock").unwrap().lock().await.unwrap();
    client.create("/watched").await.unwrap();
    let mut events = client.watch("/watched").data();
    let mut sees = async |data: &'static str| {
        client.set("/watched", data).await.unwrap();
        loop {
            let event = timeout(PATIENCE, events.next()).await.unwrap().unwrap().unwrap();
            if matches!(event, DataEvent::Value(node) if node.data == data) {
                break;
            }
        }
    };

    fault(&mut ensemble).await;
    sees("away").await;
    served_by(&[2, 3], &client, &ensemble).await;
    let newcomer = connect_apart(&ensemble).await;

    ensemble.restart(1).await.unwrap();
    ensemble.resume(1).unwrap();
    ensemble.reconnect(1).unwrap();
    let writes = async {
        for version in 1.. {
            assert_eq!(client.set("/watched", "moving").await.unwrap().version, version + 1, "each write once");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::select! {
        () = writes => {}
        () = served_by(&[1], &client, &ensemble) => {}
    }
    sees("back").await;
    served_by(&[1], &newcomer, &ensemble).await;
    assert!(guard.is_held());
    guard.release().await.unwrap();
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn client_fails_over_and_back_when_its_preferred_member_crashes() {
    let ensemble = ensemble(3).await;
    fail_over_and_back(connect(&ensemble).await, ensemble, async |ensemble| ensemble.kill(1)).await;
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn client_fails_over_and_back_when_its_preferred_member_hangs() {
    let ensemble = ensemble(3).await;
    fail_over_and_back(connect_apart(&ensemble).await, ensemble, async |ensemble| {
        ensemble.pause(1).await.unwrap();
    })
    .await;
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn client_fails_over_and_back_when_its_preferred_member_is_partitioned() {
    let ensemble = ensemble(3).await;
    fail_over_and_back(connect_apart(&ensemble).await, ensemble, async |ensemble| ensemble.cut_off(1).unwrap()).await;
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn preferred_member_shuts_down_without_waiting_for_a_client_with_a_fallback() {
    let ensemble = ensemble(3).await;
    fail_over_and_back(connect(&ensemble).await, ensemble, async |ensemble| {
        timeout(PATIENCE, ensemble.stop(1)).await.expect("the client has a fallback").unwrap();
    })
    .await;
}

#[quorate_testkit::test]
async fn preferred_member_of_another_ensemble_does_not_cause_session_loss() {
    let (ours, mut other) = tokio::join!(ensemble(1), ensemble(1));
    other.kill(1);
    let builder = Client::builder(other.endpoints()).fallback(ours.endpoints());
    let client = builder.session_timeout(Duration::from_secs(20)).await.unwrap();
    let mut states = client.states();

    other.restart(1).await.unwrap();
    other.ready().await.unwrap();

    // The client probes at least every 1.5 s, and does not even suspend its session.
    let change = timeout(Duration::from_secs(4), states.next()).await;
    assert!(change.is_err(), "{change:?}");
    client.create("/still-connected").await.unwrap();
}

#[test]
fn invalid_fallback_address_is_rejected_at_build_time() {
    let built = Client::builder("127.0.0.1:1").fallback("no-port").build();

    assert!(matches!(built, Err(Error::Config { .. })), "{built:?}");
}
