//! Callers see no errors when servers crash, hang, fail or restart.

use std::{env, path::PathBuf, time::Duration};

use futures_util::StreamExt;
use quorate::Client;
use quorate_recipes::discovery::{Change, Discovery, ServiceView};
use quorate_sidecar::testing::TestEnsemble;
use quorate_testkit::{timeouts, wait::PATIENCE};
use tempfile::TempDir;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::{
    caller::{AT_A_TIME, CALLS, Caller},
    server::{Behavior, Protocol, SERVICE, Server, processed},
};

/// An ensemble, three servers that are registered in it, and a caller.
struct World {
    protocol: Protocol,
    started: usize,
    servers: Vec<Server>,
    view: ServiceView,
    caller: Caller,
    client: Client,
    ensemble: TestEnsemble,
    dir: TempDir,
}

impl World {
    /// Starts one server for each of these behaviors.
    async fn new(protocol: Protocol, manners: [Behavior; 3]) -> Self {
        // Sessions outlast the faults, so a failed server stays registered.
        let ensemble = timeouts::ensemble(1).start().await.unwrap();
        let dir = tempfile::tempdir().unwrap();
        let client = Client::builder(ensemble.endpoints()).session_timeout(Duration::from_secs(30)).connect().await;
        let client = client.unwrap();
        let view = Discovery::spring(&client).service(SERVICE).watch().await.unwrap();
        let caller = Caller::new(protocol, &view);
        let mut world = Self { protocol, started: 0, servers: Vec::new(), view, caller, client, ensemble, dir };
        for manner in manners {
            world.start(manner).await;
        }
        world
    }

    fn processed(&self) -> PathBuf {
        self.dir.path().join("processed")
    }

    /// Starts another server, and waits until it appears in the view.
    async fn start(&mut self, manner: Behavior) {
        self.started += 1;
        let id = format!("server-{}", self.started);
        let endpoint = self.ensemble.endpoint(1);
        self.servers.push(Server::start(self.protocol, manner, &id, &endpoint, &self.processed()));
        let is_it = |change: &Change| matches!(change, Change::Added(instance) if instance.id() == id);
        let mut changes = self.view.changes();
        let seen = async { while !changes.next().await.is_some_and(|change| is_it(&change)) {} };
        timeout(PATIENCE, seen).await.unwrap();
    }

    async fn end(self) {
        drop((self.servers, self.caller, self.view, self.client));
        self.ensemble.shutdown().await;
    }
}

/// The errors of a scenario's calls, and the scenario's state.
type Outcome = (Vec<String>, World);

use Behavior::{Answers, Holds, Refuses};
use Protocol::{Grpc, Http};

async fn nothing_fails((failed, world): Outcome) {
    assert!(failed.is_empty(), "{} of {CALLS} failed: {:?}", failed.len(), &failed[..failed.len().min(3)]);
    world.end().await;
}

async fn one_is_dead_from_the_start(protocol: Protocol) -> Outcome {
    let mut world = World::new(protocol, [Answers; 3]).await;
    world.servers.remove(1).kill();
    assert_eq!(world.view.instances().len(), 3, "the instance's session has not expired");
    (world.caller.call_many(true).await, world)
}

#[quorate_testkit::test(worker_threads = 2, real_time = "starts a child process")]
async fn grpc_calls_avoid_a_dead_instance() {
    nothing_fails(one_is_dead_from_the_start(Grpc).await).await;
}

#[quorate_testkit::test(worker_threads = 2, real_time = "starts a child process")]
async fn http_calls_avoid_a_dead_instance() {
    nothing_fails(one_is_dead_from_the_start(Http).await).await;
}

/// Sends SIGKILL to a server while it is processing calls.
async fn one_is_killed_in_mid_call(protocol: Protocol, may_repeat: bool) -> Outcome {
    let mut world = World::new(protocol, [Holds, Answers, Answers]).await;
    let mut victim = world.servers.remove(0);
    let killed = tokio::task::spawn_blocking(move || {
        victim.says("holding");
        victim.kill();
    });
    let failed = world.caller.call_many(may_repeat).await;
    killed.await.unwrap();
    (failed, world)
}

async fn calls_are_repeated_where_one_is_killed(protocol: Protocol) {
    let (failed, world) = one_is_killed_in_mid_call(protocol, true).await;

    assert!(processed(&world.processed()).values().any(|times| *times == 2), "some calls were retried");
    nothing_fails((failed, world)).await;
}

#[quorate_testkit::test(worker_threads = 2, real_time = "starts a child process")]
async fn grpc_calls_are_retried_when_an_instance_is_killed() {
    calls_are_repeated_where_one_is_killed(Grpc).await;
}

#[quorate_testkit::test(worker_threads = 2, real_time = "starts a child process")]
async fn http_calls_are_retried_when_an_instance_is_killed() {
    calls_are_repeated_where_one_is_killed(Http).await;
}

async fn calls_that_may_not_be_repeated_run_at_most_once(protocol: Protocol) {
    let (failed, world) = one_is_killed_in_mid_call(protocol, false).await;

    let processed = processed(&world.processed());
    assert!(processed.values().all(|times| *times == 1), "{processed:?}");
    // Only calls in flight on the killed server fail. The rest go to other servers.
    assert!((1..=AT_A_TIME).contains(&failed.len()), "{} failed: {failed:?}", failed.len());
    assert!(processed.len() >= CALLS - failed.len());
    world.end().await;
}

