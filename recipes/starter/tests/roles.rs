//! Calls to a leader, to the owner of a partition and to the instance of a key.

mod grpc;
mod refusals;
mod test_kit;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use axum::{
    extract::{Path, State},
    routing::{get, post},
};
use parking_lot::Mutex;
use quorate_recipes::{
    Discovery, Instance, Registry, ServiceView,
    discovery::{Candidates, RequestHead, RoundRobin, Strategy},
    task::describe,
};
use quorate_starter::{
    Boot, CancellationToken, Hold, HttpClient, Problem, Result, Roles, Service, Starter, Target, ToTarget,
    testing::{TestService, TestServiceBuilder},
};
use quorate_testkit::wait::{PATIENCE, eventually, soon};
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

const PARTITIONS: usize = 64;

/// What all replicas have processed.
#[derive(Default)]
struct Record {
    requests: Mutex<Vec<String>>,
    /// The fencing token of each request, by role.
    tokens: Mutex<BTreeMap<String, Vec<u64>>>,
    slow_has_started: CancellationToken,
    slow_may_finish: CancellationToken,
    replicas: AtomicUsize,
}

#[derive(Clone)]
struct Orders {
    roles: Roles,
    record: Arc<Record>,
    replica: usize,
}

impl Orders {
    async fn process(self, role: String, hold: &Hold, request: String) -> Result<String, Problem> {
        if request == "slow" {
            self.record.slow_has_started.cancel();
            self.record.slow_may_finish.cancelled().await;
        }
        hold.verify().await?;
        self.record.tokens.lock().entry(role).or_default().push(hold.token().get());
        self.record.requests.lock().push(request);
        Ok(self.replica.to_string())
    }
}

async fn lead(State(orders): State<Orders>, request: String) -> Result<String, Problem> {
    orders.roles.clone().as_leader("relay", async |hold| orders.process("relay".into(), &hold, request).await).await
}

async fn own(State(orders): State<Orders>, Path(shard): Path<String>, request: String) -> Result<String, Problem> {
    orders
        .roles
        .clone()
        .as_owner("shards", shard.clone(), async |hold| orders.process(shard, &hold, request).await)
        .await
}

/// Has an effect as the leader, and then requires a role that no replica has.
async fn nest(State(Orders { roles, record, .. }): State<Orders>) -> Result<(), Problem> {
    let inner = roles.clone();
    let work = async move |_| {
        record.requests.lock().push("nested".into());
        inner.as_leader("other", async |_| Ok(())).await
    };
    roles.as_leader("relay", work).await
}

async fn idle(hold: &Hold) -> Result<()> {
    hold.cancellation().cancelled().await;
    Ok(())
}

async fn start(builder: TestServiceBuilder, record: &Arc<Record>) -> TestService {
    let record = record.clone();
    let wiring = async move |boot: Boot| -> Result<Service<Orders>> {
        let replica = record.replicas.fetch_add(1, Relaxed);
        let roles = boot.roles();
        let check = async move || {
            roles
                .as_leader("relay", async |_| Ok(()))
                .await
                .map_err(|status: tonic::Status| status.into_http::<String>())
        };
        Ok(boot
            .service(Orders { roles: boot.roles(), record, replica })
            .leader("relay", async |_, hold| idle(&hold).await)
            .partitions("shards", 0..PARTITIONS, async |_, hold| idle(&hold).await)
            .route("/leader", post(lead))
            .routes(
                axum::Router::new()
                    .nest("/v1", axum::Router::new().route("/any", boot.forwarding().await?.route(post(lead)))),
            )
            .route("/nested", post(nest))
            .route("/shards/{shard}", post(own))
            .route("/replica", get(async move || replica.to_string()))
            .route(
                "/grpc.health.v1.Health/Check",
                post(async move || {
                    check().await.map(|()| tonic::Status::already_exists(replica.to_string()).into_http::<String>())
                }),
            ))
    };
    builder.set("spring.application.name", "orders").start(wiring).await.unwrap()
}

/// The first replica is the leader.
async fn replicas(count: usize, record: &Arc<Record>) -> (Vec<TestService>, ServiceView) {
    let mut replicas = vec![start(TestService::builder(), record).await];
    let view = view_of(&replicas[0]).await;
    eventually("a leader", async || view.all().iter().any(|instance| instance.has_tag("relay"))).await;
    while replicas.len() < count {
        replicas.push(start(replicas[0].replica(), record).await);
    }
    view.wait_for(count, PATIENCE).await.unwrap();
    (replicas, view)
}

