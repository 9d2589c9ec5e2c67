//! Clients that are fast enough to read from a deposed leader while its read lease, at most 35 ms, is still running.
//!
//! Such request rates would make a whole run expensive, so the clients are active only in short bursts around a fault.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::{Result, ensure};
use quorate::Client;
use quorate_integration::{ensemble::Ensemble, load::connect};
use tokio::time::{Instant, sleep, sleep_until};

use crate::{members::Members, plan::Burst, verdict};

const PATH: &str = "/lease";

/// The reader starts this long before the fault, so that the leader has a fresh lease.
const READ_AHEAD: Duration = Duration::from_millis(15);
/// Limits the cost of a burst whose fault has no effect.
const READS: u32 = 50;
const WRITES: u32 = 3;

/// The progress of all bursts.
#[derive(Default)]
struct Progress {
    acknowledged: AtomicU64,
    responses: AtomicUsize,
}

/// The clients of all bursts.
pub(crate) struct FastClients {
    progress: Arc<Progress>,
}

impl FastClients {
    /// Connects the clients and schedules the bursts, counted from when this returns.
    pub(crate) async fn start(members: &Members, bursts: &[Burst]) -> Result<Self> {
        let mut clients = Vec::new();
        for id in members.ids() {
            clients.push(connect(vec![members.endpoint(id)], members.tick() * 20).await?);
        }
        clients[0].create(PATH).data("0").await?;
        let progress = Arc::<Progress>::default();
        let started = Instant::now();
        for burst in bursts {
            let [reader, writer] = [burst.leader, burst.follower].map(|id| clients[usize::from(id) - 1].clone());
            verdict::spawn(read(reader, started + burst.at - READ_AHEAD, progress.clone()));
            tokio::spawn(write(writer, started + burst.at, progress.clone()));
        }
        Ok(Self { progress })
    }

    /// The number of successful requests.
    pub(crate) fn requests(&self) -> usize {
        self.progress.responses.load(Relaxed)
    }
}

async fn read(client: Client, at: Instant, progress: Arc<Progress>) -> Result<()> {
    sleep_until(at).await;
    for _ in 0..READS {
        let acknowledged = progress.acknowledged.load(Relaxed);
        if let Ok(node) = client.get(PATH).linearizable().await {
            let version = u64::try_from(node.stat.version)?;
            ensure!(
                version >= acknowledged,
                "a linearizable read returned version {version} after {acknowledged} was acknowledged"
            );
            progress.responses.fetch_add(1, Relaxed);
        }
        sleep(Duration::from_millis(1)).await;
    }
    Ok(())
}

async fn write(client: Client, at: Instant, progress: Arc<Progress>) {
    sleep_until(at).await;
    for _ in 0..WRITES {
        if let Ok(stat) = client.set(PATH, "changed").await {
            progress.acknowledged.fetch_max(stat.version.unsigned_abs().into(), Relaxed);
            progress.responses.fetch_add(1, Relaxed);
        }
    }
}
