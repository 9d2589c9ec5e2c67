//! A client with one large recipe, for the `client-*` scenarios of `.ci/limits`. Arguments: ENDPOINT RECIPE.
//!
//! After each step, it prints the longest stall of the thread that keeps its session, and the name of the step. A stall
//! is the CPU time, in seconds, that the thread used while a due timer waited.

use std::{
    collections::BTreeMap,
    env, fs,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use futures_util::{StreamExt, TryStreamExt, future::join_all, stream};
use quorate::{Admin, Client, TxnOp};
use quorate_recipes::{
    Cache, CancellationToken, Config, Discovery, Mutex, Partition, Partitions, config::replica_reports,
};
use tokio::{runtime::Handle, time::sleep};

/// The number of instances, cached nodes, settings or watched nodes.
const NODES: usize = 100_000;
/// The number of keys that are read one by one, just below the limit on bound prefixes.
const FLAGS: usize = 4_000;
const PARTITIONS: usize = 4_096;
/// The default of `ClientBuilder::janitor_slots`.
const LOCKS: usize = 65_536;
/// More than one page of a listing.
const CHILDREN: usize = 1_000_000;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let [_, endpoint, recipe] = &env::args().collect::<Vec<_>>()[..] else { bail!("usage: ENDPOINT RECIPE") };
    let bed = Testbed::connect(endpoint).await?;
    match recipe.as_str() {
        "view" => view(&bed).await?,
        "cache" => cache(&bed, NODES, 100).await?,
        "cache-large-values" => cache(&bed, 200, 1 << 20).await?,
        "settings" => settings(&bed).await?,
        "settings-by-key" => settings_by_key(&bed).await?,
        "partitions" => partitions(&bed).await?,
        "locks" => locks(&bed).await?,
        "watches" => watches(&bed).await?,
        _ => bail!("unknown recipe {recipe}"),
    }
    bed.end_step("drop").await;
    Ok(())
}

async fn view(bed: &Testbed) -> Result<()> {
    let instances = |port: u16| {
        (0..NODES).map(move |n| {
            let data = format!(
                r#"{{"name":"orders","id":"{n}","address":"192.0.2.1","port":{port},"serviceType":"DYNAMIC"}}"#
            );
            (format!("/services/orders/{n}"), data)
        })
    };
    bed.create("/services/orders", instances(8080)).await?;
    let view = Discovery::spring(&bed.client).service("orders").watch().await?;
    ensure!(view.instances().len() == NODES);
    bed.end_step("start").await;

    bed.set(instances(8081)).await?;
    view.refresh().await?;
    ensure!(view.instances().iter().all(|instance| instance.port() == Some(8081)));
    bed.end_step("burst").await;

    bed.expire_session().await?;
    view.refresh().await?;
    bed.end_step("new session").await;
    Ok(())
}

async fn cache(bed: &Testbed, count: usize, bytes: usize) -> Result<()> {
    let nodes = |letter: &'static str| (0..count).map(move |n| (format!("/cached/{n}"), letter.repeat(bytes)));
    bed.create("/cached", nodes("a")).await?;
    let cache = Cache::new(&bed.client, "/cached").cache_in("cache").await?;
    ensure!(cache.snapshot().len() == count);
    bed.end_step("start").await;

    let snapshot = cache.wait_for_revision(bed.set(nodes("b")).await?).await?;
    ensure!(snapshot.iter().all(|(_, value)| value[0] == b'b'));
    drop(snapshot);
    bed.end_step("burst").await;

    bed.expire_session().await?;
    cache.wait_for_revision(bed.set(nodes("c").take(1)).await?).await?;
    bed.end_step("new session").await;
    Ok(())
}

async fn settings(bed: &Testbed) -> Result<()> {
    let nodes =
        |value: &'static str| (0..NODES).map(move |n| (format!("/config/shop/limits.user{n}"), value.to_owned()));
    bed.create("/config/shop", nodes("1")).await?;
    let config = Config::spring(&bed.client).application("shop").await?;
    let limits = config.live::<BTreeMap<String, u32>>("limits").await?;
    ensure!(limits.load().len() == NODES);
    bed.end_reported_step("start", &config).await?;

    bed.set(nodes("2")).await?;
    bed.end_reported_step("burst", &config).await?;
    ensure!(limits.load().values().all(|limit| *limit == 2));

    bed.set(nodes("invalid").take(1)).await?;
    bed.end_reported_step("rejection", &config).await?;
    ensure!(limits.rejected().is_some());

    bed.expire_session().await?;
    bed.end_reported_step("new session", &config).await
}