async fn view_of(service: &TestService) -> ServiceView {
    Discovery::spring(service.client()).service("orders").watch().await.unwrap()
}

fn caller(view: &ServiceView) -> HttpClient {
    // With the `https` feature, this installs the provider that reqwest needs.
    drop(Starter::new());
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    reqwest_middleware::ClientBuilder::new(client).with(view.balancer(RoundRobin).http()).build()
}

async fn send(caller: &HttpClient, path: &str, target: Target, body: &str) -> Result<String> {
    let request = caller.post(format!("http://orders{path}")).timeout(PATIENCE).body(body.to_owned()).to(target);
    Ok(request.send().await?.error_for_status()?.text().await?)
}

#[quorate_testkit::test(worker_threads = 2)]
#[ignore = "second tier: long"]
async fn rolling_restart_fails_no_request_and_processes_each_once_under_its_role() {
    let record = Arc::default();
    let shop = TestService::builder().set("spring.application.name", "shop");
    let shop = shop.start(async |boot: Boot| -> Result<_> { Ok(boot.service(())) }).await.unwrap();
    // Without a drain, a server can close a connection just as a caller reuses it.
    shop.client().set("/config/orders/quorate.drain", "2s").or_create().await.unwrap();
    let mut replicas = Vec::new();
    for _ in 0..3 {
        replicas.push(start(shop.replica(), &record).await);
    }
    let caller = caller(&view_of(&shop).await);
    let sent = AtomicUsize::new(0);
    let is_done = AtomicBool::new(false);
    let load = async || {
        while !is_done.load(Relaxed) {
            let number = sent.fetch_add(1, Relaxed);
            let (path, target) = match number % (2 * PARTITIONS) {
                shard @ ..PARTITIONS => (format!("/shards/{shard}"), Target::partition("shards", shard)),
                _ => ("/leader".into(), Target::leader("relay")),
            };
            send(&caller, &path, target, &number.to_string()).await.unwrap();
        }
    };
    let restart = async {
        for _ in 0..3 {
            replicas.remove(0).stop().await.unwrap();
            replicas.push(start(shop.replica(), &record).await);
            let before = sent.load(Relaxed);
            eventually("calls to every role", async || sent.load(Relaxed) > before + 2 * PARTITIONS).await;
        }
        is_done.store(true, Relaxed);
    };

    tokio::join!(restart, load(), load(), load(), load());

    let requests = record.requests.lock();
    assert_eq!((requests.len(), BTreeSet::from_iter(&*requests).len()), (sent.load(Relaxed), sent.load(Relaxed)));
    let tokens = record.tokens.lock();
    assert!(tokens.len() == PARTITIONS + 1 && tokens.values().all(|tokens| tokens.is_sorted()));
    assert!(BTreeSet::from_iter(&tokens["relay"]).len() > 1);
}

#[quorate_testkit::test]
async fn instance_without_the_role_refuses_or_forwards() {
    let record = Arc::default();
    let (replicas, view) = replicas(2, &record).await;
    let follower = &replicas[1];

    let refused = follower.http().post(follower.url("/leader")).body("refused").send().await.unwrap();
    let forwarded = follower.http().post(follower.url("/v1/any")).body("forwarded").send().await.unwrap();
    let twice = follower.http().post(follower.url("/v1/any")).header("quorate-forwarded", 1).send().await.unwrap();

    assert_eq!((refused.status().as_u16(), twice.status().as_u16()), (421, 421));
    assert_eq!(forwarded.text().await.unwrap(), "0");
    assert_eq!(*record.requests.lock(), ["forwarded"]);
    assert!(view.all().iter().any(|instance| instance.roles().contains(&"leader of relay".into())));
}

