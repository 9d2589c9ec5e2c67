//! The workloads of the SDK and the recipes.

use std::{
    collections::HashMap,
    net::SocketAddr,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use axum::{Router, routing::get};
use futures_util::{StreamExt, TryStreamExt, future::try_join_all, stream};
use quorate::Client;
use quorate_recipes::{
    Cache, CancellationToken, Config, Counter, Discovery, Election, Instance, Job, Mutex, Partitions, Registry, RwLock,
    Semaphore, discovery::LeastBusy,
};

use crate::measure::{changes, repeat, variable};

pub async fn run(workload: &str, size: usize) -> Result<()> {
    let client = &Client::builder(variable("QUORATE_ENDPOINT")?).connect().await?;
    let path = &format!("/width/{workload}-{size}");
    match workload {
        "get" => {
            client.create(path).parents().await?;
            repeat(size, 1, async |_| Ok(client.get(path).await.map(drop)?)).await
        }
        "set" => {
            client.create(path).parents().await?;
            repeat(size, 1, async |_| Ok(client.set(path, "1").await.map(drop)?)).await
        }
        "subtree" => repeat(1, size, async |_| create_and_delete(client, path, size).await).await,
        "locks" => repeat(size, 1, async |key| lock(client, &format!("{path}/{key}")).await).await,
        "hot" => repeat(size, 1, async |_| lock(client, path).await).await,
        "rw-locks" => {
            let lock = RwLock::new(client, path)?;
            let step = async |number| {
                if number % 10 == 0 {
                    lock.write().await?.release().await?;
                } else {
                    lock.read().await?.release().await?;
                }
                Ok(())
            };
            repeat(size, 1, step).await
        }
        "semaphores" => {
            let semaphore = Semaphore::new(client, path, 8)?;
            repeat(size, 1, async |_| Ok(semaphore.acquire(1).await?.release().await?)).await
        }
        "counters" => {
            let counter = Counter::new(client, path)?;
            repeat(size, 1, async |_| Ok(counter.increment().await.map(drop)?)).await
        }
        "elections" => {
            let step = async |_| Ok(Election::builder(client, path).build()?.campaign().await?.resign().await?);
            repeat(size, 1, step).await
        }
        "jobs" => {
            let step = async |number| {
                let jobs = (0..size).map(|job| run_job_once(client, format!("{path}/{number}-{job}")));
                try_join_all(jobs).await.map(drop)
            };
            repeat(1, size, step).await
        }
        "partitions" => repeat(1, size, async |_| own_partitions(client, path, size).await).await,
        "caches" => {
            create_children(client, path, size).await?;
            let step = async |_| {
                let cache = Cache::new(client, path).json::<u32>().await?;
                ensure!(cache.snapshot().len() == size, "the cache is incomplete");
                Ok(())
            };
            repeat(1, size, step).await
        }
        "registration" => {
            let step = async |number| {
                let address = SocketAddr::from(([127, 0, 0, 1], 10_000 + (number % 50_000) as u16));
                let registration = Registry::spring(client).register(Instance::builder("width").http(address)).await?;
                Ok(registration.deregister().await?)
            };
            repeat(size, 1, step).await
        }
        "view" => follow_service(client, size).await,
        "settings" => follow_settings(client, size).await,
        "calls" => call_service(client, size).await,
        _ => bail!("unknown workload {workload:?}"),
    }
}

async fn lock(client: &Client, path: &str) -> Result<()> {
    Ok(Mutex::new(client, path)?.lock().await?.release().await?)
}

async fn create_children(client: &Client, path: &str, count: usize) -> Result<()> {
    client.create(path).parents().await?;
    let creates = stream::iter(0..count).map(async |child| client.create(&format!("{path}/{child}")).data("1").await);
    Ok(creates.buffer_unordered(500).try_for_each(async |_| Ok(())).await?)
}

async fn create_and_delete(client: &Client, path: &str, count: usize) -> Result<()> {
    create_children(client, path, count).await?;
    client.delete(path).recursive().await?;
    Ok(())
}

async fn run_job_once(client: &Client, path: String) -> Result<()> {
    let job = Job::builder(client, path).every(Duration::from_millis(10)).build()?;
    let shutdown = CancellationToken::new();
    let run = job.run(shutdown.clone(), move |_| {
        shutdown.cancel();
        async { Ok::<_, std::io::Error>(()) }
    });
    Ok(run.await?)
}

async fn own_partitions(client: &Client, path: &str, count: usize) -> Result<()> {
    let partitions = Partitions::new(client, path, (0..count).map(|item| item.to_string()))?;
    let started = AtomicUsize::new(0);
    let shutdown = CancellationToken::new();
    let run = partitions.try_run(shutdown.clone(), |partition| {
        if started.fetch_add(1, Ordering::Relaxed) + 1 == count {
            shutdown.cancel();
        }
        async move {
            partition.cancellation().cancelled().await;
            anyhow::Ok(())
        }
    });
    Ok(run.await?)
}

async fn follow_service(client: &Client, size: usize) -> Result<()> {
    let view = Discovery::spring(client).service(&format!("service{size}")).watch().await?;
    view.wait_for(size, Duration::from_secs(30)).await?;
    let mut events = view.changes_from_now();
    let shown = async |number| {
        while view.instances().len() != size + number % 2 {
            events.next().await.context("the view has closed")?;
        }
        Ok(())
    };
    changes(shown).await
}

async fn follow_settings(client: &Client, size: usize) -> Result<()> {
    let config = Config::spring(client).application(format!("application{size}")).await?;
    let live = config.live::<HashMap<String, usize>>("changing").await?;
    let mut values = live.changes();
    let shown = async |number| {
        while values.next().await.context("the settings have closed")?["number"] != number {}
        Ok(())
    };
    changes(shown).await
}

async fn call_service(client: &Client, callers: usize) -> Result<()> {
    let name = format!("callee{callers}");
    let listener = tokio::net::TcpListener::bind(variable("WIDTH_SERVICE")?).await?;
    let instance = Instance::builder(&name).http(listener.local_addr()?);
    let _registration = Registry::spring(client).register(instance).await?;
    let server = tokio::spawn(axum::serve(listener, Router::new().route("/", get(async || "1"))).into_future());

    let view = Discovery::spring(client).service(&name).watch().await?;
    view.wait_for(1, Duration::from_secs(30)).await?;
    let http = reqwest::Client::builder().no_proxy().build()?;
    let http = reqwest_middleware::ClientBuilder::new(http).with(view.balancer(LeastBusy::default()).http()).build();
    let url = format!("http://{name}/");
    let step = async |_| {
        http.get(&url).send().await?.error_for_status()?.bytes().await?;
        Ok(())
    };
    let result = repeat(callers, 1, step).await;
    server.abort();
    result
}
