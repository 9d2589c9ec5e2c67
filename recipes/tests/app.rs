//! A service comes and goes in order, whatever the ensemble does.

use std::{convert::Infallible, time::Duration};

use quorate::Client;
use quorate_recipes::{
    App,
    app::{AppError, NotReady, Running},
    discovery::{Discovery, Instance, InstanceBuilder, ServiceView, Status},
};
use quorate_sidecar::testing::TestEnsemble;
use tokio::{sync::oneshot, task::JoinHandle};
use tokio_util::sync::CancellationToken;

const PATIENCE: Duration = Duration::from_secs(60);

async fn soon<T>(what: &str, future: impl Future<Output = T>) -> T {
    match tokio::time::timeout(PATIENCE, future).await {
        Ok(value) => value,
        Err(_) => panic!("{what} did not happen within {PATIENCE:?}"),
    }
}

/// Sessions that outlast every test.
async fn ensemble(members: u8) -> TestEnsemble {
    TestEnsemble::builder().members(members).tick(Duration::from_secs(10)).start().await.unwrap()
}

async fn client(ensemble: &TestEnsemble) -> Client {
    Client::builder(ensemble.endpoints()).session_timeout(PATIENCE).connect().await.unwrap()
}

async fn view(client: &Client) -> ServiceView {
    Discovery::spring(client).service("orders").watch().await.unwrap()
}

fn orders(address: &str) -> InstanceBuilder {
    Instance::builder("orders").id("orders-1").address(address).port(8080)
}

/// A service that ends when it is told to.
struct Service {
    app: Running,
    stop: CancellationToken,
    ended: JoinHandle<Result<(), AppError>>,
}

impl Service {
    async fn start(client: Client, instance: InstanceBuilder) -> Self {
        let stop = CancellationToken::new();
        let app = App::new(&client, instance).drain_for(Duration::from_millis(50)).stop_on(&stop);
        let (tell, told) = oneshot::channel();
        let ended = tokio::spawn(async move {
            app.run(|app| {
                let stopping = app.stopping();
                let _ = tell.send(app);
                async {
                    stopping.await;
                    Ok::<_, Infallible>(())
                }
            })
            .await
        });
        Self { app: told.await.unwrap(), stop, ended }
    }

    async fn end(self) {
        self.stop.cancel();
        soon("its end", self.ended).await.unwrap().unwrap();
    }
}

/// Waits until these are the addresses of the instances that are up.
async fn listed(view: &ServiceView, mut expected: Vec<&str>) {
    expected.sort_unstable();
    let mut poll = tokio::time::interval(Duration::from_millis(2));
    soon("the right list", async {
        loop {
            let instances = view.instances();
            let mut found: Vec<_> = instances.iter().filter_map(|instance| instance.address()).collect();
            found.sort_unstable();
            if found == expected {
                return;
            }
            poll.tick().await;
        }
    })
    .await;
}

#[tokio::test]
async fn it_is_out_of_service_before_it_stops_and_gone_when_it_has() {
    let ensemble = ensemble(1).await;
    let (caller, owner) = (client(&ensemble).await, client(&ensemble).await);
    let view = view(&caller).await;
    let stop = CancellationToken::new();
    let app = App::new(&owner, orders("10.0.0.1")).drain_for(Duration::from_millis(500)).stop_on(&stop);
    let (seen, is_listed) = (view.clone(), caller.clone());

    let run = app.run(|app| async move {
        app.health().ready().await;
        listed(&seen, vec!["10.0.0.1"]).await;
        assert_eq!(app.health().response().0, 200);
        stop.cancel();

        app.leaving().cancelled().await;
        assert_eq!(app.health().check(), Err(NotReady::Leaving));
        assert_eq!(app.health().response(), (http::StatusCode::SERVICE_UNAVAILABLE, "leaving".into()));
        app.stopping().await;
        let node = is_listed.get("/services/orders/orders-1").linearizable().await.unwrap();
        assert!(String::from_utf8_lossy(&node.data).contains(Status::OutOfService.as_str()), "{node:?}");
        Ok::<_, Infallible>(())
    });
    soon("its end", run).await.unwrap();

    assert_eq!(caller.exists("/services/orders/orders-1").linearizable().await.unwrap(), None);
    assert!(owner.get("/").await.is_err(), "the client is closed");
}

#[tokio::test]
async fn it_serves_while_the_ensemble_is_away_and_registers_when_it_comes() {
    let mut ensemble = ensemble(1).await;
    ensemble.kill(1);
    let owner = Client::builder(ensemble.endpoints()).build().unwrap();

    let service = Service::start(owner, orders("10.0.0.1")).await;
    let health = service.app.health();
    assert!(matches!(health.check(), Err(NotReady::Starting { .. })));

    ensemble.restart(1).await.unwrap();
    soon("its registration", health.ready()).await;
    let caller = client(&ensemble).await;
    listed(&view(&caller).await, vec!["10.0.0.1"]).await;

    // An outage later is no reason to get no requests.
    let mut states = caller.states();
    ensemble.kill(1);
    soon("the loss", futures_util::StreamExt::next(&mut states)).await;
    assert_eq!(health.check(), Ok(()));
    ensemble.restart(1).await.unwrap();
    service.end().await;
}