/// Each first read after an edit changes what the replica may have to report, next to keys that it never uses.
async fn settings_by_key(bed: &Testbed) -> Result<()> {
    let flags: Vec<_> = (0..FLAGS).map(|n| format!("features.checkout-flag-{n:04}.enabled")).collect();
    // They sort first, so the replica still knows them when it has read the flags.
    let unused = (0..16).map(|n| format!("billing.legacy-export-{n:02}.batch-size"));
    let node = |key: String| (format!("/config/shop/{key}"), "true".to_owned());
    bed.create("/config/shop", flags.iter().cloned().chain(unused).map(node)).await?;
    let config = Config::spring(&bed.client).application("shop").await?;
    let read_all = async || {
        for flag in &flags {
            config.get::<bool>(flag)?;
            sleep(Duration::from_millis(1)).await;
        }
        anyhow::Ok(())
    };
    read_all().await?;
    bed.end_reported_step("start", &config).await?;

    bed.set([(node(flags[0].clone()).0, "false".to_owned())]).await?;
    config.refresh().await?;
    read_all().await?;
    bed.end_reported_step("edit", &config).await
}

async fn partitions(bed: &Testbed) -> Result<()> {
    let names = || (0..PARTITIONS).map(|n| format!("{n:0100}"));
    let run = async |client: &Client, stop: CancellationToken, started: Arc<AtomicUsize>| {
        let work = move |partition: Partition| {
            started.fetch_add(1, Ordering::Relaxed);
            let stopping = partition.cancellation();
            async move {
                stopping.cancelled().await;
                anyhow::Ok(())
            }
        };
        anyhow::Ok(Partitions::new(client, "/shards", names())?.try_run(stop, work).await?)
    };
    let stop = CancellationToken::new();
    let started = Arc::new(AtomicUsize::new(0));
    let steps = async {
        let _stop = stop.drop_guard_ref();
        until(|| started.load(Ordering::Relaxed) >= PARTITIONS).await;
        bed.end_step("start").await;

        let leave = CancellationToken::new();
        let taken = Arc::new(AtomicUsize::new(0));
        let visit = async {
            until(|| taken.load(Ordering::Relaxed) >= PARTITIONS / 2).await;
            leave.cancel();
        };
        tokio::join!(run(&bed.writer, leave.clone(), taken.clone()), visit).0?;
        until(|| started.load(Ordering::Relaxed) >= PARTITIONS * 3 / 2).await;
        bed.end_step("another replica joins and leaves").await;

        started.store(0, Ordering::Relaxed);
        bed.expire_session().await?;
        until(|| started.load(Ordering::Relaxed) >= PARTITIONS).await;
        bed.end_step("new session").await;
        Ok(())
    };
    tokio::try_join!(run(&bed.client, stop.clone(), started.clone()), steps).map(drop)
}

async fn locks(bed: &Testbed) -> Result<()> {
    let acquire = async || {
        let lock = async |n| anyhow::Ok(Mutex::new(&bed.client, format!("/locks/{n}"))?.lock().await?);
        stream::iter(0..LOCKS).map(lock).buffer_unordered(1_000).try_collect::<Vec<_>>().await
    };
    let threads = || fs::read_dir("/proc/self/task").map(Iterator::count);
    let threads_before = threads()?;
    let guards = acquire().await?;
    bed.end_step("start").await;

    bed.expire_session().await?;
    join_all(guards.iter().map(|guard| guard.lost())).await;
    drop(guards);
    let _guards = acquire().await?;
    bed.end_step("new session").await;

    ensure!(threads()? <= threads_before, "taking locks has started a thread");
    Ok(())
}

