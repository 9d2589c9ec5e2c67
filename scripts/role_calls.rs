//! The replicas and the caller of scripts/roles. The application's name selects which one a process is.

use std::{
    process::ExitCode,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use futures_util::future::join_all;
use quorate_recipes::{Discovery, Instance, ServiceView};
use quorate_starter::axum::{
    extract::{Path, State},
    routing::{any, post},
};
use quorate_starter::{Boot, Hold, HttpClient, Problem, Result, Roles, Service, Starter, Target, ToTarget};

fn main() -> ExitCode {
    match std::env::var("SPRING_APPLICATION_NAME").as_deref() {
        Ok("caller") => Starter::new().main(caller),
        _ => Starter::new().main(replica),
    }
}

fn partitions() -> usize {
    std::env::var("PARTITIONS").map_or(1, |count| count.parse().expect("PARTITIONS is a number"))
}

fn now() -> f64 {
    SystemTime::UNIX_EPOCH.elapsed().expect("the clock is after 1970").as_secs_f64()
}

async fn replica(boot: Boot) -> Result<Service<Roles>> {
    let service = boot.service(boot.roles()).leader("relay", async |_, hold| {
        println!("leads {}", now());
        idle(&hold).await
    });
    Ok(service
        .partitions("shards", 0..partitions(), async |_, hold| idle(&hold).await)
        .route("/plain/{shard}", post(async || port()))
        .route("/leader/{shard}", post(lead))
        .route("/partition/{shard}", post(own))
        .route("/", any(lead)))
}

async fn idle(hold: &Hold) -> Result<()> {
    hold.cancellation().cancelled().await;
    Ok(())
}

fn port() -> String {
    std::env::var("SERVER_PORT").unwrap_or_default()
}

async fn lead(State(roles): State<Roles>) -> Result<String, Problem> {
    roles.as_leader("relay", async |_| Ok(port())).await
}

async fn own(State(roles): State<Roles>, Path(shard): Path<String>) -> Result<String, Problem> {
    roles.as_owner("shards", shard, async |_| Ok(port())).await
}

#[derive(Clone)]
struct Caller {
    http: HttpClient,
    view: ServiceView,
}

async fn caller(boot: Boot) -> Result<Service<Caller>> {
    let http = boot.http(["orders"]).await?;
    let view = Discovery::spring(boot.client()).service("orders").watch().await?;
    Ok(boot
        .service(Caller { http, view })
        .route("/calls/{target}/{handler}/{callers}/{milliseconds}", post(calls))
        .route("/rebalance/{replicas}", post(rebalance)))
}

/// Returns a line for each call, with its start, its end, and the port that responded or `failed`.
async fn calls(
    State(caller): State<Caller>,
    Path((target, handler, callers, millis)): Path<(String, String, usize, u64)>,
) -> String {
    let until = Instant::now() + Duration::from_millis(millis);
    let partitions = partitions();
    let call_repeatedly = async || {
        let mut lines = String::new();
        let mut shard = 0;
        while Instant::now() < until {
            shard = (shard + 61) % partitions;
            let start = now();
            let request = caller.http.post(format!("http://orders/{handler}/{shard}"));
            let request = match target.as_str() {
                "leader" => request.to(Target::leader("relay")),
                "partition" => request.to(Target::partition("shards", shard)),
                _ => request,
            };
            let port: Result<_> = async { Ok(request.send().await?.error_for_status()?.text().await?) }.await;
            lines += &format!("{start} {} {}\n", now(), port.as_deref().unwrap_or("failed"));
        }
        lines
    };
    join_all((0..callers).map(|_| call_repeatedly())).await.concat()
}

/// Waits until this many replicas own equal shares. Returns how many changed instances the view has received
/// meanwhile, and the bytes of their lists of partitions.
async fn rebalance(State(Caller { view, .. }): State<Caller>, Path(replicas): Path<usize>) -> Result<String, Problem> {
    let list = |instance: &Instance| instance.metadata("quorate.owns.shards").unwrap_or_default().to_owned();
    let mut known = view.all();
    let mut writes = 0;
    let mut bytes = 0;
    loop {
        let revision = view.revision();
        let all = view.all();
        for instance in all.iter().filter(|instance| !known.iter().any(|old| Arc::ptr_eq(old, instance))) {
            writes += 1;
            bytes += list(instance).len();
        }
        known = all;
        let shares: Vec<_> = known.iter().map(|instance| list(instance).split_terminator(',').count()).collect();
        let is_even = shares.iter().all(|share| share.abs_diff(partitions() / replicas) <= 1);
        if is_even && shares.len() == replicas && shares.iter().sum::<usize>() == partitions() {
            return Ok(format!("{writes} {bytes}"));
        }
        view.changed_since(revision).await?;
    }
}
