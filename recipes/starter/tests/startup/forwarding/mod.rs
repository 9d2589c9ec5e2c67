//! Calls by role and forwarded requests, between processes that are restarted, killed or misconfigured.

mod differential;
pub(super) mod service;

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use futures_util::future::join_all;
use parking_lot::Mutex;
use quorate::Client;
use quorate_recipes::Discovery;
use quorate_sidecar::testing::TestEnsemble;
use quorate_starter::testing::TestService;
use quorate_testkit::{
    timeouts,
    wait::{eventually, soon},
};
use rustix::process::Signal;
use tempfile::TempDir;

use super::{Process, ensemble, http, https, start_with_client};

async fn follower(ensemble: &TestEnsemble, settings: &str) -> Process {
    let replica = Process::spawn(&ensemble.endpoint(1), settings, &[("CHILD_FORWARDS", "1")]);
    replica.ready().await;
    replica
}

async fn leader(ensemble: &TestEnsemble, client: &Client, settings: &str) -> Process {
    let replica = follower(ensemble, settings).await;
    let view = Discovery::spring(client).service("orders").watch().await.unwrap();
    eventually("a leader", async || view.all().iter().any(|instance| instance.has_tag("relay"))).await;
    replica
}

async fn address(replica: &Process) -> String {
    replica.url("service is listening", "").await.replace("http://", "")
}

#[quorate_testkit::test(real_time = "starts a child process")]
#[ignore = "second tier: long"]
async fn rolling_restart_fails_no_slow_request_and_runs_none_twice() {
    let (ensemble, client) = ensemble().await;
    let settings = "quorate.drain: 1s";
    let mut replicas = vec![leader(&ensemble, &client, settings).await];
    for _ in 0..2 {
        replicas.push(follower(&ensemble, settings).await);
    }
    // What a load balancer knows.
    let addresses = Mutex::new(join_all(replicas.iter().map(address)).await);
    let sent = AtomicUsize::new(0);
    let is_done = AtomicBool::new(false);
    let load = async || {
        let http = http();
        while !is_done.load(Relaxed) {
            let number = sent.fetch_add(1, Relaxed);
            let address = addresses.lock().iter().cycle().nth(number).cloned().unwrap();
            let response = http.post(format!("http://{address}/work/{number}")).send().await.unwrap();
            assert_eq!(response.status(), 200, "{:?}", response.text().await);
        }
    };
    let restart = async {
        for index in 0..3 {
            // The leadership passes in the order of the start, so each signal interrupts a leader's requests.
            replicas[index].logged("started request").await;
            addresses.lock().remove(0);
            replicas[index].signal(Signal::TERM);
            assert_eq!(replicas[index].exit().await, Some(0));
            replicas.push(follower(&ensemble, settings).await);
            let address = address(&replicas[index + 3]).await;
            addresses.lock().push(address);
        }
        is_done.store(true, Relaxed);
    };

    tokio::join!(restart, join_all((0..6).map(|_| load())));

    let logs: String = replicas.iter().map(Process::log).collect();
    let started: Vec<_> = logs.lines().filter_map(|line| Some(line.split_once("started request ")?.1)).collect();
    assert_eq!((started.len(), BTreeSet::from_iter(&started).len()), (sent.load(Relaxed), sent.load(Relaxed)));
}

