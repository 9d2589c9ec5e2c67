//! Service registration and discovery against real members.

use std::time::Duration;

use futures_util::{Stream, StreamExt, future::join_all};
use quorate::{Acl, ChangeReason, Client, DataEvent, Error, Node, Permissions, RetryPolicy, SessionId, clock::Clock};
use quorate_recipes::{
    discovery::{
        Change, Discovery, DiscoveryError, HealthStatus, Instance, InstanceBuilder, LeastBusy, OnConflict,
        PayloadProfile, Random, Registration, RegistrationState, Registry, RoundRobin, ServiceSummary, ServiceView,
        Status, Target,
    },
    internal::find_ignoring_case,
};
use quorate_sidecar::testing::TestEnsemble;
use quorate_testkit::{
    wait::eventually_blocking,
    wait::{PATIENCE, eventually, soon},
};
use serde_json::Value;

use crate::logs;

/// Starts an ensemble that allows session timeouts of 1 to 10 seconds.
async fn ensemble(members: u8) -> TestEnsemble {
    TestEnsemble::builder().members(members).tick(Duration::from_millis(500)).start().await.unwrap()
}

async fn client(ensemble: &TestEnsemble) -> Client {
    Client::builder(ensemble.endpoints()).session_timeout(Duration::from_secs(10)).connect().await.unwrap()
}

fn payments(id: &str, port: u16) -> InstanceBuilder {
    Instance::builder("payments").id(id).address("10.0.0.7").port(port)
}

fn path(id: &str) -> String {
    format!("/services/payments/{id}")
}

async fn view(client: &Client) -> ServiceView {
    Discovery::spring(client).service("payments").watch().await.unwrap()
}

/// Waits until the instance's node satisfies `is_right`, and returns it.
async fn node_when(client: &Client, id: &str, what: &str, is_right: impl Fn(Option<&Node>) -> bool) -> Option<Node> {
    let path = path(id);
    let mut states = client.watch(&path).data();
    soon(what, async {
        loop {
            let node = match states.next().await.unwrap() {
                Ok(DataEvent::Value(node)) => Some(node),
                Ok(_) => None,
                Err(error) => panic!("{error}"),
            };
            if is_right(node.as_ref()) {
                return node;
            }
        }
    })
    .await
}

async fn state_when(registration: &Registration, wanted: impl Fn(RegistrationState) -> bool) -> RegistrationState {
    let mut states = registration.states();
    soon("a state of the registration", async {
        loop {
            let state = states.next().await.expect("the stream stays open");
            if wanted(state) {
                return state;
            }
        }
    })
    .await
}

async fn next(changes: &mut (impl Stream<Item = Change> + Unpin)) -> Change {
    soon("a change", changes.next()).await.expect("the stream stays open")
}

fn added(change: &Change) -> &str {
    match change {
        Change::Added(instance) => instance.id(),
        other => panic!("{other:?} is not what was expected"),
    }
}

fn json(node: &Node) -> Value {
    serde_json::from_slice(&node.data).unwrap()
}

fn session(client: &Client) -> SessionId {
    client.session().unwrap().id()
}

/// A registered instance that can simulate a crash: it stops without deregistering or closing its session.
struct Provider {
    runtime: Option<tokio::runtime::Runtime>,
    session: SessionId,
}

impl Provider {
    async fn start(ensemble: &TestEnsemble, timeout: Duration, instance: InstanceBuilder) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let endpoints = ensemble.endpoints();
        let (ready, is_ready) = tokio::sync::oneshot::channel();
        runtime.spawn(async move {
            // Run the client on this runtime, so that shutting the runtime down stops its heartbeats.
            let client = Client::builder(endpoints).runtime(tokio::runtime::Handle::current());
            let client = client.session_timeout(timeout).connect().await.unwrap();
            let registration = Registry::spring(&client).register(instance).await.unwrap();
            ready.send(session(&client)).unwrap();
            std::future::pending::<()>().await;
            drop(registration);
        });
        let session = soon("the provider to be registered", is_ready).await.unwrap();
        Self { runtime: Some(runtime), session }
    }

    fn crash(&mut self) {
        self.runtime.take().expect("the provider crashes only once").shutdown_background();
    }
}