async fn watches(bed: &Testbed) -> Result<()> {
    let nodes = |value: &'static str| (0..CHILDREN).map(move |n| (format!("/watched/{n}"), value.to_owned()));
    bed.create("/watched", nodes("a")).await?;
    ensure!(bed.client.children("/watched").await?.names.len() == CHILDREN);
    bed.end_step("list").await;

    let watch = async |(path, _): (String, String)| {
        let mut values = bed.client.watch(&path).data();
        values.next().await.context("the watch has closed")??;
        anyhow::Ok(values)
    };
    let mut watches: Vec<_> = stream::iter(nodes("a").take(NODES)).map(watch).buffered(1_000).try_collect().await?;
    bed.end_step("start").await;

    bed.expire_session().await?;
    bed.client.sync("/").await?;
    bed.end_step("new session").await;

    bed.set(nodes("b").take(NODES)).await?;
    stream::iter(&mut watches).for_each_concurrent(1_000, async |values| drop(values.next().await)).await;
    bed.end_step("burst").await;
    Ok(())
}

struct Testbed {
    client: Client,
    /// It runs on the main thread, so that it adds nothing to the stalls.
    writer: Client,
    admin: Admin,
    longest_stall_ns: Arc<AtomicU64>,
}

impl Testbed {
    async fn connect(endpoint: &str) -> Result<Self> {
        let builder = || Client::builder(endpoint).session_timeout(Duration::from_secs(120));
        let client = builder().connect().await?;
        let writer = builder().runtime(Handle::current()).connect().await?;
        let longest_stall_ns = Arc::new(AtomicU64::new(0));
        let probe = client.shutdown_token().run_until_cancelled_owned(measure_stalls(longest_stall_ns.clone()));
        client.spawn_keeper(probe);
        Ok(Self { client, writer, admin: Admin::new(endpoint)?, longest_stall_ns })
    }

    async fn create(&self, parent: &str, nodes: impl IntoIterator<Item = (String, String)>) -> Result<u64> {
        self.writer.create(parent).parents().await?;
        self.write(nodes, TxnOp::create).await
    }

    async fn set(&self, nodes: impl IntoIterator<Item = (String, String)>) -> Result<u64> {
        self.write(nodes, TxnOp::set).await
    }

    /// Writes in transactions of about 100 KB, and returns the last zxid.
    async fn write(
        &self,
        nodes: impl IntoIterator<Item = (String, String)>,
        op: fn(String, String) -> TxnOp,
    ) -> Result<u64> {
        let mut nodes = nodes.into_iter().peekable();
        let mut zxid = 0;
        while let Some((path, data)) = nodes.peek() {
            let count = 100_000_usize.div_ceil(path.len() + data.len());
            let txn = nodes.by_ref().take(count).fold(self.writer.txn(), |txn, (path, data)| txn.op(op(path, data)));
            zxid = txn.commit().await?.zxid();
        }
        Ok(zxid)
    }

    async fn expire_session(&self) -> Result<()> {
        let old = self.client.session().context("the client has no session")?.id();
        self.admin.expire(old).await?;
        until(|| self.client.session().is_some_and(|session| session.id() != old)).await;
        Ok(())
    }

    /// Ends a step after the replica has reported the current settings.
    async fn end_reported_step(&self, step: &str, config: &Config) -> Result<()> {
        config.refresh().await?;
        while !replica_reports(&self.writer, "/config", None)
            .await?
            .iter()
            .any(|report| report.revision >= config.revision())
        {
            sleep(POLL_INTERVAL).await;
        }
        self.end_step(step).await;
        Ok(())
    }

    async fn end_step(&self, step: &str) {
        // Work that follows the step, such as a report or the release of its memory, also belongs to it.
        self.client.sleep(Duration::from_secs(2)).await;
        println!("{} {step}", Duration::from_nanos(self.longest_stall_ns.swap(0, Ordering::Relaxed)).as_secs_f64());
    }
}

async fn measure_stalls(longest_ns: Arc<AtomicU64>) {
    loop {
        let thread = thread::current().id();
        let before = thread_cpu_ns();
        sleep(Duration::from_millis(1)).await;
        // After `block_in_place`, another thread continues the runtime's tasks.
        if thread::current().id() == thread {
            longest_ns.fetch_max(thread_cpu_ns() - before, Ordering::Relaxed);
        }
    }
}

fn thread_cpu_ns() -> u64 {
    let statistics = fs::read_to_string("/proc/thread-self/schedstat").expect("Linux has this file");
    statistics.split(' ').next().and_then(|ns| ns.parse().ok()).expect("the first field is the CPU time")
}

async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        sleep(POLL_INTERVAL).await;
    }
}
