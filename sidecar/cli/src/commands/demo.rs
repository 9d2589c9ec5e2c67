//! `quorate dev --demo`: a small shop that runs in this process, so that the console has something to show.
//!
//! Each replica has its own session and HTTP port, and uses the recipes as an application would. Four things are wrong on
//! purpose: `orders-3` rejects a setting, `inventory-2` is down, the ledger export fails, and the settlement lock is
//! never released.

use std::{convert::Infallible, error::Error, net::Ipv4Addr, time::Duration};

use futures_util::{
    FutureExt as _,
    future::{self, LocalBoxFuture},
};
use quorate::{Client, Tls};
use quorate_recipes::{
    CancellationToken, Config, Election, HolderInfo, Instance, Job, Mutex, Registry, config::Env,
    discovery::HealthStatus,
};
use serde::Deserialize;
use tokio::{net::TcpListener, time::sleep};

use crate::exit::{Exit, Failure};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// The service, number, version and zone of each replica.
const REPLICAS: [(&str, u8, &str, &str); 7] = [
    ("orders", 1, "2.4.0", "a"),
    ("orders", 2, "2.4.0", "b"),
    ("orders", 3, "2.3.1", "c"),
    ("payments", 1, "1.9.2", "a"),
    ("payments", 2, "1.9.2", "b"),
    ("inventory", 1, "3.0.0", "a"),
    ("inventory", 2, "3.0.0", "b"),
];

const SETTINGS: [(&str, &str); 7] = [
    ("application/db.pool.max-size", "10"),
    ("application/log.level", "info"),
    ("orders/checkout.timeout", "15m"),
    ("orders/db.pool.max-size", "20"),
    ("orders/db.url", "postgres://db.internal/orders"),
    ("orders,staging/db.url", "postgres://db.staging.internal/orders"),
    ("payments/provider.retries", "3"),
];

#[derive(Deserialize)]
struct Pool {
    max_size: u32,
}

/// Runs the demo against the ensemble at `endpoint` until the future is dropped or a replica fails.
pub(crate) async fn run(endpoint: String, tls: Tls) -> Failure {
    let Err(error) = run_replicas(&endpoint, &tls).await;
    Failure::new(Exit::Refused, format!("cannot run the demo on {endpoint}: {error}"))
}

async fn run_replicas(endpoint: &str, tls: &Tls) -> Result<Infallible> {
    let connect = |name: &str| Client::builder(endpoint).tls(tls.clone()).client_name(name).connect();
    let setup = connect("demo-setup").await?;
    for (key, value) in SETTINGS {
        setup.set(&format!("/config/{key}"), value).or_create().await?;
    }
    let mut tasks = Vec::new();
    for (service, number, version, zone) in REPLICAS {
        let id = format!("{service}-{number}");
        let replica = Replica { client: connect(&id).await?, service, id, version, zone };
        tasks.extend(replica.start().await?);
    }
    // This value is too high for the older replica.
    setup.set("/config/orders/db.pool.max-size", "50").await?;
    _ = setup.close(Duration::from_secs(5)).await?;
    future::try_join_all(tasks).await?;
    future::pending().await
}

type Task = LocalBoxFuture<'static, Result<()>>;

struct Replica {
    client: Client,
    service: &'static str,
    id: String,
    version: &'static str,
    zone: &'static str,
}

impl Replica {
    /// Registers the replica, and returns the work that it does.
    async fn start(&self) -> Result<Vec<Task>> {
        let job = |name: &str| Job::builder(&self.client, format!("/jobs/{name}"));
        let mut tasks = vec![self.serve().await?];
        match self.service {
            "orders" => tasks.extend([
                self.campaign("/orders/leader")?,
                self.take_turns("/locks/inventory/restock", "restock shelves", Duration::from_secs(4))?,
                run_job(job("expire-carts").every(Duration::from_secs(10)).build()?, Ok(())),
                run_job(job("nightly-report").cron("0 3 * * *", "UTC").build()?, Ok(())),
            ]),
            "payments" => tasks.extend([
                self.take_turns("/locks/payments/settlement", "settle payouts", Duration::from_secs(86_400))?,
                run_job(
                    job("export-ledger").every(Duration::from_secs(5)).build()?,
                    Err("failed to upload the ledger: the bucket is read-only"),
                ),
            ]),
            _ => {}
        }
        Ok(tasks)
    }

    /// Answers HTTP requests with the pool size that is in use.
    async fn serve(&self) -> Result<Task> {
        let limit = if self.version == "2.3.1" { 40 } else { 100 };
        let pinned = (self.id == "payments-2").then(|| ("PROVIDER_RETRIES".to_owned(), "5".to_owned()));
        let config = Config::spring(&self.client).application(self.service).override_with(Env::of("", pinned)).await?;
        let others = ["checkout.timeout", "db.url", "log.level", "provider.retries"];
        let others = future::try_join_all(others.map(|key| config.live::<Option<String>>(key).into_future())).await?;
        let pool = config.live::<Pool>("db.pool").validate(move |pool| match pool.max_size {
            size if size > limit => Err(format!("max-size is {size}, but this version supports at most {limit}")),
            _ => Ok(()),
        });
        let pool = pool.await?;

        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let instance = Instance::builder(self.service).id(&self.id).http(listener.local_addr()?);
        let health = match self.id.as_str() {
            "inventory-2" => HealthStatus::Failing { reason: "database".into() },
            _ => HealthStatus::Passing,
        };
        let registry = Registry::spring(&self.client);
        let registration =
            registry.register_with_health(instance.version(self.version).zone(self.zone), health).await?;

        let id = self.id.clone();
        let answer = move || future::ready(format!("{id} uses {} database connections\n", pool.load().max_size));
        Ok(async move {
            let _alive = (others, registration);
            Ok(axum::serve(listener, axum::Router::new().fallback(answer)).await?)
        }
        .boxed_local())
    }

    fn campaign(&self, path: &str) -> Result<Task> {
        let election = Election::builder(&self.client, path).id(&self.id).build()?;
        let lead = |leadership: quorate_recipes::Leadership| async move {
            leadership.cancellation().cancelled().await;
            Ok::<_, Infallible>(())
        };
        Ok(async move { Ok(election.try_run(CancellationToken::new(), lead).await?) }.boxed_local())
    }

    /// Holds a lock for `time`, or until it is lost, and then joins its queue again.
    fn take_turns(&self, path: &str, task: &str, time: Duration) -> Result<Task> {
        let mutex = Mutex::new(&self.client, path)?;
        let holder = serde_json::to_vec(&HolderInfo::current().service(self.service).instance(&self.id).task(task))?;
        Ok(async move {
            loop {
                match mutex.lock().data(holder.clone()).await {
                    Ok(guard) => _ = tokio::time::timeout(time, guard.lost()).await,
                    // For example, a visitor has expired the session.
                    Err(_) => sleep(Duration::from_secs(1)).await,
                }
            }
        }
        .boxed_local())
    }
}

fn run_job(job: Job, outcome: std::result::Result<(), &'static str>) -> Task {
    let work = move |_| sleep(Duration::from_millis(rand::random_range(200..900))).map(move |()| outcome);
    async move { Ok(job.run(CancellationToken::new(), work).await?) }.boxed_local()
}
