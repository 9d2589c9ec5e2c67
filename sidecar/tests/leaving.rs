//! How a member treats its clients during a graceful shutdown.

use std::time::Duration;

use futures_util::StreamExt as _;
use quorate::{ChangeReason, Client, CreateMode, SessionState};
use quorate_sidecar::testing::TestEnsemble;
use quorate_testkit::{timeouts, wait::PATIENCE};
use tokio::{task::JoinHandle, time::timeout};

/// Starts three members that wait practically forever for their clients at shutdown.
async fn patient() -> TestEnsemble {
    let builder = TestEnsemble::builder().members(3).tick(timeouts::TICK);
    builder.leave_within(Duration::from_secs(3600)).start().await.unwrap()
}

async fn connect(endpoints: Vec<String>) -> Client {
    Client::builder(endpoints).session_timeout(Duration::from_secs(20)).connect().await.unwrap()
}

async fn own(client: &Client, path: &str) {
    client.create(path).mode(CreateMode::Ephemeral).await.unwrap();
}

fn stop(mut ensemble: TestEnsemble, member: u8) -> JoinHandle<TestEnsemble> {
    tokio::spawn(async move {
        ensemble.stop(member).await.unwrap();
        ensemble
    })
}

async fn stopped(stopping: JoinHandle<TestEnsemble>) -> TestEnsemble {
    timeout(PATIENCE, stopping).await.expect("the shutdown does not wait for clients").unwrap()
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn client_with_one_endpoint_can_clean_up_while_its_member_shuts_down() {
    let ensemble = cleans_up_during_sidecar_shutdown(patient().await, 1).await;

    assert_ne!(ensemble.leader().await.unwrap(), 1);
}

#[quorate_testkit::test]
async fn client_with_one_endpoint_can_clean_up_while_its_observer_shuts_down() {
    let builder = TestEnsemble::builder().members(3).observers(1).tick(timeouts::TICK);
    let ensemble = builder.leave_within(Duration::from_secs(3600)).start().await.unwrap();
    let observer = ensemble.observers().next().unwrap();

    cleans_up_during_sidecar_shutdown(ensemble, observer).await;
}

async fn cleans_up_during_sidecar_shutdown(ensemble: TestEnsemble, sidecar: u8) -> TestEnsemble {
    let service = connect(vec![ensemble.endpoint(sidecar)]).await;
    let others = connect(vec![ensemble.endpoint(2), ensemble.endpoint(3)]).await;
    own(&service, "/instance").await;
    let mut states = service.states();

    let stopping = stop(ensemble, sidecar);
    let back = async {
        while let Some(change) = states.next().await {
            if change.reason == ChangeReason::Resumed {
                return;
            }
        }
        panic!("the client was closed");
    };
    timeout(PATIENCE, back).await.expect("the member resumes the session");
    service.delete("/instance").await.unwrap();
    assert!(service.close(PATIENCE).await.unwrap().session_closed);

    let ensemble = stopped(stopping).await;
    assert_eq!(others.exists("/instance").linearizable().await.unwrap(), None);
    ensemble
}

#[quorate_testkit::test]
async fn clients_with_other_endpoints_keep_ephemerals_and_do_not_delay_shutdown() {
    let ensemble = patient().await;
    let mut clients = Vec::new();
    for nth in 0..6 {
        let client = connect(ensemble.endpoints()).await;
        own(&client, &format!("/{nth}")).await;
        clients.push(client);
    }

    let ensemble = stopped(stop(ensemble, 1)).await;

    for (nth, client) in clients.iter().enumerate() {
        let stat = client.exists(&format!("/{nth}")).await.unwrap().expect("the node still exists");
        assert_eq!(stat.ephemeral_owner, client.session().map(|session| session.id()));
    }
    ensemble.shutdown().await;
}

#[quorate_testkit::test]
async fn client_without_ephemerals_does_not_delay_shutdown() {
    let ensemble = patient().await;
    let idle = connect(vec![ensemble.endpoint(1)]).await;

    stopped(stop(ensemble, 1)).await;

    assert!(!matches!(idle.state(), SessionState::Closed));
}

#[quorate_testkit::test]
async fn client_with_ephemerals_delays_shutdown_only_up_to_the_limit() {
    let builder = TestEnsemble::builder().members(3).tick(timeouts::TICK);
    let ensemble = builder.leave_within(Duration::from_secs(1)).start().await.unwrap();
    let stays = connect(vec![ensemble.endpoint(1)]).await;
    own(&stays, "/lock").await;

    let ensemble = stopped(stop(ensemble, 1)).await;

    let others = connect(vec![ensemble.endpoint(2)]).await;
    assert!(others.exists("/lock").await.unwrap().is_some(), "the session survives");
}

#[quorate_testkit::test]
async fn shutdown_of_the_whole_ensemble_does_not_wait_for_clients() {
    let ensemble = patient().await;
    let client = connect(vec![ensemble.endpoint(1)]).await;
    own(&client, "/lock").await;

    timeout(PATIENCE, ensemble.shutdown()).await.expect("no client delays the shutdown");
}
