//! The Rust clients of `.ci/gray`, which print their events as lines of the form `TIME NAME EVENT DETAIL`.
//!
//! Each argument is `NAME|ENDPOINTS|FALLBACK|WRITE_INTERVAL_MS`, and opens one session with the default settings. The
//! session holds a lock, registers an instance and writes. If its name starts with `view`, it watches the instances instead.
//! If it starts with `bulk`, the session holds a lock while it uploads 3 MB and loads them into a cache.

use std::{
    collections::BTreeSet,
    fmt::Display,
    time::{Duration, UNIX_EPOCH},
};

use anyhow::{Result, bail};
use futures_util::StreamExt as _;
use quorate::Client;
use quorate_recipes::{
    Cache, Mutex,
    discovery::{Discovery, Instance, Registry},
};
use tokio::{task::JoinSet, time::sleep};

const RETRY: Duration = Duration::from_millis(200);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    tracing_subscriber::fmt().with_ansi(false).with_writer(std::io::stderr).init();
    let mut sessions = JoinSet::new();
    for argument in std::env::args().skip(1) {
        sessions.spawn(session(argument));
        // The outcome of a fault depends on the age of the last heartbeat, so spread the sessions over that interval.
        sleep(Duration::from_millis(430)).await;
    }
    sessions.join_next().await.unwrap_or(Ok(Ok(())))?
}

async fn session(argument: String) -> Result<()> {
    let [name, endpoints, fallback, interval] = argument.split('|').collect::<Vec<_>>()[..] else {
        bail!("invalid argument {argument:?}: expected NAME|ENDPOINTS|FALLBACK|WRITE_INTERVAL_MS");
    };
    let builder = Client::builder(endpoints).client_name(name);
    let client = if fallback.is_empty() { builder } else { builder.fallback(fallback) }.build()?;
    client.ready(Duration::from_secs(300)).await?;
    if name.starts_with("view") {
        return watch(&client, name).await;
    }
    if name.starts_with("bulk") {
        tokio::try_join!(hold(&client, name), transfer(&client, name), report_moves(&client, name))?;
        return Ok(());
    }
    let instance = Instance::builder("orders").id(name).address("orders.test").port(80);
    let _registration = Registry::spring(&client).register(instance).await?;
    let interval = Duration::from_millis(interval.parse()?);
    tokio::try_join!(hold(&client, name), write(&client, name, interval))?;
    Ok(())
}

async fn hold(client: &Client, name: &str) -> Result<()> {
    let mutex = Mutex::new(client, format!("/locks/{name}"))?;
    loop {
        if let Ok(guard) = mutex.lock().await {
            record(name, "held", guard.token());
            record(name, "lost", guard.lost().await);
        }
        sleep(RETRY).await;
    }
}

async fn write(client: &Client, name: &str, interval: Duration) -> Result<()> {
    let path = format!("/{name}");
    for round in (1..).take_while(|_| !interval.is_zero()) {
        // Some values need more than one packet.
        let size = if round % 10 == 0 { 3000 } else { 50 };
        while client.set(&path, vec![b'x'; size]).or_create().await.is_err() {
            sleep(RETRY).await;
        }
        record(name, "wrote", size);
        sleep(interval).await;
    }
    Ok(())
}

async fn transfer(client: &Client, name: &str) -> Result<()> {
    client.create("/bulk").await?;
    for nth in 0..3 {
        client.create(&format!("/bulk/{nth}")).data(vec![b'x'; 1_000_000]).await?;
    }
    record(name, "uploaded", "-");
    let cache = Cache::new(client, "/bulk").await?;
    record(name, "loaded", cache.snapshot().len());
    Ok(())
}

async fn report_moves(client: &Client, name: &str) -> Result<()> {
    let mut states = client.states();
    while let Some(change) = states.next().await {
        if !change.to.is_connected() {
            record(name, "moved", format_args!("{:?}", change.reason));
        }
    }
    Ok(())
}

async fn watch(client: &Client, name: &str) -> Result<()> {
    let view = Discovery::spring(client).service("orders").watch().await?;
    let mut known = BTreeSet::new();
    loop {
        let revision = view.revision();
        let listed: BTreeSet<_> = view.instances().iter().map(|instance| instance.id().to_owned()).collect();
        for id in listed.difference(&known) {
            record(id, "listed", name);
        }
        for id in known.difference(&listed) {
            record(id, "dropped", name);
        }
        known = listed;
        view.changed_since(revision).await?;
    }
}

fn record(name: &str, event: &str, detail: impl Display) {
    println!("{:.3} {name} {event} {detail}", UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64());
}
