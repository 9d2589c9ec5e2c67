//! A tour of the main features: service discovery, a lock, leader election, a member failure and live configuration.
//! Exits with code 0 only if every step succeeds.
//!
//! `cargo run --example tour`

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use futures_util::StreamExt as _;
use quorate::Client;
use quorate_recipes::{
    CancellationToken, Election, Leadership, Locks, Mutex,
    config::Config,
    discovery::{Discovery, Instance, Registry, RoundRobin},
};
use quorate_sidecar::testing::TestEnsemble;
use serde::Deserialize;
use tokio::{sync::mpsc, time::timeout};

/// What the service reads from the shared configuration.
#[derive(Clone, Debug, Deserialize, PartialEq)]
struct Pool {
    max: u32,
}

/// A timeout that is generous enough for a busy machine.
const PATIENCE: Duration = Duration::from_secs(30);

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let begun = Instant::now();
    // The test kit limits sessions to twenty ticks, and its default tick is short.
    let builder = TestEnsemble::builder().members(3).tick(PATIENCE / 20);
    let mut ensemble = builder.synced(true).start().await?;
    step(1, &format!("three members ready after {}, with every write synced to disk", ms(begun)));

    let connect = async |name: &str| {
        let client = Client::builder(ensemble.endpoints()).client_name(name);
        client.session_timeout(PATIENCE).connect().await
    };
    let ada = connect("ada").await?;
    let grace = connect("grace").await?;

    // Two instances register, and a caller discovers them.
    let begun = Instant::now();
    let mut registrations = Vec::new();
    for (client, port) in [(&ada, 8081), (&grace, 8082)] {
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        registrations.push(Registry::spring(client).register(Instance::builder("payments").http(address)).await?);
    }
    let caller = connect("caller").await?;
    let payments = Discovery::spring(&caller).service("payments").watch().await?;
    payments.wait_for(2, PATIENCE).await?;
    step(2, &format!("two instances of `payments` registered and discovered in {}", ms(begun)));

    let balancer = payments.balancer(RoundRobin);
    let mut calls = BTreeMap::new();
    for _ in 0..1000 {
        let pick = balancer.pick()?;
        *calls.entry(pick.instance().port()).or_insert(0) += 1;
        pick.success();
    }
    ensure!(calls.values().all(|count| *count == 500), "1000 calls were not spread evenly: {calls:?}");
    step(3, &format!("1000 calls balanced across them: {calls:?}"));

    // Two tasks contend for one lock.
    let begun = Instant::now();
    let inside = Arc::new(AtomicUsize::new(0));
    let contend = async |client: &Client| -> anyhow::Result<Vec<u64>> {
        let locks = Locks::new(client, "/locks")?.wait(Duration::from_secs(30));
        let mut tokens = Vec::new();
        for _ in 0..10 {
            let inside = inside.clone();
            let token = locks.run("ledger", |lock| async move {
                ensure!(inside.fetch_add(1, Ordering::SeqCst) == 0, "two tasks hold the lock");
                tokio::task::yield_now().await;
                inside.fetch_sub(1, Ordering::SeqCst);
                Ok(lock.token().get())
            });
            tokens.push(token.await?);
        }
        Ok(tokens)
    };
    let (one, two) = tokio::try_join!(contend(&ada), contend(&grace))?;
    ensure!([&one, &two].iter().all(|tokens| tokens.is_sorted()), "fencing tokens decreased: {one:?} {two:?}");
    let rate = 20.0 / begun.elapsed().as_secs_f64();
    step(4, &format!("two tasks took a lock 20 times, exclusively and with increasing tokens, at {rate:.0}/s"));

    // Two candidates elect one leader.
    let begun = Instant::now();
    let (elected, mut terms) = mpsc::channel(2);
    let campaign = |client: &Client, id: &'static str, shutdown: CancellationToken| {
        let election = Election::builder(client, "/orders/leader").id(id).build()?;
        let elected = elected.clone();
        // The leader task runs once per term, until it is asked to stop.
        let lead = move |term: Leadership| {
            let reported = elected.try_send((id, term.token()));
            async move {
                term.cancellation().cancelled().await;
                reported
            }
        };
        anyhow::Ok(tokio::spawn(async move { election.try_run(shutdown, lead).await }))
    };
    let stop_ada = CancellationToken::new();
    let ada_campaign = campaign(&ada, "ada", stop_ada.clone())?;
    let (_, term_token) = timeout(PATIENCE, terms.recv()).await.ok().flatten().context("no leader was elected")?;
    campaign(&grace, "grace", CancellationToken::new())?;
    step(5, &format!("ada leads with token {term_token} after {}, grace waits", ms(begun)));

    // Kill the ensemble's leader while the lock and the leadership are held.
    let held = Mutex::new(&ada, "/locks/held")?.lock().await?;
    let dead = ensemble.leader().await?;
    ensemble.kill(dead);
    let begun = Instant::now();
    caller.create("/written-after-the-kill").await?;
    let writing = begun.elapsed();
    held.verify().await.context("the lock was lost")?;
    let leader = Election::builder(&caller, "/orders/leader").build()?.leader().await?;
    ensure!(leader.is_some_and(|leader| leader.token == term_token), "the leadership was lost");
    ensure!(terms.is_empty(), "a second term has started");
    ensure!(payments.instances().len() == 2, "the registrations are gone: {:?}", payments.instances());
    let successor = ensemble.leader().await?;
    step(
        6,
        &format!(
            "killed leader {dead}; member {successor} took over and the next write took {writing:.0?}; the lock, \
             leadership and registrations survived with the same tokens"
        ),
    );
    held.release().await?;
    stop_ada.cancel();
    ada_campaign.await??;
    let (successor, token) = timeout(PATIENCE, terms.recv()).await.ok().flatten().context("no leader was elected")?;
    ensure!(successor == "grace" && token > term_token, "grace should lead with a higher token");
    step(7, &format!("ada resigned, grace leads with token {token}"));

    // Typed configuration updates live.
    let begun = Instant::now();
    let config = Config::spring(&ada).application("orders").build().await?;
    config.edit().set("db.pool.max", "10").commit().await?;
    let live = config.live::<Pool>("db.pool").validate(|pool| pool.max > 0).await?;
    let mut values = live.watch();
    ensure!(live.load().max == 10, "the pool is {:?}", live.load());
    config.edit().set("db.pool.max", "0").commit().await?;
    config.edit().set("db.pool.max", "20").commit().await?;
    let newest = loop {
        let pool = timeout(PATIENCE, values.next()).await?.context("the stream closed")?;
        ensure!(pool.max != 0, "an invalid value was delivered");
        if pool.max == 20 {
            break pool;
        }
    };
    ensure!(*live.load() == *newest, "the pool is {:?}", live.load());
    step(8, &format!("configuration changed live to {newest:?} in {}, skipping an invalid value", ms(begun)));

    ensemble.restart(dead).await?;
    ensemble.ready().await?;
    let (zxid, digest) = ensemble.agreed().await?;
    step(9, &format!("member {dead} is back; all three agree at zxid {zxid}, digest {digest:016x}"));

    for registration in registrations {
        registration.deregister().await?;
    }
    ensemble.shutdown().await;
    println!("all steps succeeded");
    Ok(())
}

fn step(number: u8, what: &str) {
    println!("{number}  {what}");
}

fn ms(since: Instant) -> String {
    format!("{:.0?}", since.elapsed())
}