#[quorate_testkit::test]
async fn stale_view_does_not_misdirect_an_http_or_grpc_call() {
    let record = Arc::default();
    let (replicas, _view) = replicas(2, &record).await;
    // Both claim the role, and the follower comes first.
    let claim = |id: &str, replica: &TestService| {
        let address: std::net::SocketAddr = replica.url("").trim_start_matches("http://").parse().unwrap();
        Instance::builder("orders").id(id).http(address).meta("quorate.leads", "relay").build().unwrap()
    };
    let stale = ServiceView::fixed("orders", [claim("a", &replicas[1]), claim("b", &replicas[0])]);

    assert_eq!(send(&caller(&stale), "/leader", Target::leader("relay"), "once").await.unwrap(), "0");
    let request = tonic::Request::new(HealthCheckRequest::default()).to(Target::leader("relay"));
    let status = HealthClient::new(stale.balancer(RoundRobin).grpc()).check(request).await.unwrap_err();

    assert_eq!(status.message(), "0");
    assert_eq!(*record.requests.lock(), ["once"]);
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn handover_waits_for_a_request_whose_caller_has_left() {
    let record: Arc<Record> = Arc::default();
    let (replicas, view) = replicas(2, &record).await;
    let caller = caller(&view);
    record.slow_has_started.run_until_cancelled(send(&caller, "/leader", Target::leader("relay"), "slow")).await;
    let leader = view.all().into_iter().find(|instance| instance.has_tag("relay")).unwrap();

    let registry = Registry::spring(replicas[0].client());
    registry.set_status("orders", leader.id(), quorate_recipes::discovery::Status::OutOfService).await.unwrap();
    eventually("the role to be withdrawn", async || !view.all().iter().any(|one| one.has_tag("relay"))).await;
    let next = send(&caller, "/leader", Target::leader("relay"), "next");
    let finish = async {
        // The partitions move meanwhile, so the leadership would have too.
        let owned = |one: &Arc<Instance>| one.roles().contains(&format!("{PARTITIONS} partitions of shards"));
        eventually("the partitions", async || view.instances().iter().any(owned)).await;
        record.slow_may_finish.cancel();
    };

    assert_eq!(tokio::join!(next, finish).0.unwrap(), "1");
    assert_eq!(*record.requests.lock(), ["slow", "next"]);
}

#[quorate_testkit::test]
async fn lost_role_interrupts_the_request() {
    let record: Arc<Record> = Arc::default();
    let (replicas, _view) = replicas(1, &record).await;
    let request = tokio::spawn(replicas[0].http().post(replicas[0].url("/leader")).body("slow").send());
    record.slow_has_started.cancelled().await;

    replicas[0].expire_session().await.unwrap();

    assert_eq!(soon("the response", request).await.unwrap().unwrap().status(), 504);
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn key_stays_with_its_instance_until_that_one_is_gone() {
    let (mut replicas, view) = replicas(3, &Arc::default()).await;
    let caller = caller(&view);
    let owners = async || {
        let mut owners = Vec::new();
        for key in 0..60 {
            let response = caller.get("http://orders/replica").to(Target::key(key)).send().await.unwrap();
            owners.push(response.text().await.unwrap());
        }
        owners
    };
    let before = owners().await;

    replicas.pop().unwrap().stop().await.unwrap();

    assert_eq!(BTreeSet::from_iter(&before).len(), 3);
    assert!(before.iter().zip(owners().await).all(|(before, after)| (*before == after) == (before != "2")));
}

#[quorate_testkit::test]
async fn error_names_the_role_and_the_replicas_that_cannot_publish_it() {
    let silent = Instance::builder("orders").id("silent").address("127.0.0.1").port(1).build().unwrap();
    let caller = caller(&ServiceView::fixed("orders", [silent]));

    let request = caller.post("http://orders/").timeout(Duration::from_millis(100)).to(Target::leader("relay"));
    let error = describe(request.send().await.unwrap_err());

    assert!(
        error.contains(r#"the leader of "relay""#) && error.contains("1 of 1 do not publish their roles"),
        "{error}"
    );
}

#[quorate_testkit::test]
async fn refusal_inside_started_work_does_not_repeat_the_request() {
    let record = Arc::default();
    let (_replicas, view) = replicas(1, &record).await;

    let request = caller(&view).post("http://orders/nested").timeout(Duration::from_secs(5));
    let response = request.to(Target::leader("relay")).send().await;

    assert_eq!(*record.requests.lock(), ["nested"]);
    assert_eq!(response.unwrap().status(), 504);
}

/// Starts a service with these settings of `quorate.calls.orders`, and returns its client.
async fn configured(builder: TestServiceBuilder, settings: &[(&str, &str)]) -> Result<(TestService, HttpClient)> {
    let mut builder = builder.set("spring.application.name", "shop");
    for (key, value) in settings {
        builder = builder.set(format!("quorate.calls.orders.{key}"), *value);
    }
    let client = Arc::new(Mutex::new(None));
    let slot = client.clone();
    let wiring = async move |boot: Boot| -> Result<_> {
        let http = boot.http(["orders"]).await?;
        *slot.lock() = Some(http);
        Ok(boot.service(()))
    };
    let shop = builder.start(wiring).await?;
    let http = client.lock().take().unwrap();
    Ok((shop, http))
}

async fn responders(caller: &HttpClient, header: &str) -> String {
    let mut replicas = String::new();
    for _ in 0..40 {
        let response = caller.get("http://orders/replica").header("x-replica", header).send().await.unwrap();
        replicas += &response.text().await.unwrap();
    }
    replicas
}

#[quorate_testkit::test]
async fn settings_select_the_strategy_and_the_zone() {
    let record = Arc::default();
    let zone = "spring.cloud.zookeeper.discovery.metadata.zone";
    let (shop, _) = configured(TestService::builder(), &[]).await.unwrap();
    let _east = start(shop.replica().set(zone, "east"), &record).await;
    let _west = start(shop.replica().set(zone, "west"), &record).await;
    view_of(&shop).await.wait_for(2, PATIENCE).await.unwrap();
    let called = async |settings: &[(&str, &str)]| {
        let (_shop, http) = configured(shop.replica(), settings).await?;
        Result::<_>::Ok(responders(&http, "").await)
    };
    let alternates = |replicas: &str| !replicas.contains("00") && !replicas.contains("11");

    assert_eq!(called(&[("zone", "east")]).await.unwrap(), "0".repeat(40));
    assert_eq!(called(&[("zone", "west"), ("strategy", "least-busy")]).await.unwrap(), "1".repeat(40));
    assert!(alternates(&called(&[("strategy", "round-robin")]).await.unwrap()));
    let random = called(&[("strategy", "random")]).await.unwrap();
    assert!(!alternates(&random) && random.contains('0') && random.contains('1'), "{random}");
    let unknown = describe(called(&[("strategy", "fastest")]).await.unwrap_err());
    assert!(unknown.contains("quorate.calls.orders.strategy") && unknown.contains("round-robin"), "{unknown}");
    let both = describe(called(&[("strategy", "random"), ("zone", "east")]).await.unwrap_err());
    assert!(both.contains("zone needs the strategy least-busy"), "{both}");
}

/// Chooses the instance whose `replica` is in the request's header `x-replica`, and records the paths.
struct ByHeader(Arc<Mutex<BTreeSet<String>>>);

impl Strategy for ByHeader {
    fn choose(&self, _: usize, _: &[Arc<Instance>]) -> usize {
        unreachable!("each call has a request")
    }

    fn choose_for(&self, _: usize, candidates: &Candidates<'_>, request: RequestHead<'_>) -> usize {
        self.0.lock().insert(request.path.to_owned());
        let wanted = request.headers["x-replica"].to_str().ok();
        candidates.instances().iter().position(|one| one.metadata("replica") == wanted).unwrap()
    }
}

#[quorate_testkit::test]
async fn custom_strategy_sees_the_http_or_grpc_request() {
    let record = Arc::default();
    let key = "spring.cloud.zookeeper.discovery.metadata.replica";
    let leader = start(TestService::builder().set(key, "0"), &record).await;
    let view = view_of(&leader).await;
    eventually("a leader", async || view.all().iter().any(|instance| instance.has_tag("relay"))).await;
    let _follower = start(leader.replica().set(key, "1"), &record).await;
    view.wait_for(2, PATIENCE).await.unwrap();
    let paths = Arc::<Mutex<BTreeSet<String>>>::default();
    let balancer = view.balancer(ByHeader(paths.clone()));
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    let http = reqwest_middleware::ClientBuilder::new(client).with(balancer.http()).build();

    for (replica, code) in [("0", tonic::Code::AlreadyExists), ("1", tonic::Code::FailedPrecondition)] {
        assert_eq!(responders(&http, replica).await, replica.repeat(40));
        let mut request = tonic::Request::new(HealthCheckRequest::default());
        request.metadata_mut().insert("x-replica", replica.parse().unwrap());
        assert_eq!(HealthClient::new(balancer.grpc()).check(request).await.unwrap_err().code(), code);
    }
    assert_eq!(Vec::from_iter(&*paths.lock()), ["/grpc.health.v1.Health/Check", "/replica"]);
}

#[quorate_testkit::test]
async fn received_refusal_cannot_be_passed_on_as_the_callers_own() {
    let (_replicas, view) = replicas(2, &Arc::default()).await;
    let follower = view.all().into_iter().find(|instance| !instance.has_tag("relay")).unwrap();
    let view = ServiceView::fixed("orders", [Instance::clone(&follower)]);

    let response = caller(&view).post("http://orders/leader").send().await.unwrap();
    let mut client = HealthClient::new(view.balancer(RoundRobin).grpc());
    let status = client.check(HealthCheckRequest::default()).await.unwrap_err();

    assert_eq!((response.status().as_u16(), status.code()), (421, tonic::Code::FailedPrecondition));
    assert!(!response.headers().contains_key("quorate-misdirected"));
    assert!(!status.metadata().contains_key("quorate-misdirected"));
}
