//! One of two instances deadlocks, freezes or becomes unhealthy under steady load, and later recovers.

use std::{fs, time::Duration};

use futures_util::future::join_all;
use quorate::Client;
use quorate_recipes::Discovery;
use quorate_testkit::{timeouts, wait::PATIENCE};
use tokio::{
    task::JoinSet,
    time::{Instant, MissedTickBehavior, interval},
};

use super::{
    caller::Caller,
    server::{Behavior, DEADLOCKED, Protocol, SERVICE, Server, UNHEALTHY, processed},
};

#[derive(Debug, Clone, Copy)]
enum Fault {
    Deadlock,
    Freeze,
    FailingCheck,
}

/// Makes 40 calls per second, half of them idempotent, until `is_done`. Returns the errors.
///
/// An ejection takes three unanswered calls. At a lower rate, the first timeout can divert the traffic before the
/// instance has received them.
async fn load(caller: &Caller, phase: &str, is_done: impl Fn() -> bool) -> Vec<String> {
    let mut ticks = interval(Duration::from_millis(25));
    let mut calls = JoinSet::new();
    let started = Instant::now();
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for n in (0..).take_while(|_| !is_done()) {
        assert!(started.elapsed() < PATIENCE, "phase {phase} did not complete");
        let caller = caller.clone();
        let name = format!("{phase}-{n}");
        calls.spawn(async move { caller.call(name, n % 2 == 0).await });
        ticks.tick().await;
    }
    calls.join_all().await.into_iter().filter_map(Result::err).collect()
}

async fn scenario(protocol: Protocol, fault: Fault) {
    let ensemble = timeouts::ensemble(1).start().await.unwrap();
    let client = Client::builder(ensemble.endpoints()).connect().await.unwrap();
    let view = Discovery::spring(&client).service(SERVICE).watch().await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let start = |id| Server::start(protocol, Behavior::Answers, id, &ensemble.endpoint(1), &dir.path().join(id));
    let victim = start("victim");
    let _healthy = start("healthy");
    let log = dir.path().join("victim");
    view.wait_for(2, PATIENCE).await.unwrap();
    // The timeout outlasts a short stall of the healthy server. A call that waits for the victim still fails, because it
    // would move to another instance only after 5 s.
    let caller = Caller::new(protocol, &view).with_timeout(Duration::from_secs(4));
    let victim_serves = |phase: &str| processed(&log).keys().filter(|call| call.starts_with(phase)).count() >= 5;
    load(&caller, "before", || victim_serves("before")).await;

    let marker = log.with_extension(if matches!(fault, Fault::Deadlock) { DEADLOCKED } else { UNHEALTHY });
    match fault {
        Fault::Freeze => victim.pause(),
        Fault::Deadlock | Fault::FailingCheck => fs::write(&marker, "").unwrap(),
    }
    let failed_at = Instant::now();
    let impatient = caller.clone().with_timeout(Duration::from_secs(1));
    load(&impatient, "detection", || failed_at.elapsed() >= Duration::from_secs(5)).await;
    let errors = load(&caller, "ejected", || failed_at.elapsed() >= Duration::from_secs(9)).await;
    assert!(errors.is_empty(), "{protocol:?}, {fault:?}: {errors:?}; instances: {:?}", view.instances());

    match fault {
        Fault::Freeze => victim.resume(),
        Fault::Deadlock | Fault::FailingCheck => fs::remove_file(&marker).unwrap(),
    }
    let errors = load(&caller, "after", || victim_serves("after")).await;
    assert!(errors.is_empty(), "{protocol:?}, {fault:?}, after the recovery: {errors:?}");
}

#[quorate_testkit::test(worker_threads = 2, real_time = "starts a child process")]
#[ignore = "second tier: long"]
async fn no_call_fails_five_seconds_after_a_fault_and_traffic_returns_on_recovery() {
    let faults = [Fault::Deadlock, Fault::Freeze, Fault::FailingCheck];
    join_all(faults.into_iter().flat_map(|fault| [scenario(Protocol::Http, fault), scenario(Protocol::Grpc, fault)]))
        .await;
}

#[quorate_testkit::test(worker_threads = 2, real_time = "starts a child process")]
async fn idempotent_calls_without_a_timeout_leave_a_deadlocked_instance() {
    let ensemble = timeouts::ensemble(1).start().await.unwrap();
    let client = Client::builder(ensemble.endpoints()).connect().await.unwrap();
    let view = Discovery::spring(&client).service(SERVICE).watch().await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("victim").with_extension(DEADLOCKED), "").unwrap();
    let start = |id| Server::start(Protocol::Http, Behavior::Answers, id, &ensemble.endpoint(1), &dir.path().join(id));
    let _servers = (start("victim"), start("healthy"));
    view.wait_for(2, PATIENCE).await.unwrap();
    let caller = Caller::new(Protocol::Http, &view);

    let results =
        tokio::time::timeout(PATIENCE, join_all((0..40).map(|n| caller.call(format!("call-{n}"), true)))).await;

    assert_eq!(results.unwrap(), vec![Ok(()); 40]);
}