impl Drop for Provider {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

#[quorate_testkit::test]
async fn registered_instances_are_discovered_and_load_balanced() {
    let ensemble = ensemble(1).await;
    let provider = client(&ensemble).await;
    let registry = Registry::spring(&provider);
    let first = registry.register(payments("a", 8001).zone("eu-1").weight(10)).await.unwrap();
    let second = registry.register(payments("b", 8002)).await.unwrap();

    let consumer = client(&ensemble).await;
    let view = view(&consumer).await;
    soon("both", view.wait_for(2, PATIENCE)).await.unwrap();
    let balancer = view.balancer(RoundRobin);
    let uris: Vec<_> = (0..4).map(|_| balancer.pick().unwrap().instance().uri()).collect();
    assert_eq!(uris, [8001, 8002, 8001, 8002].map(|port| format!("http://10.0.0.7:{port}")));
    assert_eq!(view.instances()[0].zone(), Some("eu-1"));
    assert!(view.freshness().is_fresh());
    assert_eq!(Discovery::spring(&consumer).services().await.unwrap(), ["payments"]);

    // The node has the format that Spring expects.
    let node = consumer.get(&path("a")).await.unwrap();
    assert_eq!(node.stat.ephemeral_owner, Some(session(&provider)));
    let json = json(&node);
    assert_eq!(json["payload"]["@class"], "org.springframework.cloud.zookeeper.discovery.ZookeeperInstance");
    assert_eq!(json["payload"]["metadata"]["instance_status"], "UP");
    assert_eq!((&json["port"], &json["sslPort"]), (&8001.into(), &Value::Null));

    // A failing instance is skipped while another one is available.
    let random = view.balancer(Random);
    for _ in 0..2 {
        let pick = loop {
            let pick = random.pick().unwrap();
            if pick.instance().id() == "a" {
                break pick;
            }
        };
        pick.failure();
    }
    assert!((0..100).all(|_| random.pick().unwrap().instance().id() == "b"));

    first.deregister().await.unwrap();
    second.deregister().await.unwrap();
    let mut changes = view.changes();
    soon("an empty view", async {
        while !view.instances().is_empty() {
            changes.next().await;
        }
    })
    .await;
    let none = balancer.pick().unwrap_err();
    assert_eq!((none.service.as_str(), none.listed), ("payments", 0));
    ensemble.shutdown().await;
}

#[quorate_testkit::test]
async fn unknown_service_has_an_empty_view() {
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;

    let view = view(&client).await;
    assert!(view.instances().is_empty());
    assert_eq!(Discovery::spring(&client).services().await.unwrap(), [""; 0]);
    let missing = view.wait_for(1, Duration::from_millis(1)).await.unwrap_err();
    assert!(matches!(missing, DiscoveryError::TooFew { wanted: 1, present: 0, .. }), "{missing:?}");

    // The view watches a service that does not exist yet.
    let _registration = Registry::spring(&client).register(payments("a", 8001)).await.unwrap();
    soon("the first instance", view.wait_for(1, PATIENCE)).await.unwrap();
}

#[quorate_testkit::test]
async fn crashed_instance_is_removed_only_when_its_session_expires() {
    let ensemble = ensemble(1).await;
    let mut provider = Provider::start(&ensemble, Duration::from_secs(2), payments("a", 8001)).await;
    let consumer = client(&ensemble).await;
    let view = view(&consumer).await;
    let mut changes = view.changes();
    assert_eq!(added(&next(&mut changes).await), "a");

    provider.crash();

    // With a single member, the instance cannot disappear from the view before its session has expired.
    let lives = async || {
        let sessions = consumer.admin().sessions().await.unwrap();
        sessions.iter().any(|info| info.id == provider.session)
    };
    soon("the end of the session", async {
        loop {
            let listed = !view.instances().is_empty();
            let alive = lives().await;
            assert!(listed || !alive, "the instance left before its session had ended");
            if !alive {
                break;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
    assert!(matches!(next(&mut changes).await, Change::Removed(instance) if instance.id() == "a"));
}

#[quorate_testkit::test]
async fn a_resumed_session_never_makes_an_instance_flap() {
    let mut ensemble = ensemble(3).await;
    let provider = client(&ensemble).await;
    let registry = Registry::spring(&provider);
    let _registration = registry.register(payments("a", 8001)).await.unwrap();
    let born = provider.get(&path("a")).await.unwrap().stat;
    let consumer = client(&ensemble).await;
    let view = view(&consumer).await;
    let mut changes = view.changes();
    assert_eq!(added(&next(&mut changes).await), "a");

    for _ in 0..2 {
        let mut states = provider.states();
        ensemble.agreed().await.unwrap();
        let sessions = provider.admin().sessions().await.unwrap();
        let serving = sessions.iter().find(|info| info.id == session(&provider)).unwrap().member as u8;
        ensemble.kill(serving);
        soon("the session to be resumed", async {
            loop {
                let change = states.next().await.unwrap();
                assert!(!matches!(change.reason, ChangeReason::Lost(_)), "{change:?}");
                if change.reason == ChangeReason::Resumed {
                    break;
                }
            }
        })
        .await;
        ensemble.restart(serving).await.unwrap();
        soon("all members", ensemble.ready()).await.unwrap();
    }

    // The marker is the first change since the failovers, and the node was never rewritten.
    let _mark = registry.register(payments("mark", 8002)).await.unwrap();
    assert_eq!(added(&next(&mut changes).await), "mark");
    let stat = consumer.get(&path("a")).linearizable().await.unwrap().stat;
    assert_eq!((stat.czxid, stat.mzxid), (born.czxid, born.mzxid));
}

#[quorate_testkit::test]
async fn after_a_lost_session_an_instance_is_registered_again_under_its_id() {
    let ensemble = ensemble(1).await;
    let provider = client(&ensemble).await;
    let registration = Registry::spring(&provider).register(payments("a", 8001)).await.unwrap();
    let consumer = client(&ensemble).await;
    let before = consumer.get(&path("a")).await.unwrap();

    ensemble.expire_session(session(&provider).0).await.unwrap();

    let after = node_when(&consumer, "a", "the instance to return", |node| {
        node.is_some_and(|node| node.stat.czxid > before.stat.czxid)
    });
    let after = after.await.unwrap();
    assert_eq!(after.data, before.data);
    assert_ne!(after.stat.ephemeral_owner, before.stat.ephemeral_owner);
    soon("the registered state", registration.registered()).await.unwrap();
    let view = view(&consumer).await;
    assert_eq!(view.instances()[0].id(), "a");
}

#[quorate_testkit::test]
async fn instances_that_deregister_together_get_no_grace_period() {
    let mut ensemble = TestEnsemble::builder().members(1).observers(1).start().await.unwrap();
    let provider = Client::builder([ensemble.endpoint(1)]).connect().await.unwrap();
    let registry = Registry::spring(&provider);
    let registrations = join_all((1..=50).map(|port| registry.register(payments(&port.to_string(), port)))).await;
    let isolated = Client::builder([ensemble.endpoint(2)]).connect().await.unwrap();
    let mut views = Vec::new();
    for client in [&provider, &isolated] {
        views.push(Discovery::spring(client).service("payments").grace(2 * PATIENCE).watch().await.unwrap());
    }

    ensemble.kill(2);
    join_all(registrations.into_iter().map(|one| async { one.unwrap().deregister().await.unwrap() })).await;
    ensemble.restart(2).await.unwrap();

    for view in views {
        soon("a refresh", async { while view.refresh().await.is_err() {} }).await;
        assert_eq!(view.all(), []);
    }
}

#[quorate_testkit::test]
async fn earlier_deregistrations_do_not_explain_an_expired_session() {
    let ensemble = ensemble(1).await;
    let provider = client(&ensemble).await;
    let consumer = client(&ensemble).await;
    let registry = Registry::spring(&provider);
    for id in ["a", "b"] {
        registry.register(payments(id, 8001)).await.unwrap().deregister().await.unwrap();
        provider.create(&path(id)).data(r#"{"address":"10.0.0.7","port":1}"#).ephemeral().await.unwrap();
    }
    let view = Discovery::spring(&consumer).service("payments").grace(PATIENCE).watch().await.unwrap();

    ensemble.expire_session(session(&provider).0).await.unwrap();

    view.refresh().await.unwrap();
    assert_eq!(view.instances().len(), 2);
    assert!(!view.freshness().is_fresh());
}

#[quorate_testkit::test]
async fn one_of_several_instances_is_retained_if_the_caller_has_lost_its_session_too() {
    let ensemble = ensemble(1).await;
    let provider = client(&ensemble).await;
    let consumer = client(&ensemble).await;
    let instance = r#"{"address":"10.0.0.7","port":1}"#;
    provider.create(&path("a")).data(instance).parents().await.unwrap();
    provider.create(&path("b")).data(instance).ephemeral().await.unwrap();
    let view = Discovery::spring(&consumer).service("payments").grace(PATIENCE).watch().await.unwrap();

    ensemble.expire_session(session(&consumer).0).await.unwrap();
    ensemble.expire_session(session(&provider).0).await.unwrap();

    soon("a refresh", async { while view.refresh().await.is_err() {} }).await;
    assert_eq!(view.instances().len(), 2);
}

#[quorate_testkit::test]
async fn one_of_several_instances_is_retained_if_the_caller_has_nearly_lost_its_session() {
    let timeout = Duration::from_secs(40);
    let ensemble = TestEnsemble::builder().members(1).tick(timeout / 20).start().await.unwrap();
    let provider = client(&ensemble).await;
    let (clock, skew) = Clock::skewed();
    let consumer = Client::builder(ensemble.endpoints()).session_timeout(timeout).clock(clock).await.unwrap();
    let instance = r#"{"address":"10.0.0.7","port":1}"#;
    provider.create(&path("a")).data(instance).parents().await.unwrap();
    provider.create(&path("b")).data(instance).ephemeral().await.unwrap();
    let view = Discovery::spring(&consumer).service("payments").watch().await.unwrap();
    let lease = consumer.session().unwrap();

    // A client stays connected for much of an outage, so only its lease shows how long that was.
    skew.sleep(timeout * 6 / 10);
    eventually("the lease is renewed", async || lease.lease_remaining() > timeout / 2).await;
    ensemble.expire_session(session(&provider).0).await.unwrap();

    soon("a refresh", async { while view.refresh().await.is_err() {} }).await;
    assert_eq!(view.instances().len(), 2);
    assert!(lease.is_live());
}

#[quorate_testkit::test]
async fn deregistration_preserves_a_service_node_with_data_or_an_acl() {
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    let read_only = Acl::world(Permissions::READ | Permissions::CREATE | Permissions::DELETE);
    for (service, data, acl) in [("noted", "a note", Acl::world(Permissions::ALL)), ("guarded", "", read_only)] {
        let node = format!("/services/{service}");
        client.create(&node).data(data).acl([acl]).parents().await.unwrap();
        let registration = Registry::spring(&client).register(Instance::builder(service).address("h").port(1)).await;

        registration.unwrap().deregister().await.unwrap();

        let stat = client.get(&node).await.unwrap().stat;
        assert_eq!((stat.version, stat.num_children), (0, 0), "{service}");
    }
}

#[quorate_testkit::test]
async fn grace_period_hides_instances_that_vanish_together_and_return() {
    let ensemble = ensemble(1).await;
    let provider = client(&ensemble).await;
    let registry = Registry::spring(&provider);
    let _first = registry.register(payments("a", 8001)).await.unwrap();
    let _second = registry.register(payments("b", 8002)).await.unwrap();
    let consumer = client(&ensemble).await;
    let view = Discovery::spring(&consumer).service("payments").grace(PATIENCE).watch().await.unwrap();
    let mut changes = view.changes();
    assert_eq!([added(&next(&mut changes).await), added(&next(&mut changes).await)], ["a", "b"]);
    let born = consumer.get(&path("a")).await.unwrap().stat.czxid;

    ensemble.expire_session(session(&provider).0).await.unwrap();
    for id in ["a", "b"] {
        node_when(&consumer, id, "the return", |node| node.is_some_and(|node| node.stat.czxid > born)).await;
        assert_eq!(view.instances().len(), 2);
    }

    // The grace period kept both instances in the view, so the marker is the first change.
    let _mark = registry.register(payments("mark", 8003)).await.unwrap();
    assert_eq!(added(&next(&mut changes).await), "mark");
    assert!(view.freshness().is_fresh());
}

#[quorate_testkit::test]
async fn deleted_instance_is_registered_again_unless_it_was_disabled() {
    let ensemble = ensemble(1).await;
    let provider = client(&ensemble).await;
    let operator = client(&ensemble).await;
    let registration = Registry::spring(&provider).register(payments("a", 8001)).await.unwrap();
    let born = operator.get(&path("a")).await.unwrap().stat.czxid;

    operator.delete(&path("a")).await.unwrap();
    let node = node_when(&operator, "a", "the return", |node| node.is_some_and(|node| node.stat.czxid > born)).await;

    let mut off = json(&node.unwrap());
    off["enabled"] = false.into();
    operator.set(&path("a"), off.to_string()).await.unwrap();
    eventually("the registration to see the edit", async || !registration.instance().is_enabled()).await;
    operator.delete(&path("a")).await.unwrap();
    state_when(&registration, |state| state == RegistrationState::Evicted).await;
    assert_eq!(operator.exists(&path("a")).await.unwrap(), None);

    soon("a change", registration.update(|instance| instance.weight(5))).await.unwrap();
    assert_eq!((registration.state(), operator.exists(&path("a")).await.unwrap()), (RegistrationState::Evicted, None));

    soon("the return", registration.update(|instance| instance.enabled(true))).await.unwrap();
    assert!(operator.exists(&path("a")).linearizable().await.unwrap().is_some());
    assert_eq!(registration.state(), RegistrationState::Registered);
}

#[quorate_testkit::test]
async fn operators_weight_and_status_survive_an_update() {
    let ensemble = ensemble(1).await;
    let provider = client(&ensemble).await;
    let operator = client(&ensemble).await;
    let registration = Registry::spring(&provider).register(payments("a", 8001).weight(10).zone("eu-1")).await.unwrap();

    let node = operator.get(&path("a")).await.unwrap();
    let mut changed = json(&node);
    changed["payload"]["metadata"]["weight"] = "1".into();
    changed["payload"]["metadata"]["instance_status"] = "OUT_OF_SERVICE".into();
    changed["payload"]["metadata"]["zone"] = "us-1".into();
    let set = operator.set(&path("a"), changed.to_string()).await.unwrap();
    eventually("the registration to see the edit", async || registration.instance().weight() == 1).await;

    soon("an update", registration.update(|instance| instance.tag("blue"))).await.unwrap();
    let node = operator.get(&path("a")).linearizable().await.unwrap();
    let metadata = &json(&node)["payload"]["metadata"];
    assert_eq!(node.stat.version, set.version + 1);
    assert_eq!(metadata["weight"], "1");
    assert_eq!(metadata["instance_status"], "OUT_OF_SERVICE");
    assert_eq!(metadata["tags"], "blue");
    assert_eq!(metadata["zone"], "eu-1");

    // The owner can still set the status explicitly.
    soon("an update", registration.set_status(Status::Up)).await.unwrap();
    let node = operator.get(&path("a")).linearizable().await.unwrap();
    assert_eq!(json(&node)["payload"]["metadata"]["instance_status"], "UP");
}

#[quorate_testkit::test]
async fn concurrent_updates_are_batched_into_one_write() {
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    let registration = Registry::spring(&client).register(payments("a", 8001)).await.unwrap();

    let updates = (1..=5).map(|weight| registration.update(move |instance| instance.weight(weight)));
    for outcome in soon("five updates", join_all(updates)).await {
        outcome.unwrap();
    }

    let node = client.get(&path("a")).await.unwrap();
    assert_eq!((node.stat.version, &json(&node)["payload"]["metadata"]["weight"]), (1, &"5".into()));
    let renamed = registration.update(|instance| instance.id("b")).await.unwrap_err();
    assert!(matches!(renamed, DiscoveryError::Instance(_)), "{renamed:?}");
}

#[quorate_testkit::test(worker_threads = 2)]
async fn update_closure_can_read_the_registration_and_keeps_concurrent_edits() {
    let ensemble = ensemble(1).await;
    let provider = client(&ensemble).await;
    let operator = client(&ensemble).await;
    let registration = Registry::spring(&provider).register(payments("a", 8001).weight(10)).await.unwrap();
    let mut changed = json(&operator.get(&path("a")).await.unwrap());
    changed["payload"]["metadata"]["weight"] = "1".into();

    let update = registration.update(|instance| {
        tokio::spawn(async move { operator.set(&path("a"), changed.to_string()).await.unwrap() });
        eventually_blocking("the registration to see the edit", || registration.instance().weight() == 1);
        instance.tag("blue")
    });
    soon("the update", update).await.unwrap();

    let node = provider.get(&path("a")).await.unwrap();
    let metadata = &json(&node)["payload"]["metadata"];
    assert_eq!((&metadata["weight"], &metadata["tags"]), (&"1".into(), &"blue".into()));
}

#[quorate_testkit::test]
async fn rejected_update_leaves_the_instance_unchanged() {
    let ensemble = ensemble(1).await;
    let provider = client(&ensemble).await;
    let consumer = client(&ensemble).await;
    let registration = Registry::spring(&provider).register(payments("a", 8001)).await.unwrap();
    let before = consumer.get(&path("a")).await.unwrap();

    let large = "x".repeat(2 * 1024 * 1024);
    let refused = soon("a refusal", registration.update(|instance| instance.meta("large", large))).await.unwrap_err();
    assert!(
        matches!(&refused, DiscoveryError::Client(error) if matches!(**error, Error::LimitExceeded { .. })),
        "{refused:?}"
    );
    assert!(registration.error().is_some());
    assert_eq!(registration.instance().metadata("large"), None);
    state_when(&registration, |state| state == RegistrationState::Registered).await;

    ensemble.expire_session(session(&provider).0).await.unwrap();
    let is_back = |node: Option<&Node>| node.is_some_and(|node| node.stat.czxid > before.stat.czxid);
    let after = node_when(&consumer, "a", "the return", is_back).await.unwrap();
    assert_eq!(after.data, before.data);
    soon("an update", registration.update(|instance| instance.weight(5))).await.unwrap();
    assert!(registration.error().is_none());
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn exceeded_quota_is_reported_and_registration_resumes_when_it_is_lifted() {
    let ensemble = ensemble(1).await;
    let provider = client(&ensemble).await;
    let operator = client(&ensemble).await;
    let registry = Registry::spring(&provider);
    let first = registry.register(payments("a", 8001)).await.unwrap();
    let limits = "/zookeeper/quota/services/zookeeper_limits";
    // The limit covers the root, the service and one instance.
    operator.set(limits, "count=-1,bytes=-1;countHardLimit=3").or_create().await.unwrap();

    let refused = soon("a refusal", registry.register(payments("b", 8002))).await.unwrap_err();
    assert!(
        matches!(&refused, DiscoveryError::Client(error) if matches!(**error, Error::QuotaExceeded { .. })),
        "{refused:?}"
    );

    let born = operator.get(&path("a")).await.unwrap().stat.czxid;
    operator.set(limits, "count=-1,bytes=-1;countHardLimit=2").await.unwrap();
    ensemble.expire_session(session(&provider).0).await.unwrap();
    eventually("the registration to report an error", async || first.error().is_some()).await;
    assert_eq!(first.state(), RegistrationState::Pending);
    operator.delete(limits).await.unwrap();
    node_when(&operator, "a", "the return", |node| node.is_some_and(|node| node.stat.czxid > born)).await;
    soon("the registered state", first.registered()).await.unwrap();
    assert!(first.error().is_none());
}

#[quorate_testkit::test]
async fn update_during_a_path_conflict_returns_an_error_and_applies_later() {
    let ensemble = ensemble(1).await;
    let holder = client(&ensemble).await;
    let other = client(&ensemble).await;
    let held = Registry::spring(&holder).register(payments("a", 8001)).await.unwrap();
    let thief = Registry::spring(&other).on_conflict(OnConflict::Steal);
    let stolen = soon("the takeover", thief.register(payments("a", 8003))).await.unwrap();
    state_when(&held, |state| matches!(state, RegistrationState::Waiting { .. })).await;

    for changed in [
        soon("an answer", held.update(|instance| instance.weight(5))).await,
        soon("an answer", held.set_status(Status::OutOfService)).await,
    ] {
        let conflict = changed.unwrap_err();
        assert!(
            matches!(&conflict, DiscoveryError::Conflict { owner, .. } if *owner == Some(session(&other))),
            "{conflict:?}"
        );
    }

    soon("the deregistration", stolen.deregister()).await.unwrap();
    soon("the return", held.registered()).await.unwrap();
    let node = other.get(&path("a")).linearizable().await.unwrap();
    let metadata = &json(&node)["payload"]["metadata"];
    assert_eq!((&metadata["weight"], &metadata["instance_status"]), (&"5".into(), &"OUT_OF_SERVICE".into()));
}

#[quorate_testkit::test]
async fn conflict_policy_fails_waits_or_steals_the_path() {
    let ensemble = ensemble(1).await;
    let holder = client(&ensemble).await;
    let other = client(&ensemble).await;
    let held = Registry::spring(&holder).register(payments("a", 8001)).await.unwrap();
    let registry = |policy| Registry::spring(&other).on_conflict(policy);

    let refused = soon("a refusal", registry(OnConflict::Fail).register(payments("a", 8002))).await.unwrap_err();
    assert!(
        matches!(&refused, DiscoveryError::Conflict { owner, .. } if *owner == Some(session(&holder))),
        "{refused:?}"
    );
    assert_eq!(json(&other.get(&path("a")).await.unwrap())["port"], 8001);

    // `Steal` replaces the node. The previous owner waits until the path is free again.
    let stolen = soon("the takeover", registry(OnConflict::Steal).register(payments("a", 8003))).await.unwrap();
    let state = state_when(&held, |state| state != RegistrationState::Registered).await;
    assert_eq!(state, RegistrationState::Waiting { owner: Some(session(&other)) });
    assert_eq!(json(&other.get(&path("a")).await.unwrap())["port"], 8003);
    soon("the deregistration", stolen.deregister()).await.unwrap();
    soon("the return", held.registered()).await.unwrap();

    // `WaitForExpiry` waits until the path is free.
    let waiting = tokio::spawn({
        let registry = registry(OnConflict::WaitForExpiry);
        async move { registry.register(payments("a", 8004)).await }
    });
    soon("the end", held.deregister()).await.unwrap();
    let registration = soon("the path to be free", waiting).await.unwrap().unwrap();
    assert_eq!(registration.state(), RegistrationState::Registered);
    assert_eq!(json(&other.get(&path("a")).linearizable().await.unwrap())["port"], 8004);
}

#[quorate_testkit::test]
async fn stale_node_of_the_same_process_is_awaited_even_with_on_conflict_fail() {
    let ensemble = ensemble(1).await;
    let mut predecessor = Provider::start(&ensemble, Duration::from_secs(2), payments("a", 8001)).await;
    let client = client(&ensemble).await;

    predecessor.crash();
    let registry = Registry::spring(&client).on_conflict(OnConflict::Fail);
    let registration = soon("the registration", registry.register(payments("a", 8001))).await.unwrap();

    assert_eq!(registration.state(), RegistrationState::Registered);
    assert_eq!(client.get(&path("a")).await.unwrap().stat.ephemeral_owner, Some(session(&client)));
}

#[quorate_testkit::test]
async fn drain_removes_an_instance_from_views_before_its_node_is_deleted() {
    let ensemble = ensemble(1).await;
    let provider = client(&ensemble).await;
    let consumer = client(&ensemble).await;
    let registration = Registry::spring(&provider).register(payments("a", 8001)).await.unwrap();
    let view = view(&consumer).await;
    let mut changes = view.changes();
    assert_eq!(added(&next(&mut changes).await), "a");

    soon("the drain", registration.drain(Duration::ZERO)).await.unwrap();
    assert!(matches!(next(&mut changes).await, Change::Removed(_)));
    assert_eq!(view.all()[0].status(), Some("OUT_OF_SERVICE"));
    assert!(consumer.exists(&path("a")).linearizable().await.unwrap().is_some());

    soon("the end", registration.deregister()).await.unwrap();
    assert_eq!(consumer.exists(&path("a")).linearizable().await.unwrap(), None);
    // The instance was drained first, so no grace period applies.
    eventually("an empty list", async || view.all().is_empty()).await;
}

#[quorate_testkit::test]
async fn dropping_a_registration_or_closing_its_client_deregisters() {
    let ensemble = ensemble(1).await;
    let provider = client(&ensemble).await;
    let watcher = client(&ensemble).await;
    let registry = Registry::spring(&provider);

    drop(registry.register(payments("a", 8001)).await.unwrap());
    node_when(&watcher, "a", "the deletion after the drop", |node| node.is_none()).await;

    // The same ID can be registered again immediately, because the request is ordered after the deletion.
    let again = soon("the second", registry.register(payments("a", 8001))).await.unwrap();
    drop(again);
    let kept = soon("the third", registry.register(payments("a", 8001))).await.unwrap();
    drop(registry);
    let view = view(&provider).await;
    let mut changes = view.changes();
    assert_eq!(added(&next(&mut changes).await), "a");
    assert!(soon("the close", provider.close(PATIENCE)).await.unwrap().is_complete());
    for _ in 0..2 {
        assert!(soon("the end", changes.next()).await.is_none());
    }
    assert_eq!(watcher.exists(&path("a")).linearizable().await.unwrap(), None);
    let ended = soon("an answer", kept.set_status(Status::Up)).await.unwrap_err();
    assert!(matches!(ended, DiscoveryError::Ended), "{ended:?}");
}

#[quorate_testkit::test]
fn instance_is_deregistered_when_a_program_exits_without_closing() {
    let members = tokio::runtime::Runtime::new().unwrap();
    let ensemble = members.block_on(ensemble(1));
    let observer = members.block_on(client(&ensemble));

    let service = tokio::runtime::Runtime::new().unwrap();
    service.block_on(async {
        let provider = client(&ensemble).await;
        let _registration = Registry::spring(&provider).register(payments("a", 8001)).await.unwrap();
    });
    drop(service);

    let left = members.block_on(async { observer.exists(&path("a")).linearizable().await });
    assert_eq!(left.unwrap(), None);
}

#[quorate_testkit::test]
async fn invalid_instance_node_does_not_affect_others() {
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    let _good = Registry::spring(&client).register(payments("good", 8001)).await.unwrap();
    client.create(&path("bad")).data("{").await.unwrap();
    client.create(&path("empty")).await.unwrap();
    let dubbo = r#"{"name":"payments","id":"dubbo","address":"h","port":1,"payload":{"@class":"org.apache.dubbo.X"}}"#;
    client.create(&path("dubbo")).data(dubbo).await.unwrap();

    let view = view(&client).await;
    let ids: Vec<_> = view.instances().iter().map(|instance| instance.id().to_owned()).collect();
    assert_eq!(ids, ["dubbo", "good"]);
    assert_eq!(view.skipped(), 1);

    // An invalid node is added to the view once its data is valid.
    let mut changes = view.changes();
    for there in ["dubbo", "good"] {
        assert_eq!(added(&next(&mut changes).await), there);
    }
    client.set(&path("bad"), r#"{"address":"h","port":2}"#).await.unwrap();
    assert_eq!(added(&next(&mut changes).await), "bad");
    assert_eq!(view.skipped(), 0);
}

#[quorate_testkit::test]
async fn unreadable_instance_does_not_affect_others() {
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    let _first = Registry::spring(&client).register(payments("a", 8001)).await.unwrap();
    let hidden = async |id| {
        let acl = [Acl::digest(Permissions::ALL, "java", "secret")];
        client.create(&path(id)).data("{}").acl(acl).await.unwrap();
    };
    hidden("b").await;

    let view = view(&client).await;
    let mut changes = view.changes();
    assert_eq!(added(&next(&mut changes).await), "a");

    hidden("c").await;
    let _last = Registry::spring(&client).register(payments("d", 8001)).await.unwrap();
    assert_eq!(added(&next(&mut changes).await), "d");
    assert!(view.freshness().is_fresh());
}

#[quorate_testkit::test]
async fn instance_is_omitted_if_the_filter_panics() {
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    let registry = Registry::spring(&client);
    let _bad = registry.register(payments("a", 8001)).await.unwrap();
    let _good = registry.register(payments("b", 8001).meta("version", "2")).await.unwrap();

    let service = Discovery::spring(&client).service("payments");
    let view = service.filter(|instance| instance.metadata("version").unwrap() == "2").watch().await.unwrap();

    let ids: Vec<_> = view.instances().iter().map(|instance| instance.id().to_owned()).collect();
    assert_eq!(ids, ["b"]);
}

#[quorate_testkit::test]
async fn owner_restores_a_node_that_another_process_overwrote() {
    let ensemble = ensemble(1).await;
    let provider = client(&ensemble).await;
    let other = client(&ensemble).await;
    let _ours = Registry::spring(&provider).register(payments("a", 8001)).await.unwrap();
    let mut theirs = json(&other.get(&path("a")).await.unwrap());
    theirs["port"] = 9999.into();
    theirs["payload"]["metadata"]["nonce"] = "another process".into();
    theirs["payload"]["metadata"]["instance_status"] = "OUT_OF_SERVICE".into();

    other.set(&path("a"), theirs.to_string()).await.unwrap();

    let is_ours = |node: Option<&Node>| node.is_some_and(|node| node.stat.version > 1);
    let node = json(&node_when(&other, "a", "the owner's data", is_ours).await.unwrap());
    assert_eq!((&node["port"], &node["payload"]["metadata"]["instance_status"]), (&8001.into(), &"UP".into()));
}

#[quorate_testkit::test]
async fn owner_restores_a_node_with_malformed_data() {
    let ensemble = ensemble(1).await;
    let provider = client(&ensemble).await;
    let operator = client(&ensemble).await;
    let _ours = Registry::spring(&provider).register(payments("a", 8001)).await.unwrap();
    let before = operator.get(&path("a")).await.unwrap();

    let botched = operator.set(&path("a"), "{").await.unwrap();

    let is_newer = |node: Option<&Node>| node.is_some_and(|node| node.stat.version > botched.version);
    let after = node_when(&operator, "a", "the owner's data", is_newer).await.unwrap();
    assert_eq!(after.data, before.data);
}

#[quorate_testkit::test]
async fn drain_returns_even_if_the_path_is_stolen_or_the_ensemble_is_down() {
    let ensemble = ensemble(1).await;
    let holder = client(&ensemble).await;
    let other = client(&ensemble).await;
    let held = Registry::spring(&holder).register(payments("a", 8001)).await.unwrap();
    let thief = Registry::spring(&other).on_conflict(OnConflict::Steal);
    let stolen = soon("the takeover", thief.register(payments("a", 8003))).await.unwrap();
    state_when(&held, |state| matches!(state, RegistrationState::Waiting { .. })).await;

    soon("the drain", held.drain(PATIENCE)).await.unwrap();

    ensemble.shutdown().await;
    let untold = soon("the end of the drain", stolen.drain(Duration::ZERO)).await.unwrap_err();
    assert!(matches!(untold, DiscoveryError::NotTold { .. }), "{untold:?}");
}

#[quorate_testkit::test]
async fn registry_without_metadata_drains_by_disabling_the_instance() {
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    let registry = Registry::curator(&client, "/discovery", PayloadProfile::None);
    let registration = registry.register(payments("a", 8001)).await.unwrap();
    let view = Discovery::curator(&client, "/discovery").service("payments").watch().await.unwrap();
    soon("the instance", view.wait_for(1, PATIENCE)).await.unwrap();

    soon("the drain", registration.drain(Duration::ZERO)).await.unwrap();

    let node = client.get("/discovery/payments/a").await.unwrap();
    assert_eq!((&json(&node)["payload"], &json(&node)["enabled"]), (&Value::Null, &false.into()));
    eventually("an empty view", async || view.instances().is_empty()).await;
}

#[quorate_testkit::test]
async fn view_keeps_its_instances_during_an_outage() {
    let mut ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    let _registration = Registry::spring(&client).register(payments("a", 8001)).await.unwrap();
    let view = view(&client).await;
    soon("the instance", view.wait_for(1, PATIENCE)).await.unwrap();

    ensemble.kill(1);
    eventually("a stale view", async || !view.freshness().is_fresh()).await;
    assert_eq!(view.instances().len(), 1);
    assert!(view.balancer(RoundRobin).pick().is_ok());

    ensemble.restart(1).await.unwrap();
    eventually("the view to be fresh again", async || view.freshness().is_fresh()).await;
    assert_eq!(view.instances().len(), 1);
}

#[quorate_testkit::test]
async fn timed_out_registration_leaves_no_node() {
    let mut ensemble = ensemble(1).await;
    let provider = client(&ensemble).await;
    ensemble.kill(1);

    let registry = Registry::spring(&provider).within(Duration::from_millis(100));
    let late = soon("the time-out", registry.register(payments("a", 8001))).await.unwrap_err();
    assert!(matches!(late, DiscoveryError::Timeout { .. }), "{late:?}");

    ensemble.restart(1).await.unwrap();
    let observer = client(&ensemble).await;
    assert!(soon("the close", provider.close(PATIENCE)).await.unwrap().is_complete());
    // The parent does not exist, so the instance was never created.
    assert_eq!(observer.exists("/services").linearizable().await.unwrap(), None);
}

#[quorate_testkit::test]
async fn opening_a_view_times_out_according_to_the_retry_policy() {
    let mut ensemble = ensemble(1).await;
    let moment = RetryPolicy::builder().max_elapsed(Duration::from_millis(200)).build().unwrap();
    let consumer = Client::builder(ensemble.endpoints()).request_timeout(PATIENCE * 10).retry(moment).build().unwrap();
    ensemble.kill(1);

    let late = soon("an answer", Discovery::spring(&consumer).service("payments").watch()).await.unwrap_err();

    assert!(matches!(&late, DiscoveryError::Client(error) if matches!(**error, Error::Timeout { .. })), "{late:?}");
}

#[quorate_testkit::test]
async fn waiting_for_a_conflicting_path_times_out() {
    let ensemble = ensemble(1).await;
    let holder = client(&ensemble).await;
    let other = client(&ensemble).await;
    let _held = Registry::spring(&holder).register(payments("a", 8001)).await.unwrap();

    let registry = Registry::spring(&other).within(Duration::from_millis(100));
    let late = soon("the time-out", registry.register(payments("a", 8002))).await.unwrap_err();

    assert!(matches!(late, DiscoveryError::Timeout { .. }), "{late:?}");
    assert!(soon("the close", other.close(PATIENCE)).await.unwrap().is_complete());
    assert_eq!(json(&holder.get(&path("a")).await.unwrap())["port"], 8001);
}

#[quorate_testkit::test]
async fn deregistration_during_an_outage_returns_when_the_session_expires() {
    let mut ensemble = ensemble(1).await;
    let (clock, skew) = Clock::skewed();
    let timeout = Duration::from_secs(10);
    let provider = Client::builder(ensemble.endpoints()).session_timeout(timeout).clock(clock);
    // The request timeout is long, to show that deregistration does not wait for unanswered requests.
    let provider = provider.request_timeout(PATIENCE * 10).connect().await.unwrap();
    let registry = Registry::spring(&provider).leave_within(PATIENCE);
    let first = registry.register(payments("a", 8001)).await.unwrap();
    let second = registry.register(payments("b", 8002)).await.unwrap();
    for _ in 0..3 {
        // These round trips let the registrations read their nodes.
        provider.sync("/").await.unwrap();
    }
    ensemble.kill(1);

    // Drain and then deregister, as a service does. Deregistration is in flight when the session expires.
    assert!(futures_util::poll!(std::pin::pin!(first.drain(PATIENCE))).is_pending());
    let mut leaving = std::pin::pin!(first.deregister());
    assert!(futures_util::poll!(&mut leaving).is_pending());
    skew.sleep(timeout);
    let left = soon("the end", leaving).await.unwrap_err();
    assert!(matches!(left, DiscoveryError::LeftToSession { .. }), "{left:?}");

    // This deregistration starts after the session has expired, while the instance is waiting to register again.
    let left = soon("the end", second.deregister()).await.unwrap_err();
    assert!(matches!(left, DiscoveryError::LeftToSession { .. }), "{left:?}");

    ensemble.restart(1).await.unwrap();
    let observer = client(&ensemble).await;
    for id in ["a", "b"] {
        node_when(&observer, id, "the end of the node", |node| node.is_none()).await;
    }
}

#[quorate_testkit::test]
async fn timed_out_update_and_deregistration_continue_in_the_background() {
    let mut ensemble = ensemble(1).await;
    let provider = client(&ensemble).await;
    let moment = Duration::from_millis(200);
    let registry = Registry::spring(&provider).within(moment).leave_within(moment);
    let registration = soon("a registration", async {
        loop {
            // Retry, because a busy machine may exceed the short timeout.
            if let Ok(registration) = registry.register(payments("a", 8001)).await {
                return registration;
            }
        }
    })
    .await;
    ensemble.kill(1);

    let late = soon("an answer", registration.update(|instance| instance.weight(5))).await.unwrap_err();
    assert!(matches!(late, DiscoveryError::Timeout { .. }), "{late:?}");
    let late = soon("an answer", registration.deregister()).await.unwrap_err();
    assert!(matches!(late, DiscoveryError::Timeout { .. }), "{late:?}");

    ensemble.restart(1).await.unwrap();
    let observer = client(&ensemble).await;
    node_when(&observer, "a", "the end of the instance", |node| node.is_none()).await;
}

#[quorate_testkit::test]
async fn retry_picks_another_instance_and_balancers_share_failures() {
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    let registry = Registry::spring(&client);
    let all = ["a", "b", "c"].map(|id| registry.register(payments(id, 8001)));
    let _all: Vec<_> = join_all(all).await.into_iter().map(Result::unwrap).collect();
    let view = view(&client).await;
    soon("three instances", view.wait_for(3, PATIENCE)).await.unwrap();
    let balancer = view.balancer(Random);
    let pick = |wanted: &str| loop {
        let pick = balancer.pick().unwrap();
        if pick.instance().id() == wanted {
            break pick;
        }
    };

    for _ in 0..20 {
        let first = balancer.pick().unwrap();
        let second = balancer.pick_other(&first).unwrap();
        let third = balancer.pick_other(&second).unwrap();
        let mut ids = [&first, &second, &third].map(|pick| pick.instance().id().to_owned());
        ids.sort();
        assert_eq!(ids, ["a", "b", "c"]);
        let none = balancer.pick_other(&third).unwrap_err();
        assert_eq!((none.listed, none.tried), (3, 3));
    }

    (0..2).for_each(|_| pick("a").failure());
    let other = view.clone().balancer(LeastBusy::default());
    assert!((0..100).all(|_| other.pick().unwrap().instance().id() != "a"));
    // A failing instance is picked if no other one is left.
    let second = other.pick_other(&pick("b")).unwrap();
    assert_eq!(second.instance().id(), "c");
    assert_eq!(other.pick_other(&second).unwrap().instance().id(), "a");
}

#[quorate_testkit::test]
async fn disabled_or_zero_weight_instance_is_out_of_service_until_reverted() {
    let ensemble = ensemble(1).await;
    let provider = client(&ensemble).await;
    let operator = client(&ensemble).await;
    let registration = Registry::spring(&provider).register(payments("a", 8001).weight(10)).await.unwrap();
    let view = view(&operator).await;
    let status = |node: &Node| json(node)["payload"]["metadata"]["instance_status"].clone();
    let edit = async |change: fn(&mut Value)| {
        let mut edited = json(&operator.get(&path("a")).linearizable().await.unwrap());
        change(&mut edited);
        operator.set(&path("a"), edited.to_string()).await.unwrap();
    };
    let [off, on]: [[fn(&mut Value); 2]; 2] = [
        [|node| node["enabled"] = false.into(), |node| node["payload"]["metadata"]["weight"] = "0".into()],
        [|node| node["enabled"] = true.into(), |node| node["payload"]["metadata"]["weight"] = "10".into()],
    ];

    for (off, on) in off.into_iter().zip(on) {
        edit(off).await;
        // Spring checks only the status, so the registration must update it.
        let is_off = |node: Option<&Node>| node.is_some_and(|node| status(node) == "OUT_OF_SERVICE");
        node_when(&operator, "a", "the new status", is_off).await;
        eventually("an empty view", async || view.instances().is_empty()).await;
        // The service cannot re-enable the instance by setting its status.
        soon("an update", registration.set_status(Status::Up)).await.unwrap();
        assert_eq!(status(&operator.get(&path("a")).linearizable().await.unwrap()), "OUT_OF_SERVICE");

        edit(on).await;
        node_when(&operator, "a", "the return", |node| node.is_some_and(|node| status(node) == "UP")).await;
        soon("the instance", view.wait_for(1, PATIENCE)).await.unwrap();
    }
}

#[quorate_testkit::test]
async fn instance_with_an_unusable_address_is_listed_but_not_called() {
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    let _good = Registry::spring(&client).register(payments("good", 8001)).await.unwrap();
    for (id, address) in
        [("zone", "fe80::7%eth0"), ("here", "0.0.0.0"), ("space", "pay example"), ("url", "http://pay")]
    {
        let node = serde_json::json!({"name": "payments", "id": id, "address": address, "port": 8080});
        client.create(&path(id)).data(node.to_string()).await.unwrap();
    }
    client.create(&path("none")).data(r#"{"port":8080}"#).await.unwrap();
    let fixed = r#"{"uriSpec":{"parts":[{"value":"http://pay.example/v1","variable":false}]}}"#;
    client.create(&path("fixed")).data(fixed).await.unwrap();

    let view = view(&client).await;

    let uris: Vec<_> = view.instances().iter().map(|instance| instance.uri()).collect();
    assert_eq!(uris, ["http://pay.example/v1", "http://10.0.0.7:8001"]);
    assert_eq!((view.all().len(), view.skipped()), (7, 0));
    assert!(view.all().iter().any(|instance| instance.address() == Some("fe80::7%eth0")));
}

/// Waits until the only instance of the view has this status and reason.
async fn status_when(view: &ServiceView, status: Status, reason: Option<&str>) {
    soon(status.as_str(), async {
        loop {
            let snapshot = view.snapshot();
            if snapshot.all().any(|one| (one.effective_status(), one.failed_checks()) == (status, reason)) {
                return;
            }
            view.changed_since(snapshot.revision()).await.unwrap();
        }
    })
    .await;
}

#[quorate_testkit::test]
async fn the_revision_is_the_zxid_of_the_latest_change() {
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    let view = view(&client).await;
    let empty = view.revision();
    assert_ne!(empty, 0);

    let registration = Registry::spring(&client).register(payments("a", 8001).status(Status::Starting)).await.unwrap();
    let added = soon("the addition", view.changed_since(empty)).await.unwrap();
    assert_eq!(added, client.get(&path("a")).await.unwrap().stat.czxid);
    assert_eq!((view.snapshot().usable_count(), view.snapshot().total_count()), (0, 1));
    assert_eq!(self::view(&client).await.revision(), added);

    registration.deregister().await.unwrap();
    let removed = soon("the removal", view.changed_since(added)).await.unwrap();
    assert!(removed > added);

    let _ = client.close(PATIENCE).await.unwrap();
    assert!(soon("the view to close", view.changed_since(removed)).await.is_err());
}

#[quorate_testkit::test]
async fn the_list_of_services_follows_instances_tags_and_nested_names() {
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    let list = Discovery::spring(&client).watch_services().await.unwrap();
    let listed = async |expected: &str| loop {
        let (revision, services) = list.services();
        let line = |one: &ServiceSummary| format!("{} {}/{} {:?};", one.name, one.up, one.instances, one.tags);
        if services.iter().map(line).collect::<String>() == expected {
            return;
        }
        soon(expected, list.changed_since(revision)).await.unwrap();
    };

    let registry = Registry::spring(&client);
    let _a = registry.register(payments("a", 8001).tag("blue")).await.unwrap();
    let b = registry.register(payments("b", 8002).tag("blue").tag("x,y").status(Status::Down)).await.unwrap();
    let nested = registry.register(Instance::builder("Shop/cart").address("h").port(1)).await.unwrap();
    listed(r#"Shop 0/0 [];Shop/cart 1/1 [];payments 1/2 ["blue", "x,y"];"#).await;
    assert_eq!(find_ignoring_case(&list, "SHOP").as_deref(), Some("Shop"));

    b.deregister().await.unwrap();
    nested.deregister().await.unwrap();
    listed(r#"Shop 0/0 [];payments 1/1 ["blue"];"#).await;
}

#[quorate_testkit::test]
async fn an_override_outranks_health_and_applies_to_the_next_registration() {
    let ensemble = ensemble(1).await;
    let owner = Registry::spring(&client(&ensemble).await);
    let operator = client(&ensemble).await;
    let view = view(&operator).await;
    let operator = Registry::spring(&operator);
    let registration = owner.register_with_health(payments("a", 8001), HealthStatus::Starting).await.unwrap();
    status_when(&view, Status::Starting, None).await;

    let overridden = operator.set_status("payments", "a", Status::OutOfService).await.unwrap();
    assert_eq!(overridden.effective_status(), Status::OutOfService);
    registration.set_health(HealthStatus::Failing { reason: "db".into() });
    registration.update(|_| payments("a", 8002)).await.unwrap();
    status_when(&view, Status::OutOfService, Some("db")).await;

    // Lifting the override does not make a failing instance up.
    assert_eq!(operator.set_status("payments", "a", Status::Up).await.unwrap().effective_status(), Status::Down);
    registration.set_health(HealthStatus::Passing);
    status_when(&view, Status::Up, None).await;

    operator.set_status("payments", "a", Status::OutOfService).await.unwrap();
    registration.deregister().await.unwrap();
    let registration = owner.register_with_health(payments("a", 8001), HealthStatus::Passing).await.unwrap();
    assert_eq!(registration.instance().effective_status(), Status::OutOfService);

    registration.deregister().await.unwrap();
    let absent = operator.set_status("payments", "a", Status::Up).await;
    assert!(matches!(absent, Err(DiscoveryError::NotFound { .. })), "{absent:?}");
    let registration = owner.register_with_health(payments("a", 8001), HealthStatus::Passing).await.unwrap();
    assert!(registration.instance().is_up());
}

#[quorate_testkit::test]
async fn only_the_named_session_is_replaced() {
    let ensemble = ensemble(1).await;
    let old = client(&ensemble).await;
    let new = client(&ensemble).await;
    let _old = Registry::spring(&old).register(payments("a", 8001)).await.unwrap();
    let replacing = |session| Registry::spring(&new).on_conflict(OnConflict::Replace(session));

    let refused = replacing(session(&new)).register(payments("a", 8001)).await;
    assert!(matches!(refused, Err(DiscoveryError::Conflict { .. })), "{refused:?}");

    let _new = replacing(session(&old)).register(payments("a", 8001)).await.unwrap();
    assert_eq!(new.get(&path("a")).await.unwrap().stat.ephemeral_owner, Some(session(&new)));
}

#[quorate_testkit::test]
async fn a_view_starts_from_its_cache_and_catches_up() {
    let mut ensemble = ensemble(1).await;
    let cache = tempfile::tempdir().unwrap();
    let open =
        async |client: &Client| Discovery::spring(client).service("payments").cache_in(cache.path()).watch().await;
    let owner = client(&ensemble).await;
    let _a = Registry::spring(&owner).register(payments("a", 8001)).await.unwrap();
    drop(open(&owner).await.unwrap());

    ensemble.kill(1);
    let view = open(&Client::builder(ensemble.endpoints()).build().unwrap()).await.unwrap();
    assert!(!view.freshness().is_fresh());
    assert_eq!(view.balancer(RoundRobin).pick().unwrap().instance().uri(), "http://10.0.0.7:8001");

    ensemble.restart(1).await.unwrap();
    let _b = Registry::spring(&owner).register(payments("b", 8002)).await.unwrap();
    view.wait_for(2, PATIENCE).await.unwrap();
    assert!(view.freshness().is_fresh());
}

/// Enforces a policy that lets local clients write the paths in this TOML list, and nothing else.
async fn grant(client: &Client, paths: &str) {
    let policy = format!("mode = 'on'\n[local]\nwho = ['local']\nensemble = ['access']\nwrite = {paths}\n");
    client.admin().set_access(&policy, None).await.unwrap();
}

#[quorate_testkit::test]
async fn a_denied_registration_reports_the_denial_and_succeeds_once_it_is_granted() {
    logs::capture();
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    grant(&client, "['/services/orders']").await;

    let register = |id, within| {
        let registry = Registry::spring(&client).within(within);
        tokio::spawn(async move { registry.register(payments(id, 8001)).await })
    };
    let impatient = register("a", Duration::from_secs(3));
    let patient = register("denied", PATIENCE);

    let denied = impatient.await.unwrap().unwrap_err();
    let DiscoveryError::Timeout { last_error: Some(cause), .. } = &denied else { panic!("{denied:?}") };
    assert!(matches!(&**cause, DiscoveryError::Client(error) if matches!(**error, Error::NoAuth { .. })), "{cause:?}");
    assert!(denied.to_string().ends_with(&cause.to_string()), "{denied}");

    grant(&client, "['/services']").await;
    assert!(patient.await.unwrap().unwrap().error().is_none());
    assert_eq!(logs::count(&["registration was rejected", &path("denied")]), 1);
}

#[quorate_testkit::test]
async fn a_registration_waits_for_an_unreadable_node_of_another_owner() {
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    client.create("/services/payments").parents().await.unwrap();
    client.create(&path("a")).acl([Acl::digest(Permissions::ALL, "java", "secret")]).await.unwrap();

    let waited = Registry::spring(&client).within(Duration::from_secs(1)).register(payments("a", 8001)).await;

    assert!(matches!(waited, Err(DiscoveryError::Timeout { .. })), "{waited:?}");
}

#[quorate_testkit::test]
async fn an_unreadable_override_is_logged_once_and_applies_when_it_is_granted() {
    logs::capture();
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    let override_path = "/services-overrides/payments/unreadable";
    client.set(override_path, "OUT_OF_SERVICE").or_create().await.unwrap();
    grant(&client, "['/services']").await;
    let registry = Registry::spring(&client);
    let view = view(&client).await;
    let _registration = registry.register_with_health(payments("unreadable", 1), HealthStatus::Passing).await.unwrap();
    status_when(&view, Status::Up, None).await;

    // This watch starts later and has the same backoff, so the registration has retried by its third failure.
    let retries = client.watch(override_path).data().take(3).collect::<Vec<_>>();
    assert!(soon("the retries", retries).await.iter().all(Result::is_err));
    grant(&client, "['/services', '/services-overrides']").await;

    status_when(&view, Status::OutOfService, None).await;
    assert_eq!(logs::count(&["failed to read the status override", override_path]), 1);
}

#[quorate_testkit::test]
async fn a_lock_at_the_path_of_a_service_is_not_an_instance() {
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    let _good = Registry::spring(&client).register(payments("good", 8001)).await.unwrap();
    let _guard = quorate_recipes::Mutex::new(&client, "/services/payments").unwrap().lock().await.unwrap();

    let ids: Vec<_> = view(&client).await.all().iter().map(|instance| instance.id().to_owned()).collect();

    assert_eq!(ids, ["good"]);
    assert_eq!(Discovery::spring(&client).watch_services().await.unwrap().get("payments").unwrap().instances, 1);
}

#[quorate_testkit::test]
async fn only_a_view_with_a_balancer_warns_that_it_calls_failing_instances() {
    logs::capture();
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    let watch = async || Discovery::spring(&client).service("failing").watch().await.unwrap();
    let listed = watch().await;
    let balancer = watch().await.balancer(RoundRobin);

    let instance = Instance::builder("failing").address("h").port(1);
    let health = HealthStatus::Failing { reason: "db".into() };
    let _registration = Registry::spring(&client).register_with_health(instance, health).await.unwrap();
    for view in [&listed, balancer.view()] {
        status_when(view, Status::Down, Some("db")).await;
    }

    assert_eq!(logs::count(&["no instance is up", "service=failing"]), 1);
}

#[quorate_testkit::test]
async fn error_of_a_balancer_says_that_its_view_is_stale() {
    let mut ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    let balancer = view(&client).await.balancer(RoundRobin);
    let is_stale = |target: Option<Target>| {
        let picked = target.map_or_else(|| balancer.pick(), |target| balancer.pick_target(&target));
        picked.unwrap_err().to_string().contains("is stale")
    };
    assert!(!is_stale(None) && !is_stale(Some(Target::leader("relay"))));

    ensemble.kill(1);

    eventually("the stale view", async || is_stale(None) && is_stale(Some(Target::leader("relay")))).await;
}

#[quorate_testkit::test]
async fn service_whose_instances_have_died_stays_listed_until_its_node_is_deleted() {
    let builder =
        TestEnsemble::builder().members(1).settings(|settings| settings.ensemble.reap_period = Duration::from_secs(1));
    let ensemble = builder.start().await.unwrap();
    let operator = client(&ensemble).await;
    // The second round follows a prune.
    for _ in 0..2 {
        let host = client(&ensemble).await;
        host.create("/unrelated/node").ephemeral().parents().await.unwrap();
        let _registration = Registry::spring(&host).register(payments("a", 80)).await.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;

        host.abandon();
        eventually("the leader reaps", async || operator.exists("/unrelated").await.unwrap().is_none()).await;
        tokio::time::sleep(Duration::from_secs(5)).await;

        let services = Discovery::spring(&operator).watch_readable_services().await.unwrap().services().1;
        assert!(matches!(&services[..], [ServiceSummary { name, instances: 0, .. }] if name == "payments"));
        // The version counts deregistrations.
        operator.delete("/services/payments").version(0).await.unwrap();
    }
}