#[quorate_testkit::test(real_time = "starts a child process")]
#[ignore = "second tier: long"]
async fn default_wait_outlasts_the_expiry_of_a_crashed_leader_but_a_set_timeout_does_not() {
    let (ensemble, client) = ensemble().await;
    // One second more than the default, which stands for the time that the expiry and the election take.
    let mut crashed = leader(&ensemble, &client, "quorate.session-timeout: 11s").await;
    let next = follower(&ensemble, "").await;
    let impatient = follower(&ensemble, "quorate.calls.orders.timeout: 1s").await;
    crashed.signal(Signal::KILL);
    crashed.exit().await;

    let (called, forwarded, gave_up, not_forwarded) = tokio::join!(
        next.post("/call", "relay"),
        next.post("/buffered", "hello"),
        impatient.post("/call", "relay"),
        impatient.post("/buffered", "hello"),
    );

    assert_eq!(called, "401 Unauthorized");
    assert!(forwarded.contains("body of 5 bytes"), "{forwarded}");
    assert!(gave_up.contains("Connection refused") && !gave_up.contains("check the name"), "{gave_up}");
    assert!(not_forwarded.contains(r#""status":503"#), "{not_forwarded}");
}

#[quorate_testkit::test(real_time = "starts a child process")]
#[ignore = "second tier: long"]
async fn request_to_a_paused_holder_fails_when_its_session_has_expired() {
    // A session lasts at least two ticks.
    let (ensemble, client) = start_with_client(timeouts::ensemble(1).tick(Duration::from_secs(2))).await;
    let paused = leader(&ensemble, &client, "quorate.session-timeout: 4s").await;
    let replicas = [follower(&ensemble, "").await, follower(&ensemble, "").await];
    let pause = async {
        paused.logged("waiting first").await;
        paused.signal(Signal::STOP);
    };

    let (response, ()) = tokio::join!(replicas[1].post("/hang/first", ""), pause);

    assert!(response.contains(r#""status":502"#), "{response}");
}

#[quorate_testkit::test(real_time = "starts a child process")]
#[ignore = "second tier: long"]
async fn connection_limit_leaves_a_descriptor_for_each_forwarded_connection() {
    let (ensemble, client) = ensemble().await;
    let _leader = leader(&ensemble, &client, "").await;
    let replica = follower(&ensemble, "open-files: 200").await;
    let url = replica.url("service is listening", "/reject").await;

    // Each client keeps its connection open.
    for caller in &Vec::from_iter((0..140).map(|_| http())) {
        assert_eq!(caller.post(&url).send().await.unwrap().status(), 401);
    }
}

const IMPATIENT: &str = "quorate.calls.orders.timeout: 1s";

#[quorate_testkit::test(real_time = "starts a child process")]
#[ignore = "second tier: a pause during a TLS handshake turns the error into a timeout"]
async fn error_names_a_failure_of_tls() {
    let (ensemble, client) = ensemble().await;
    let [own, other] = [(); 2].map(|()| TempDir::new().unwrap());
    https::issue(&own);
    https::issue(&other);
    let _leader = leader(&ensemble, &client, &https::ssl_settings(&own)).await;
    let caller = follower(&ensemble, &format!("{IMPATIENT}\n{}", https::caller_settings(&other))).await;

    let called = caller.post("/call", "relay").await;
    caller.post("/buffered", "").await;

    let expected = if cfg!(feature = "https") { "certificate" } else { "enable the `https` feature" };
    assert!(called.contains(expected) && !called.contains("check the name"), "{called}");
    let forwarded = caller.logged("request failed").await;
    assert!(forwarded.contains("certificate") && !forwarded.contains("check the name"), "{forwarded}");
}

#[quorate_testkit::test]
async fn error_distinguishes_an_unregistered_leader_from_a_wrong_name() {
    const REGISTER: &str = "spring.cloud.zookeeper.discovery.register";
    let call = async |replica: &TestService, role: &'static str| {
        let request = replica.http().post(replica.url("/call")).body(role);
        soon(role, request.send()).await.unwrap().text().await.unwrap()
    };
    let builder = TestService::builder().set("spring.application.name", "orders");
    let builder = builder.set("quorate.calls.orders.timeout", "1s");
    let leader = builder.set(REGISTER, false).start(service::wiring).await.unwrap();
    let alone = call(&leader, "relay").await;
    let caller = leader.replica().set(REGISTER, true).start(service::wiring).await.unwrap();

    let (hidden, misspelled) = tokio::join!(call(&caller, "relay"), call(&caller, "relai"));

    assert!(alone.contains("no instance is registered"), "{alone}");
    assert!(hidden.contains("is not registered") && !hidden.contains("check the name"), "{hidden}");
    assert!(misspelled.contains("check the name"), "{misspelled}");
}

#[quorate_testkit::test(real_time = "starts a child process")]
#[ignore = "second tier: long"]
async fn error_names_a_lost_quorum() {
    let mut ensemble = TestEnsemble::start(3).await.unwrap();
    let client = Client::builder(ensemble.endpoints()).connect().await.unwrap();
    let leader = leader(&ensemble, &client, &format!("{IMPATIENT}\nquorate.session-timeout: 6s")).await;
    let caller = follower(&ensemble, IMPATIENT).await;
    ensemble.kill(2);
    ensemble.kill(3);

    for replica in [&caller, &leader] {
        let failed = async || Some(replica.post("/call", "relay").await).filter(|text| !text.starts_with("401"));
        let error = eventually("a failed call", failed).await;

        assert!(error.contains("quorum") && !error.contains("check the name"), "{error}");
    }
}
