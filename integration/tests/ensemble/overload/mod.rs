//! Members stay within their memory limit under overload, and a bystander keeps its lock and its registration.
//!
//! `.ci/slow overload` runs each load for a minute, or for `QUORATE_OVERLOAD_SECONDS`, and prints the peak memory.

#![cfg(target_os = "linux")]

use std::{env, fs, time::Duration};

use anyhow::{Context, Result, bail, ensure};
use quorate::Client;
use quorate_integration::{
    cluster::{Cluster, Options, on_processes},
    ensemble::Ensemble,
    eventually::SOON,
};
use quorate_recipes::{Instance, LockGuard, Mutex, Registration, Registry};
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until, timeout},
};

mod loads;

use loads::Load;

/// The loads share one ensemble, so the later ones find a nearly full tree and reach their limits quickly.
#[test]
fn members_withstand_each_load_briefly() {
    let scenario = Scenario { limit: 128 << 20, targets: &[1], restarted: 2, duration: Duration::from_millis(500) };
    scenario.run(&[
        Load::LargeValues,
        Load::TinyNodes,
        Load::EphemeralNodes,
        Load::Watches,
        Load::UnreadGrpc,
        Load::UnreadZooKeeper,
        Load::HttpWaiters,
        Load::Sessions,
    ]);
}

macro_rules! slow_tests {
    ($($name:ident: $load:ident,)*) => {$(
        #[test]
        #[ignore = "slow"]
        fn $name() {
            Scenario::slow().run(&[Load::$load]);
        }
    )*};
}

slow_tests! {
    members_withstand_large_values: LargeValues,
    members_withstand_tiny_nodes: TinyNodes,
    members_withstand_ephemeral_nodes: EphemeralNodes,
    members_withstand_watches: Watches,
    members_withstand_sessions: Sessions,
    members_withstand_unread_grpc_responses: UnreadGrpc,
    members_withstand_unread_zookeeper_responses: UnreadZooKeeper,
    members_withstand_http_waiters: HttpWaiters,
}

struct Scenario {
    limit: u64,
    /// The members that receive the load. The bystander prefers member 1.
    targets: &'static [u8],
    /// The member that is restarted during the first load, before member 3 is replaced.
    restarted: u8,
    /// How long a load continues after it has reached a limit.
    duration: Duration,
}

impl Scenario {
    fn slow() -> Self {
        let seconds =
            env::var("QUORATE_OVERLOAD_SECONDS").map_or(60, |text| text.parse().expect("a number of seconds"));
        Self { limit: 256 << 20, targets: &[1, 2, 3], restarted: 1, duration: Duration::from_secs(seconds) }
    }

    fn run(&self, loads: &[Load]) {
        quorate_sidecar::raise_open_files();
        let arguments = vec![format!("--memory-limit={}", self.limit)];
        let options =
            Options { tick_ms: 2_000, election_timeout_ms: 1_500, http: true, arguments, ..Options::default() };
        on_processes(options, async |cluster| {
            let bystander = Bystander::start(cluster).await?;
            loads::prepare(&bystander.client).await?;
            for (index, load) in loads.iter().enumerate() {
                let (pids, sampled) = watch::channel(cluster.pids().collect());
                let sampler = tokio::spawn(peak_memory(sampled));
                let started = Instant::now();
                let result = tokio::select! {
                    result = self.overload(cluster, *load, index == 0, &bystander, pids) => result,
                    result = bystander.keep_locking() => result,
                };
                let peaks = sampler.await?;
                let mib = peaks.map(|peak| peak >> 20);
                println!("{load:?}: peak RssAnon {mib:?} of {} MiB in {:.1?}", self.limit >> 20, started.elapsed());
                result.with_context(|| format!("under {load:?}"))?;
                ensure!(peaks.iter().all(|peak| (1..=self.limit).contains(peak)), "{load:?} used {mib:?} MiB");
            }
            Ok(())
        });
    }

    async fn overload(
        &self,
        cluster: &mut Cluster,
        load: Load,
        has_faults: bool,
        bystander: &Bystander,
        pids: watch::Sender<Vec<u32>>,
    ) -> Result<()> {
        let mut workers = load.saturate(cluster, self.targets, self.limit).await?;
        let end = Instant::now() + self.duration;
        if has_faults {
            for (id, is_replaced) in [(self.restarted, false), (3, true)] {
                sleep(self.duration / 4).await;
                cluster.check_alive(id)?;
                cluster.kill(id).await?;
                if is_replaced {
                    cluster.wipe(id).await?;
                }
                cluster.start(id).await?;
                pids.send_replace(cluster.pids().collect());
                cluster.ready(id).await?;
            }
        }
        sleep_until(end).await;
        bystander.verify().await?;
        workers.shutdown().await;
        cluster.all_ready().await
    }
}

/// A client that causes no load.
struct Bystander {
    client: Client,
    guard: LockGuard,
    registration: Registration,
    registered_at: u64,
}

impl Bystander {
    async fn start(cluster: &Cluster) -> Result<Self> {
        let builder = Client::builder(cluster.endpoint(1)).fallback(cluster.endpoints()[1..].join(","));
        let client = builder.session_timeout(Duration::from_secs(15)).request_timeout(SOON).connect().await?;
        let guard = Mutex::new(&client, "/locks/held")?.lock().await?;
        let instance = Instance::builder("bystander").http(cluster.http_address(1));
        let registration = Registry::spring(&client).register(instance).await?;
        let registered_at = client.get(registration.path()).await?.stat.czxid;
        Ok(Self { client, guard, registration, registered_at })
    }

    /// Takes new locks until that fails or the held lock is lost.
    async fn keep_locking(&self) -> Result<()> {
        loop {
            self.take_new_lock().await?;
            if let Ok(reason) = timeout(Duration::from_millis(200), self.guard.lost()).await {
                bail!("the bystander lost its lock because {reason}");
            }
        }
    }

    async fn take_new_lock(&self) -> Result<()> {
        let mutex = Mutex::new(&self.client, format!("/locks/{}", rand::random::<u64>()))?;
        let guard = timeout(SOON, mutex.lock()).await.context("the bystander timed out waiting for a new lock")?;
        Ok(guard.context("the bystander cannot take a new lock")?.release().await?)
    }

    async fn verify(&self) -> Result<()> {
        self.take_new_lock().await?;
        self.guard.verify().await.context("the bystander lost its lock")?;
        let created_at = self.client.exists(self.registration.path()).await?.map(|stat| stat.czxid);
        ensure!(created_at == Some(self.registered_at), "the bystander lost its registration");
        Ok(())
    }
}

/// Samples the three members until the sender is dropped, and returns the peak of each in bytes.
async fn peak_memory(pids: watch::Receiver<Vec<u32>>) -> [u64; 3] {
    let mut peaks = [0_u64; 3];
    while pids.has_changed().is_ok() {
        let current = pids.borrow().clone();
        for (peak, pid) in peaks.iter_mut().zip(current) {
            *peak = anonymous_memory(pid).unwrap_or(0).max(*peak);
        }
        sleep(Duration::from_millis(10)).await;
    }
    peaks
}

/// Excludes mapped files, which the kernel can reclaim.
fn anonymous_memory(pid: u32) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let kib: u64 = status.split_once("RssAnon:")?.1.split_whitespace().next()?.parse().ok()?;
    Some(kib << 10)
}