#[tokio::test]
async fn started_again_elsewhere_it_takes_over_at_once() {
    let ensemble = ensemble(1).await;
    let caller = client(&ensemble).await;
    let view = view(&caller).await;
    // Another process died a moment ago: nobody ends its session.
    let dead = client(&ensemble).await;
    let data = serde_json::json!({ "name": "orders", "id": "orders-1", "address": "10.0.0.1", "port": 8080 });
    dead.create("/services/orders/orders-1").data(data.to_string()).ephemeral().parents().await.unwrap();
    listed(&view, vec!["10.0.0.1"]).await;

    let service = Service::start(client(&ensemble).await, orders("10.0.0.2")).await;
    listed(&view, vec!["10.0.0.2"]).await;

    assert!(dead.session().unwrap().is_live(), "nobody waited for the end of that session");
    service.end().await;
}

#[tokio::test]
async fn two_that_live_and_have_one_id_are_both_listed() {
    let ensemble = ensemble(1).await;
    let caller = client(&ensemble).await;
    let view = view(&caller).await;
    let first = Service::start(client(&ensemble).await, orders("10.0.0.1")).await;
    soon("the first", first.app.health().ready()).await;

    // As another process would: this one knows its own nodes.
    let other = client(&ensemble).await;
    let node = other.get("/services/orders/orders-1").await.unwrap();
    let data = String::from_utf8_lossy(&node.data).replace("10.0.0.1", "10.0.0.2").replace("nonce", "other");
    other.delete("/services/orders/orders-1").await.unwrap();
    other.create("/services/orders/orders-1").data(data).ephemeral().await.unwrap();

    listed(&view, vec!["10.0.0.1", "10.0.0.2"]).await;
    assert_eq!(first.app.health().check(), Ok(()));
    first.end().await;
}

#[tokio::test]
async fn a_server_that_does_not_stop_is_left_and_one_that_fails_is_told() {
    let ensemble = ensemble(1).await;
    let stop = CancellationToken::new();
    stop.cancel();
    let app = App::new(&client(&ensemble).await, orders("10.0.0.1")).drain_for(Duration::ZERO).stop_on(&stop);
    let endless =
        app.stop_within(Duration::from_millis(1)).run(|_app| std::future::pending::<Result<(), Infallible>>());
    soon("its end", endless).await.unwrap();

    let owner = client(&ensemble).await;
    let failed = App::new(&owner, orders("10.0.0.1")).run(|_app| async { Err("no room") }).await;
    assert!(matches!(&failed, Err(AppError::Server(error)) if error.to_string() == "no room"), "{failed:?}");

    let owner = client(&ensemble).await;
    let nowhere = App::new(&owner, Instance::builder("orders")).run(|_app| async { Ok::<_, Infallible>(()) }).await;
    assert!(matches!(nowhere, Err(AppError::Discovery(_))), "{nowhere:?}");
}

#[tokio::test]
async fn work_beside_the_server_ends_before_the_client_is_closed() {
    let ensemble = ensemble(1).await;
    let (caller, owner) = (client(&ensemble).await, client(&ensemble).await);
    let service = Service::start(owner.clone(), orders("10.0.0.1")).await;
    service.app.spawn(async move |leaving| {
        leaving.cancelled().await;
        // Later than the server, which has nothing to finish.
        owner.sleep(Duration::from_millis(200)).await;
        owner.create("/handed-over").await.map(drop)
    });
    service.app.spawn(async |_leaving| Err("this is logged, and the service goes on"));
    soon("readiness", service.app.health().ready()).await;

    service.end().await;

    assert!(caller.exists("/handed-over").linearizable().await.unwrap().is_some());
}

#[tokio::test]
async fn services_find_each_other_while_their_observer_is_away_and_when_it_is_back() {
    /// What the list of sessions says of those at any observer.
    const OBSERVER: u32 = 255;
    let builder = TestEnsemble::builder().members(1).observers(1);
    let mut ensemble = builder.tick(Duration::from_secs(10)).start().await.unwrap();
    let admin = quorate::Admin::new(ensemble.endpoint(1)).unwrap();
    let at_the_observer = async |count| {
        while admin.sessions().await.unwrap().iter().filter(|session| session.member == OBSERVER).count() < count {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let near = Client::builder(ensemble.endpoint(2)).fallback(ensemble.endpoints()).session_timeout(PATIENCE);
    let caller = near.clone().await.unwrap();
    let view = view(&caller).await;
    let first = Service::start(near.clone().await.unwrap(), orders("10.0.0.1")).await;
    listed(&view, vec!["10.0.0.1"]).await;
    let registered = caller.exists("/services/orders/orders-1").await.unwrap().unwrap().czxid;
    soon("the arrival of both", at_the_observer(2)).await;

    ensemble.kill(2);
    let second = Service::start(near.await.unwrap(), orders("10.0.0.2").id("orders-2")).await;
    listed(&view, vec!["10.0.0.1", "10.0.0.2"]).await;

    ensemble.restart(2).await.unwrap();
    soon("the return of all three", at_the_observer(3)).await;
    second.end().await;
    listed(&view, vec!["10.0.0.1"]).await;
    assert_eq!(caller.exists("/services/orders/orders-1").await.unwrap().unwrap().czxid, registered);
    assert_eq!(first.app.health().check(), Ok(()));
    first.end().await;
}