#[quorate_testkit::test(worker_threads = 2, real_time = "starts a child process")]
async fn non_idempotent_grpc_calls_run_at_most_once() {
    calls_that_may_not_be_repeated_run_at_most_once(Grpc).await;
}

#[quorate_testkit::test(worker_threads = 2, real_time = "starts a child process")]
async fn non_idempotent_http_calls_run_at_most_once() {
    calls_that_may_not_be_repeated_run_at_most_once(Http).await;
}

async fn one_hangs(protocol: Protocol) -> Outcome {
    let world = World::new(protocol, [Answers; 3]).await;
    // Open the connections first.
    assert!(world.caller.call_many(true).await.is_empty());
    world.servers[2].pause();
    (world.caller.call_many(true).await, world)
}

#[quorate_testkit::test(worker_threads = 2, real_time = "starts a child process")]
async fn grpc_calls_fail_over_from_a_hung_instance() {
    nothing_fails(one_hangs(Grpc).await).await;
}

#[quorate_testkit::test(worker_threads = 2, real_time = "starts a child process")]
async fn http_calls_fail_over_from_a_hung_instance() {
    nothing_fails(one_hangs(Http).await).await;
}

async fn one_answers_errors(protocol: Protocol) -> Outcome {
    let world = World::new(protocol, [Refuses, Answers, Answers]).await;
    (world.caller.call_many(true).await, world)
}

#[quorate_testkit::test(worker_threads = 2, real_time = "starts a child process")]
async fn grpc_calls_are_retried_when_an_instance_returns_errors() {
    nothing_fails(one_answers_errors(Grpc).await).await;
}

#[quorate_testkit::test(worker_threads = 2, real_time = "starts a child process")]
async fn http_calls_are_retried_when_an_instance_returns_errors() {
    nothing_fails(one_answers_errors(Http).await).await;
}

async fn all_are_replaced_while_nobody_calls(protocol: Protocol) -> Outcome {
    let mut world = World::new(protocol, [Answers; 3]).await;
    assert!(world.caller.call_many(true).await.is_empty());
    for _ in 0..3 {
        world.start(Answers).await;
    }
    world.servers.drain(..3).for_each(Server::kill);
    (world.caller.call_many(true).await, world)
}

#[quorate_testkit::test(worker_threads = 2, real_time = "starts a child process")]
async fn grpc_calls_succeed_after_all_instances_are_replaced() {
    nothing_fails(all_are_replaced_while_nobody_calls(Grpc).await).await;
}

#[quorate_testkit::test(worker_threads = 2, real_time = "starts a child process")]
async fn http_calls_succeed_after_all_instances_are_replaced() {
    nothing_fails(all_are_replaced_while_nobody_calls(Http).await).await;
}

/// Performs rolling restarts under load.
async fn all_are_restarted(protocol: Protocol) -> Outcome {
    let mut world = World::new(protocol, [Answers; 3]).await;
    let rounds = if env::var_os("QUORATE_LONG").is_some() { 20 } else { 2 };
    let caller = Caller::new(protocol, &world.view);
    let enough = CancellationToken::new();
    let calls = async {
        let mut failed = Vec::new();
        while !enough.is_cancelled() {
            failed.extend(caller.call_many(true).await);
        }
        failed
    };
    let restarts = async {
        for _ in 0..3 * rounds {
            world.start(Answers).await;
            let oldest = world.servers.remove(0);
            tokio::task::spawn_blocking(|| oldest.terminate()).await.unwrap();
        }
        enough.cancel();
    };
    let (failed, ()) = tokio::join!(calls, restarts);
    (failed, world)
}

#[quorate_testkit::test(worker_threads = 2, real_time = "starts a child process")]
#[ignore = "second tier: long"]
async fn grpc_calls_succeed_during_a_rolling_restart() {
    nothing_fails(all_are_restarted(Grpc).await).await;
}

#[quorate_testkit::test(worker_threads = 2, real_time = "starts a child process")]
#[ignore = "second tier: long"]
async fn http_calls_succeed_during_a_rolling_restart() {
    nothing_fails(all_are_restarted(Http).await).await;
}

/// Makes calls throughout an outage of the ensemble, and for a while after it.
async fn ensemble_outage(protocol: Protocol) -> Outcome {
    let mut world = World::new(protocol, [Answers; 3]).await;
    world.ensemble.kill(1);
    let back = Instant::now() + Duration::from_secs(if env::var_os("QUORATE_LONG").is_some() { 60 } else { 2 });

    let mut failed = Vec::new();
    while Instant::now() < back {
        failed.extend(world.caller.call_many(true).await);
    }
    assert!(!world.view.freshness().is_fresh());
    world.ensemble.restart(1).await.unwrap();
    while !world.view.freshness().is_fresh() {
        failed.extend(world.caller.call_many(true).await);
    }
    failed.extend(world.caller.call_many(true).await);
    (failed, world)
}

#[quorate_testkit::test(worker_threads = 2, real_time = "starts a child process")]
#[ignore = "second tier: long"]
async fn grpc_calls_succeed_during_an_ensemble_outage() {
    nothing_fails(ensemble_outage(Grpc).await).await;
}

#[quorate_testkit::test(worker_threads = 2, real_time = "starts a child process")]
#[ignore = "second tier: long"]
async fn http_calls_succeed_during_an_ensemble_outage() {
    nothing_fails(ensemble_outage(Http).await).await;
}
